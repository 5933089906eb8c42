//! Runs a user's one-off command in a container.

use std::sync::Arc;

use container::init::{EXIT_NOT_FOUND, missing_program};
use contracts::exit::out_of_memory;
use contracts::session::{alongside, relay};
use protocol::one_off::CommandExit;
use protocol::{Invocation, Phases};
use providers::Session;
use tokio::net::unix::pipe::Sender;

use super::background::DropInBackground;
use super::disk::DiskUse;
use super::{Native, instance, program};
use crate::output::{Pipes, RunningInvocations};
use crate::{Error, LaunchSpec};

pub(super) async fn run(
    native: &Native,
    spec: &LaunchSpec,
    invocation: &Invocation,
    session: Session,
) -> Result<CommandExit, Error> {
    let limits = spec.function.limits();
    // Holds the image and the token until the command ends.
    let program = match program::start(native, spec, &mut Phases::default()).await {
        Ok(program) => program,
        Err(error) => return exit_of_failed_start(error),
    };
    let container = DropInBackground::new(program.started.container, &native.0.setup.tasks);
    let disk = DiskUse::track(native, &container, limits.disk_mb, program.volume_devices);
    let (stdout, stderr) = instance::open_output(program.started.output)?;
    let stdin =
        Sender::from_owned_fd_unchecked(program.started.stdin).map_err(Error::node_fault)?;
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(
        &invocation.id,
        &invocation.trace,
        invocation.deadline.instant().into(),
    );
    if let Some(token) = &program.token {
        token.set_running(&running);
    }
    let exchange = async {
        relay(
            session,
            spec.terminal.is_some(),
            stdin,
            Pipes::new(stdout, stderr),
        )
        .await;
        instance::wait(&container).await
    };
    let kill_when_exceeded = async {
        disk.exceeded.cancelled().await;
        container.kill();
    };
    let exit = alongside(exchange, kill_when_exceeded).await;
    let reason = exit
        .is_out_of_memory
        .then(|| out_of_memory(limits.memory_mb));
    Ok(CommandExit {
        code: exit.code.into(),
        reason: reason.or_else(|| disk.why.get().cloned()),
    })
}

/// A missing program ends the command as in a shell; other errors stay errors.
fn exit_of_failed_start(error: Error) -> Result<CommandExit, Error> {
    if let Error::StartFailed { why } = &error
        && let Some(reason) = missing_program(why)
    {
        return Ok(CommandExit {
            code: EXIT_NOT_FOUND.into(),
            reason: Some(reason.to_owned()),
        });
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::native::start_error;

    #[test]
    fn missing_program_exits_with_127() {
        let missing = "a was not found: correct provider.entrypoint, provider.command or the image";
        let exit = exit_of_failed_start(start_error(missing)).unwrap();
        assert_eq!(exit.code, 127);
        assert_eq!(exit.reason.as_deref(), Some("a was not found"));
        assert!(exit_of_failed_start(start_error("no such user")).is_err());
    }
}
