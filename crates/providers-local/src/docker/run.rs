//! The `stdio` contract: one container for one invocation.

use std::sync::Arc;
use std::time::Duration;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error as BollardError;
use bollard::query_parameters::{AttachContainerOptionsBuilder, WaitContainerOptionsBuilder};
use contracts::exit::out_of_memory;
use contracts::stdio;
use futures_util::StreamExt;
use protocol::function::Contract;
use protocol::{InstanceId, Invocation, Phases, Reply};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::engine::CallError;
use super::launch::{self, Created};
use super::{Docker, oom};
use crate::containers::{micros, start_timeout_error};
use crate::output::{RunningInvocations, Writer};
use crate::{Error, LaunchSpec};

/// How long after the function's time limit the engine may report the exit of a container whose output ended in time. It removes
/// the container's network and mounts first, which takes seconds on a busy machine.
const EXIT_REPORT_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn run(
    docker: &Docker,
    spec: LaunchSpec,
    invocation: &Invocation,
) -> (Phases, Result<Reply, Error>) {
    let mut phases = Phases::default();
    let outcome = Box::pin(run_container(docker, &spec, invocation, &mut phases)).await;
    (phases, outcome)
}

async fn run_container(
    docker: &Docker,
    spec: &LaunchSpec,
    invocation: &Invocation,
    phases: &mut Phases,
) -> Result<Reply, Error> {
    let start_until = Instant::from_std(spec.deadline.instant());
    let started = tokio::time::timeout_at(start_until, start(docker, spec, phases)).await;
    let (created, attached) = started.map_err(|_| start_timeout_error(phases))??;
    let began = Instant::now();
    let deadline = Instant::from_std(invocation.deadline.instant());
    let until = (began + spec.function.limits().timeout).min(deadline);
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(&invocation.id, &invocation.trace, until);
    docker.shared.instances.set_running(&created.id, &running);
    let setup = &docker.shared.setup;
    let short: String = created.id.as_str().chars().take(12).collect();
    let writer = Writer::new(&setup.outputs, &spec.function, &short, Arc::clone(&running));
    let mut run = stdio::Run::new(
        &spec.function,
        invocation,
        setup.answer_limits.whole,
        writer,
    );
    let exchange_stdio = exchange_stdio(invocation, attached, &mut run);
    let ended = match tokio::time::timeout_at(until, exchange_stdio).await {
        Ok(Ok(())) => {
            let report_until = (until + EXIT_REPORT_GRACE).min(deadline);
            tokio::time::timeout_at(report_until, read_exit(docker, &created.id)).await
        }
        Ok(Err(error)) => Ok(Err(error)),
        Err(elapsed) => Err(elapsed),
    };
    let outcome = match ended {
        Ok(ended) => ended.and_then(|(exit_code, is_out_of_memory)| {
            let note = is_out_of_memory.then(|| out_of_memory(spec.function.limits().memory_mb));
            run.finish(
                exit_code,
                note.as_deref().or_else(|| created.end.out_of_disk()),
            )
        }),
        Err(_) => run.stop(until - began),
    };
    phases.run = Some(micros(began));
    // Dropping the guard removes the container in a task: the answer does not wait for that.
    drop(created.guard);
    outcome
}

/// Creates a container, attaches to it and starts it, in this order: output from before the attach is lost.
pub(super) async fn start(
    docker: &Docker,
    spec: &LaunchSpec,
    phases: &mut Phases,
) -> Result<(Created, AttachContainerResults), Error> {
    let mut attempt = 1;
    loop {
        let created = launch::create(docker, spec, Contract::Stdio, attempt, phases).await?;
        let began = Instant::now();
        let options = AttachContainerOptionsBuilder::new()
            // The default detach sequence would intercept Ctrl-P.
            .detach_keys("ctrl-@,ctrl-]")
            .stream(true)
            .stdin(true)
            .stdout(true)
            .stderr(true)
            .build();
        let name = created.id.as_str();
        let engine = &docker.shared.engine;
        let attached = engine
            .call("attaching to a container", |client| {
                client.attach_container(name, Some(options))
            })
            .await?;
        if let Some(created) = launch::start_created(docker, spec, created, attempt).await? {
            launch::note_address(docker, &created.id).await;
            phases.start = Some(micros(began));
            return Ok((created, attached));
        }
        attempt += 1;
    }
}

/// Writes the payload to the container's stdin and reads its output until it exits.
async fn exchange_stdio(
    invocation: &Invocation,
    attached: AttachContainerResults,
    run: &mut stdio::Run,
) -> Result<(), Error> {
    let AttachContainerResults {
        mut output,
        mut input,
    } = attached;
    let write_input = async {
        // A function may exit without reading its input. Then the write fails, and the exit code decides the outcome.
        let _ = input.write_all(&invocation.payload).await;
        let _ = input.shutdown().await;
    };
    let read_output = async {
        while let Some(piece) = output.next().await {
            match piece {
                Ok(LogOutput::StdErr { message }) => run.stderr(&message).await,
                Ok(LogOutput::StdOut { message } | LogOutput::Console { message }) => {
                    run.stdout(&message).await?;
                }
                Ok(LogOutput::StdIn { .. }) => {}
                Err(error) => {
                    return Err(Error::Interrupted {
                        why: format!("the engine stopped sending the output: {error}"),
                    });
                }
            }
        }
        Ok(())
    };
    let ((), read) = tokio::join!(write_input, read_output);
    read
}

/// Returns the exit code of a container, and whether it was killed for its memory.
pub(super) async fn read_exit(docker: &Docker, id: &InstanceId) -> Result<(i64, bool), Error> {
    let exit_code = wait(docker, id).await?;
    if exit_code == 0 {
        return Ok((0, false));
    }
    let inspected = oom::inspect(docker, id).await.ok();
    let state = inspected
        .and_then(|inspected| inspected.state)
        .unwrap_or_default();
    Ok((exit_code, state.oom_killed == Some(true)))
}

/// Waits until the container exits, and returns its exit code.
async fn wait(docker: &Docker, id: &InstanceId) -> Result<i64, Error> {
    let interrupted = |why: String| Error::Interrupted { why };
    let client = docker.shared.engine.stream_client().await;
    let client = client.map_err(|error| interrupted(Error::from(error).to_string()))?;
    let options = WaitContainerOptionsBuilder::new()
        .condition("not-running")
        .build();
    let mut waited = std::pin::pin!(client.wait_container(id.as_str(), Some(options)));
    match waited.next().await {
        Some(Ok(ended)) => Ok(ended.status_code),
        Some(Err(BollardError::DockerContainerWaitError { code, .. })) => Ok(code),
        Some(Err(error)) => Err(
            match docker
                .shared
                .engine
                .classify("waiting for a container", error)
            {
                CallError::Answered { message, .. } => interrupted(message),
                CallError::Unavailable(why) => interrupted(why),
            },
        ),
        None => Err(interrupted("the engine reported no exit code".into())),
    }
}
