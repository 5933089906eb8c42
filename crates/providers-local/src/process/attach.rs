//! Runs a command as a process: in a new instance, or with the environment of a running one.

use std::os::fd::AsFd;
use std::sync::Arc;

use contracts::exit::KILLED;
use contracts::session::relay;
use protocol::one_off::{CommandExit, RunCommand};
use protocol::{InstanceId, Invocation};
use providers::{ExecSpec, Session};
use tokio::net::UnixStream;

use super::Process;
use super::launch::{self, Input, Spawned, wait};
use crate::output::{Pipes, RunningInvocations};
use crate::secrets::Readers;
use crate::{Error, LaunchSpec};

pub(super) async fn run(
    process: &Process,
    spec: &LaunchSpec,
    invocation: &Invocation,
    session: Session,
) -> Result<CommandExit, Error> {
    let setup = &process.shared.setup;
    let token = setup.callers.issue_process_token(&spec.function);
    let secrets = setup.secrets.make(
        process.next_id().as_str(),
        &spec.secrets.files,
        Readers::Own,
    )?;
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(
        &invocation.id,
        &invocation.trace,
        invocation.deadline.instant().into(),
    );
    token.set_running(&running);
    let spawned = launch::spawn(
        process,
        spec,
        (&token, secrets.as_ref()),
        &[],
        Input::Session,
    )?;
    relay_to_exit(spawned, spec, session).await
}

/// Runs a command with the variables, secret files and directory of an instance, for as long as that runs.
pub(super) async fn exec(
    process: &Process,
    id: &InstanceId,
    exec: ExecSpec,
    session: Session,
) -> Result<CommandExit, Error> {
    let gone = || Error::unreachable("the process is gone");
    let found = (process.shared.instances.lock().get(id))
        .map(|instance| (Arc::clone(&instance.environment), instance.handle.state()));
    let (environment, mut state) = found.ok_or_else(gone)?;
    let record = environment.spec.function.with_user_command(&RunCommand {
        command: exec.command,
        terminal: exec.terminal,
        volumes: false,
    });
    let spec = LaunchSpec {
        function: Arc::new(record.ok_or_else(gone)?),
        terminal: exec.terminal,
        ..environment.spec.clone()
    };
    let spawned = launch::spawn(
        process,
        &spec,
        (&environment.instance_token, environment.secrets.as_ref()),
        &environment.variables,
        Input::Session,
    )?;
    tokio::select! {
        exit = relay_to_exit(spawned, &spec, session) => exit,
        _ = wait(&mut state, |state| state.exit_code.is_some()) => Ok(CommandExit {
            code: KILLED,
            reason: Some("the instance has exited".to_owned()),
        }),
    }
}

/// Dropping the future drops the handle, which kills the command.
async fn relay_to_exit(
    spawned: Spawned,
    spec: &LaunchSpec,
    session: Session,
) -> Result<CommandExit, Error> {
    let socket = spawned.stdout.as_fd().try_clone_to_owned();
    let stdin = socket.and_then(|socket| UnixStream::from_std(socket.into()));
    let pipes = Pipes::new(spawned.stdout, spawned.stderr);
    relay(
        session,
        spec.terminal.is_some(),
        stdin.map_err(Error::node_fault)?,
        pipes,
    )
    .await;
    let end = wait(&mut spawned.handle.state(), |state| {
        state.exit_code.is_some()
    })
    .await;
    Ok(CommandExit {
        code: end.exit_code.unwrap_or(-1),
        reason: end.note,
    })
}
