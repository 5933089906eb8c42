//! Groups the commands in the top-level help by task, because clap supports only one heading for subcommands.

use std::fmt::Write;

use clap::Command;

/// The headings and their commands, in display order. A test in `node` checks that every command has a group.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Get started",
        &["dev", "new", "init", "sdk", "up", "console"],
    ),
    (
        "Functions",
        &[
            "invoke",
            "list",
            "logs",
            "run",
            "exec",
            "proxy",
            "calls",
            "top",
            "delete",
            "function",
            "build",
            "image",
            "execution",
            "secret",
            "volume",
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
        &["app", "releases", "rollback", "restart", "version", "alias"],
    ),
    (
        "Access",
        &[
            "login", "logout", "user", "key", "trust", "space", "admin", "audit",
        ],
    ),
    (
        "Operate a cluster",
        &[
            "node", "settings", "ready", "doctor", "alert", "cluster", "export", "import",
            "simulate",
        ],
    ),
    (
        "Configure the CLI",
        &["context", "schema", "completions", "man"],
    ),
];

/// The commands listed when `hearth` runs without arguments.
const EVERYDAY: [&str; 22] = [
    "dev",
    "new",
    "init",
    "up",
    "console",
    "invoke",
    "list",
    "logs",
    "calls",
    "top",
    "delete",
    "secret",
    "domain",
    "emit",
    "subscription",
    "schedule",
    "releases",
    "rollback",
    "login",
    "node",
    "doctor",
    "cluster",
];

/// Groups the commands in the top-level help. Call this only after all subcommands have been added.
pub(crate) fn group_commands(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let name = command.get_name();
    let list = list(&command, |_| true);
    let template = format!(
        "{{before-help}}{{about-with-newline}}\n\
         {{usage-heading}} {{usage}}\n\n\
         {list}\
         `{name} COMMAND --help` describes a command with its options and subcommands.\n\n\
         {header}Global options:{header:#}\n\
         {{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Returns the usage error for a command line without arguments, which lists the everyday commands.
pub fn missing_command(command: &Command) -> clap::Error {
    let usage = command.get_styles().get_usage();
    let name = command.get_name();
    let about = command.get_about().cloned().unwrap_or_default();
    let list = list(command, |name| EVERYDAY.contains(&name));
    let help = format!(
        "{about}\n\n\
         {usage}Usage:{usage:#} {name} [OPTIONS] <COMMAND>\n\n\
         {list}\
         `{name} help` lists all commands and options.\n\
         `{name} COMMAND --help` describes a command with its options and subcommands."
    );
    // Use a command without options: clap treats a variable such as `HEARTH_API` as an argument, and would skip the
    // help.
    Command::default()
        .override_help(help)
        .arg_required_else_help(true)
        .try_get_matches_from([name])
        .expect_err("an argument is required")
}

/// Each heading with the names and descriptions of its commands.
pub(crate) fn groups(
    command: &Command,
) -> impl Iterator<Item = (&'static str, Vec<(&'static str, String)>)> {
    GROUPS.into_iter().map(move |(heading, names)| {
        let commands = names.iter().filter_map(|&name| {
            let about = command.find_subcommand(name)?.get_about()?;
            Some((name, about.to_string()))
        });
        (heading, commands.collect())
    })
}

fn list(command: &Command, is_listed: fn(&str) -> bool) -> String {
    let styles = command.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let names = GROUPS.into_iter().flat_map(|(_, names)| names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut list = String::new();
    for (heading, mut commands) in groups(command) {
        commands.retain(|(name, _)| is_listed(name));
        if commands.is_empty() {
            continue;
        }
        writeln!(list, "{header}{heading}:{header:#}").expect("writing to a String cannot fail");
        for (name, about) in commands {
            // Keep only the first clause, so that the line fits a terminal. The command's own help has the rest.
            let summary = about.split([':', ';']).next().unwrap_or_default();
            writeln!(list, "  {literal}{name:width$}{literal:#}  {summary}")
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
    fn everyday_commands_are_in_groups() {
        for name in EVERYDAY {
            let is_grouped = GROUPS.iter().any(|(_, names)| names.contains(&name));
            assert!(is_grouped, "{name}");
        }
    }

    #[test]
    fn help_of_subcommands_has_no_groups() {
        let mut command = Hearth::command();
        command.build();
        let function = command.find_subcommand_mut("function").unwrap();
        let help = function.render_help().to_string();
        assert!(help.contains("\nCommands:\n  register "), "{help}");
    }
}
