//! Derives the record for a one-off command that runs with a function's code, variables and secrets.

use super::{Contract, Function, Provider, Text};
use crate::one_off::RunCommand;

/// An argument prefix that runs a command in a directory. The directory and then the command follow it.
pub const IN_DIRECTORY: [&str; 3] = ["sh", "-c", r#"cd "$0" && exec "$@""#];

impl Function {
    /// Like [`Function::with_command`], for `hearth run`. Keeps a process's working directory, and sets `TERM` if there
    /// is a terminal.
    pub fn with_user_command(&self, run: &RunCommand) -> Option<Self> {
        let directory = match &self.provider {
            Provider::Process(process) => process.command.get(..=IN_DIRECTORY.len()),
            _ => None,
        };
        let directory = directory.filter(|words| words[..IN_DIRECTORY.len()] == IN_DIRECTORY);
        let directory = directory.unwrap_or_default().iter().map(Text::to_string);
        let command: Vec<_> = directory.chain(run.command.iter().cloned()).collect();
        let mut record = self.with_command(Text::list(command))?;
        if !run.volumes {
            record.volumes.clear();
        }
        let env = match &mut record.provider {
            Provider::Container(container) => &mut container.env,
            Provider::Process(process) => &mut process.env,
            _ => return None,
        };
        if run.terminal.is_some() {
            env.entry("TERM".to_owned())
                .or_insert_with(|| "xterm".into());
        }
        Some(record)
    }

    /// Like [`Function::with_command`], but passes the words to the container's entry point. Without any, the container
    /// runs its usual command. Returns `None` for other types than `container`.
    pub fn with_arguments(&self, arguments: Vec<Text>) -> Option<Self> {
        let own = self.container()?;
        let mut record = self.with_command(Vec::new())?;
        if let Provider::Container(container) = &mut record.provider {
            container.entrypoint.clone_from(&own.entrypoint);
            container.command = if arguments.is_empty() {
                own.command.clone()
            } else {
                arguments
            };
        }
        Some(record)
    }

    /// The record that runs a command; `None` for remote types and zip archives. The command replaces the entry point of an image,
    /// which could ignore its arguments and start the server.
    pub fn with_command(&self, command: Vec<Text>) -> Option<Self> {
        let mut record = Self {
            scaling: None,
            delivery: None,
            event_format: None,
            durable: None,
            worker: false,
            health: None,
            health_host: None,
            health_command: Vec::new(),
            log_output: None,
            alerting: None,
            affinity: None,
            ..self.clone()
        };
        match &mut record.provider {
            Provider::Container(container) if container.package.is_none() => {
                container.entrypoint = command;
                container.command.clear();
                container.port = None;
                container.ports.clear();
                container.all_ports = false;
                container.aliases.clear();
                container.contract = Some(Contract::Stdio);
            }
            Provider::Process(process) => {
                process.command = command;
                process.contract = Some(Contract::Stdio);
            }
            _ => return None,
        }
        // Only the image's own entry point needs to be PID 1, and a terminal needs the init process.
        if let Some(sandbox) = &mut record.sandbox {
            sandbox.init = None;
        }
        record.limits.get_or_insert_default().concurrency = None;
        Some(record)
    }
}
