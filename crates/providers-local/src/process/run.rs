//! The `stdio` contract: one process for one invocation.

use std::sync::Arc;

use contracts::ready::micros;
use contracts::stdio;
use protocol::{Invocation, Phases, Reply};
use tokio::time::Instant;

use super::Process;
use super::launch::{self, Spawned, State, wait};
use crate::output::{RunningInvocations, Writer};
use crate::secrets::Readers;
use crate::{Error, LaunchSpec};

pub(super) async fn run(
    process: &Process,
    spec: &LaunchSpec,
    invocation: &Invocation,
) -> (Phases, Result<Reply, Error>) {
    let mut phases = Phases::default();
    let began = Instant::now();
    let instance_token = process
        .shared
        .setup
        .callers
        .issue_process_token(&spec.function);
    let setup = &process.shared.setup;
    let id = process.next_id();
    // Dropped at the end of the run, which removes the files.
    let secrets = match setup
        .secrets
        .make(id.as_str(), &spec.secrets.files, Readers::Own)
    {
        Ok(secrets) => secrets,
        Err(error) => return (phases, Err(error)),
    };
    let spawned = match launch::spawn(
        process,
        spec,
        (&instance_token, secrets.as_ref()),
        &[],
        launch::Input::Payload(invocation.payload.len()),
    ) {
        Ok(spawned) => spawned,
        Err(error) => return (phases, Err(error)),
    };
    phases.start = Some(micros(began));
    let began = Instant::now();
    let until = (began + spec.function.limits().timeout)
        .min(Instant::from_std(invocation.deadline.instant()));
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(&invocation.id, &invocation.trace, until);
    instance_token.set_running(&running);
    let writer = Writer::new(
        &setup.outputs,
        &spec.function,
        id.as_str(),
        Arc::clone(&running),
    );
    let mut run = stdio::Run::new(
        &spec.function,
        invocation,
        setup.answer_limits.whole,
        writer,
    );
    // The handle is dropped with the future, and the command is then killed.
    let exchange_stdio = exchange_stdio(invocation, spawned, &mut run);
    let outcome = match tokio::time::timeout_at(until, exchange_stdio).await {
        Ok(ended) => {
            ended.and_then(|end| run.finish(end.exit_code.unwrap_or(-1), end.note.as_deref()))
        }
        Err(_) => run.stop(until - began),
    };
    phases.run = Some(micros(began));
    (phases, outcome)
}

/// Writes the payload and reads the output until the command ends; returns how it ended.
async fn exchange_stdio(
    invocation: &Invocation,
    spawned: Spawned,
    run: &mut stdio::Run,
) -> Result<State, Error> {
    let Spawned {
        handle,
        stdout,
        stderr,
    } = spawned;
    let ((), read) = tokio::join!(handle.write(&invocation.payload), run.read(stdout, stderr));
    read?;
    let end = wait(&mut handle.state(), |state| state.exit_code.is_some()).await;
    if let (None, Some(why)) = (end.group, &end.note) {
        let failed = || Error::StartFailed { why: why.clone() };
        return Err(end.node_fault().unwrap_or_else(failed));
    }
    Ok(end)
}
