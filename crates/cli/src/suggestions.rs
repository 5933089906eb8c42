//! Hints for commands that people know from other tools. clap only suggests names with a similar spelling.

use clap::error::ContextKind;

use crate::failure::Failure;

#[rustfmt::skip]
const HINTS: [(&[&str], &str); 12] = [
    (&["deploy", "apply", "app deploy", "function deploy"], "`hearth up` deploys the application or function in this directory"),
    (&["status"], "`hearth cluster` shows the nodes, `hearth app list` the applications, and `hearth doctor` any problems"),
    (&["nodes", "cluster status", "cluster list", "cluster nodes"], "`hearth cluster` shows the nodes, and `hearth doctor` checks them"),
    (&["ps", "ls"], "`hearth list` shows the functions, and `hearth function scaling ID` the instances of one"),
    (&["stats", "metrics"], "`hearth top` shows the calls, latency, CPU and memory of each function"),
    (&["function restart", "app restart"], "`hearth restart NAME` restarts a function or an application"),
    (&["scale"], "set scaling.min and scaling.max in hearth.toml, then run `hearth up`; `hearth function scaling ID` shows the instances"),
    (&["job", "jobs"], "`hearth invoke ID --async` queues a job, `hearth execution list` shows jobs, and `hearth schedule list` their schedules"),
    (&["workflow", "workflows"], "`hearth execution list` shows workflows, and `hearth new --lang python --workflow NAME` creates one"),
    (&["shell", "ssh"], "`hearth exec ID -- sh` enters a running instance of a function, and `hearth run ID -- sh` a new one"),
    (&["down", "destroy", "rm"], "`hearth app delete NAME` deletes an application, and `hearth delete ID` a function"),
    (&["space create", "space add", "space new"], "spaces are created on first use: `hearth up --space NAME` deploys to one, and an admin adds members with `hearth admin join EMAIL --space NAME`"),
];

/// The message for an unknown command, if there is a hint for it.
pub(crate) fn for_unknown_command(error: &clap::Error) -> Option<Failure> {
    let unknown = error.get(ContextKind::InvalidSubcommand)?.to_string();
    // Only the usage names the parent command: `Usage: hearth cluster [OPTIONS]`.
    let usage = error.get(ContextKind::Usage)?.to_string();
    let parents = usage
        .split_whitespace()
        .skip(2)
        .take_while(|word| word.starts_with(char::is_alphabetic));
    let command = parents
        .chain([unknown.as_str()])
        .collect::<Vec<_>>()
        .join(" ");
    let (_, hint) = HINTS
        .iter()
        .find(|(commands, _)| commands.contains(&command.as_str()))?;
    Some(Failure::usage(format!("there is no command `hearth {command}`")).hint(*hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;

    #[test]
    fn guessed_commands_get_hints_with_valid_commands() {
        for (commands, hint) in HINTS {
            for command in commands {
                let error = parse(&format!("--json {command} web")).unwrap_err();
                assert_eq!(for_unknown_command(&error).expect(command).hints, [hint]);
            }
            for suggested in hint
                .split('`')
                .filter_map(|text| text.strip_prefix("hearth "))
            {
                assert!(parse(&suggested.to_lowercase()).is_ok(), "{suggested}");
            }
        }
        for line in ["volume status", "invok"] {
            assert!(
                for_unknown_command(&parse(line).unwrap_err()).is_none(),
                "{line}"
            );
        }
    }
}
