//! A function's record as that of a command which runs once, with the function's code, variables and secrets.

use super::{Contract, Function, Provider};

impl Function {
    /// The record that runs a command; `None` for remote types and zip archives. The command replaces the entry point of an image,
    /// which could ignore its arguments and start the server.
    pub fn with_command(&self, command: &[String]) -> Option<Self> {
        let mut record = Self {
            scaling: None,
            delivery: None,
            event_format: None,
            durable: None,
            worker: false,
            health: None,
            health_host: None,
            affinity: None,
            ..self.clone()
        };
        match &mut record.provider {
            Provider::Container(container) if container.package.is_none() => {
                container.entrypoint = command.to_vec();
                container.command.clear();
                container.port = None;
                container.contract = Some(Contract::Stdio);
            }
            Provider::Process(process) => {
                process.command = command.to_vec();
                process.contract = Some(Contract::Stdio);
            }
            _ => return None,
        }
        record.limits.get_or_insert_default().concurrency = None;
        Some(record)
    }
}
