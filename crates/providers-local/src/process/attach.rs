//! Runs a user's one-off command as a process.

use std::os::fd::AsFd;
use std::sync::Arc;

use protocol::Invocation;
use protocol::one_off::CommandExit;
use providers::Session;
use tokio::net::UnixStream;

use super::Process;
use super::launch::{self, Input, wait};
use crate::contract::session::relay;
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
    // Dropping the future drops the handle, which kills the command.
    let spawned = launch::spawn(
        process,
        spec,
        (&token, secrets.as_ref()),
        &[],
        Input::Session,
    )?;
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
