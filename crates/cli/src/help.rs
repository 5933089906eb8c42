//! The help of all commands as one Markdown page. A test compares the page with the output of `--help`.

use std::fmt::Write;

/// Width of the generated help in columns. It does not depend on the terminal.
const WIDTH: usize = 100;

/// Returns a Markdown page with the help of the command and of each visible subcommand.
///
/// Global options appear only once, in the section of the command itself.
pub fn markdown_help(command: clap::Command) -> String {
    let mut command = command.term_width(WIDTH);
    command.build();
    let mut page = format!("# The command line: `{}`\n", command.get_name());
    page.push_str("\nThis page is generated from the output of `--help`.\n");
    page.push_str(
        "All commands take the options of the first section, which the others leave out.\n",
    );
    add(&mut page, &command, "");
    page
}

fn add(page: &mut String, command: &clap::Command, parent: &str) {
    let path = format!("{parent}{}", command.get_name());
    let is_root = parent.is_empty();
    let mut shown = command.clone().mut_args(|arg| {
        let is_hidden = arg.is_hide_set() || (arg.is_global_set() && !is_root);
        arg.hide(is_hidden)
    });
    let help = shown.render_long_help().to_string();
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
    use crate::testing::Hearth;

    #[test]
    fn every_subcommand_has_its_section_and_hidden_ones_have_none() {
        let command = Hearth::command().subcommand(clap::Command::new("instance-guard").hide(true));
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
