//! Customizes `--help`, and renders it as the Markdown reference page.

use std::fmt::Write;

use clap::Command;

use crate::command_groups::group_commands;
use crate::scope;

/// Width of the generated help in columns. It does not depend on the terminal.
const WIDTH: usize = 100;

/// Commands that ignore the connection options, so their help does not mention them.
#[rustfmt::skip]
const LOCAL_COMMANDS: &[&str] = &[
    "node", "dev", "settings", "completions", "man", "new", "init", "schema", "sdk", "build", "simulate",
    "cluster init", "cluster join", "cluster recover", "context use", "context list", "context show", "context delete",
];

/// Groups the commands in the top-level help, and lists the global options only there.
///
/// Pass this to `Command::defer`, so that it runs after all options and subcommands have been added.
pub fn customize_help(root: Command) -> Command {
    // Unlike `hide`, these settings keep the options in completions and man pages.
    let unlisted: Vec<_> = root
        .get_arguments()
        .filter(|arg| arg.is_global_set())
        .map(|arg| arg.clone().hide_short_help(true).hide_long_help(true))
        .collect();
    group_commands(root).mut_subcommands(|mut command| {
        // clap prefers a command's own copy of a global option, and propagates that copy to its subcommands.
        for arg in &unlisted {
            if command
                .get_arguments()
                .all(|own| own.get_id() != arg.get_id())
            {
                command = command.arg(arg);
            }
        }
        mention_global_options(command, "")
    })
}

fn mention_global_options(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    if LOCAL_COMMANDS.contains(&path.as_str()) {
        return command;
    }
    let space = if scope::rejects_space(&path) {
        ""
    } else {
        ", --space"
    };
    let mut text =
        format!("See `hearth --help` for global options such as --api{space} and --json.");
    if let Some(own) = command.get_after_help() {
        text = format!("{text}\n\n{own}");
    }
    command
        .after_help(text)
        .mut_subcommands(|child| mention_global_options(child, &format!("{path} ")))
}

/// Returns a Markdown page with the help of the command and of each visible subcommand.
///
/// Global options appear only once, in the section of the command itself.
pub fn markdown_help(command: Command) -> String {
    let mut command = command.term_width(WIDTH);
    command.build();
    let mut page = format!("# The command line: `{}`\n", command.get_name());
    page.push_str("\nThis page is generated from the output of `--help`.\n");
    page.push_str(
        "The global options are listed once, in the first section. They can also follow a command.\n",
    );
    add(&mut page, &command, "");
    page
}

fn add(page: &mut String, command: &Command, parent: &str) {
    let path = format!("{parent}{}", command.get_name());
    let help = command.clone().render_long_help().to_string();
    write!(page, "\n## {path}\n\n```text\n").expect("writing to a String cannot fail");
    for line in help.trim_end().lines() {
        page.push_str(line.trim_end());
        page.push('\n');
    }
    page.push_str("```\n");
    let parent = format!("{path} ");
    for subcommand in command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
    {
        add(page, subcommand, &parent);
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::testing::{Hearth, parse};

    #[test]
    fn global_options_are_listed_only_at_the_top_level() {
        for flag in ["-h", "--help"] {
            for (command, has_pointer) in [
                ("", false),
                ("init", false),
                ("cluster init", false),
                ("up", true),
                ("cluster token list", true),
            ] {
                let help = parse(&format!("{command} {flag}")).unwrap_err().to_string();
                assert_eq!(help.contains("--api <URL>"), command.is_empty(), "{help}");
                assert_eq!(
                    help.contains("Global options:"),
                    command.is_empty(),
                    "{help}"
                );
                assert_eq!(help.contains("See `hearth --help`"), has_pointer, "{help}");
            }
        }
    }

    #[test]
    fn global_options_are_accepted_in_every_position() {
        for line in [
            "OPTIONS function list",
            "function OPTIONS list",
            "function list OPTIONS",
            "init OPTIONS",
            "export OPTIONS",
        ] {
            let options = parse(&line.replace("OPTIONS", "--api http://127.0.0.1:1 --json"))
                .unwrap()
                .options;
            assert_eq!(options.request_flags(), ["--api", "--json"], "{line}");
            assert_eq!(options.selected_api.unwrap().port(), Some(1), "{line}");
        }
    }

    #[test]
    fn every_subcommand_has_its_section_and_hidden_ones_have_none() {
        let command = Hearth::command().subcommand(Command::new("instance-guard").hide(true));
        let page = markdown_help(command);
        for path in [
            "hearth",
            "hearth function",
            "hearth function register",
            "hearth function list",
            "hearth function get",
            "hearth function delete",
            "hearth function invoke",
            "hearth function logs",
            "hearth execution wait",
            "hearth cluster",
            "hearth ready",
        ] {
            assert!(page.contains(&format!("\n## {path}\n")), "{path}");
        }
        assert!(!page.contains("instance-guard"));
        assert!(!page.contains("## hearth help"));
        assert!(
            page.contains("Usage: hearth function invoke [OPTIONS] <ID>"),
            "{page}"
        );
    }

    #[test]
    fn no_line_is_wider_than_a_terminal_or_ends_in_space() {
        for line in markdown_help(Hearth::command()).lines() {
            assert!(line.chars().count() <= WIDTH, "{line}");
            assert_eq!(line, line.trim_end());
        }
    }

    #[test]
    fn the_values_of_the_environment_are_not_in_the_help() {
        let page = markdown_help(Hearth::command());
        assert!(page.contains("[env: HEARTH_API]"), "{page}");
        assert_eq!(page.matches("--functions-api <URL>").count(), 1, "{page}");
    }

    /// clap wraps longer lines without a backslash or `#`, and the result cannot be pasted.
    #[test]
    fn examples_fit_a_terminal_of_80_columns() {
        let mut commands = vec![Hearth::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let help = command
                .get_after_help()
                .cloned()
                .unwrap_or_default()
                .to_string();
            let examples = help.lines().skip_while(|line| !line.starts_with("Example"));
            for line in examples.take_while(|line| !line.is_empty()) {
                assert!(line.chars().count() <= 80, "{line}");
            }
        }
    }
}
