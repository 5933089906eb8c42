//! The help of the program itself: all commands, grouped by task. clap has only one heading for subcommands.

use std::fmt::Write;

use clap::Command;

/// The headings and their commands, in the order of the help. A command without a group is listed under `UNGROUPED`.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Get started", &["dev", "new", "init", "up", "console"]),
    (
        "Functions",
        &[
            "invoke",
            "list",
            "logs",
            "calls",
            "delete",
            "function",
            "build",
            "image",
            "execution",
            "secret",
            "domain",
            "certificate",
            "migrate",
        ],
    ),
    (
        "Events",
        &[
            "emit",
            "subscription",
            "event-type",
            "schedule",
            "dead-letter",
        ],
    ),
    (
        "Versions and rollouts",
        &["app", "releases", "rollback", "version", "alias"],
    ),
    (
        "Access",
        &["login", "logout", "user", "key", "space", "admin", "audit"],
    ),
    (
        "Operate a cluster",
        &[
            "node", "settings", "ready", "doctor", "cluster", "export", "import", "simulate",
        ],
    ),
    ("This program", &["context", "schema", "completions", "man"]),
];

const UNGROUPED: &str = "Other commands";

/// Groups the commands in the help of the program. The help of its subcommands stays as it is.
///
/// It reads names and descriptions from the command itself, so use it with `Command::defer`, when all subcommands are there.
pub fn group_commands(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let name = command.get_name();
    let list = list(&command);
    let template = format!(
        "{{before-help}}{{about-with-newline}}\n\
         {{usage-heading}} {{usage}}\n\n\
         {list}\
         `{name} COMMAND --help` describes a command with its options and subcommands.\n\n\
         {header}Options:{header:#}\n\
         {{options}}{{after-help}}"
    );
    command.help_template(template)
}

fn list(command: &Command) -> String {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let visible: Vec<_> = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .collect();
    let names = visible.iter().map(|command| command.get_name());
    let width = names.map(str::len).max().unwrap_or_default();
    let find = |name: &&str| visible.iter().find(|command| command.get_name() == *name);
    let is_ungrouped = |command: &&&Command| {
        let mut groups = GROUPS.iter();
        !groups.any(|(_, names)| names.contains(&command.get_name()))
    };
    let grouped = GROUPS.map(|(heading, names)| (heading, names.iter().filter_map(find).collect()));
    let ungrouped = (UNGROUPED, visible.iter().filter(is_ungrouped).collect());
    let mut list = String::new();
    for (heading, commands) in grouped.into_iter().chain([ungrouped]) {
        let commands: Vec<&&Command> = commands;
        if commands.is_empty() {
            continue;
        }
        writeln!(list, "{header}{heading}:{header:#}").expect("writing to a String cannot fail");
        for command in commands {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string);
            // The details are in the help of the command. Here, a line has to fit in a terminal.
            let about = about.unwrap_or_default();
            let summary = about.split([':', ';']).next().unwrap_or_default();
            let padding = width - name.len();
            writeln!(
                list,
                "  {literal}{name}{literal:#}{:padding$}  {summary}",
                ""
            )
            .expect("writing to a String cannot fail");
        }
        list.push('\n');
    }
    list
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::testing::Hearth;

    #[test]
    fn new_command_is_listed_without_a_group() {
        let new = Command::new("brand-new").about("Do something; with a condition");
        let hidden = Command::new("instance-guard").hide(true);
        let command = Hearth::command().subcommands([new, hidden]);
        let help = group_commands(command).render_help().to_string();
        let expected = format!("\n{UNGROUPED}:\n  brand-new     Do something\n\n");
        assert!(help.contains(&expected), "{help}");
        assert!(!help.contains("instance-guard"), "{help}");
        assert!(help.contains("\nOptions:\n"), "{help}");
        assert!(help.contains("--functions-api <URL>"), "{help}");
    }

    #[test]
    fn help_of_subcommands_has_no_groups() {
        let mut command = Hearth::command().defer(group_commands);
        command.build();
        let function = command.find_subcommand_mut("function").unwrap();
        let help = function.render_help().to_string();
        assert!(help.contains("\nCommands:\n  register "), "{help}");
    }
}
