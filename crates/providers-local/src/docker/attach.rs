//! Runs a user's one-off command in a container.

use std::sync::Arc;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::query_parameters::ResizeContainerTTYOptionsBuilder;
use contracts::exit::out_of_memory;
use contracts::session::alongside;
use futures_util::StreamExt;
use protocol::one_off::{CommandExit, RunInput, RunOutput, TerminalSize};
use protocol::{InstanceId, Invocation, Phases};
use providers::Session;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};

use super::{Docker, run};
use crate::containers::start_timeout_error;
use crate::output::RunningInvocations;
use crate::{Error, LaunchSpec};

/// The most bytes in one line of output.
const PIECE_BYTES_MAX: usize = 16 * 1024;

pub(super) async fn run(
    docker: &Docker,
    spec: &LaunchSpec,
    invocation: &Invocation,
    session: Session,
) -> Result<CommandExit, Error> {
    let mut phases = Phases::default();
    let until = Instant::from_std(spec.deadline.instant());
    let started = timeout_at(until, run::start(docker, spec, &mut phases)).await;
    let (created, attached) = started.map_err(|_| start_timeout_error(&phases))??;
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(
        &invocation.id,
        &invocation.trace,
        invocation.deadline.instant().into(),
    );
    docker.shared.instances.set_running(&created.id, &running);
    let resize = |size| resize(docker, &created.id, size);
    Box::pin(relay(session, spec.terminal, attached, resize)).await?;
    let (code, is_out_of_memory) = run::read_exit(docker, &created.id).await?;
    let reason = is_out_of_memory.then(|| out_of_memory(spec.function.limits().memory_mb));
    let reason = reason.or_else(|| created.end.out_of_disk().map(str::to_owned));
    Ok(CommandExit { code, reason })
}

/// Copies input and output between a session and the engine, until the output ends.
pub(super) async fn relay<F: Future<Output = ()>>(
    mut session: Session,
    terminal: Option<TerminalSize>,
    attached: AttachContainerResults,
    resize: impl Fn(TerminalSize) -> F,
) -> Result<(), Error> {
    let AttachContainerResults {
        mut output,
        mut input,
    } = attached;
    let write = async {
        // Engines before 23 ignore the size with which a terminal is created.
        if let Some(size) = terminal {
            resize(size).await;
        }
        while let Some(next) = session.input.recv().await {
            match next {
                RunInput::Resize(size) => resize(size).await,
                // A command may close its input.
                RunInput::Stdin(bytes) => drop(input.write_all(&bytes).await),
            }
        }
        // The engine would end a terminal's output with its input.
        if terminal.is_none() {
            let _ = input.shutdown().await;
        }
    };
    let read = async {
        while let Some(piece) = output.next().await {
            let piece = piece.map_err(|error| Error::Interrupted {
                why: format!("the engine stopped sending the output: {error}"),
            })?;
            let line = match piece {
                LogOutput::StdErr { .. } => RunOutput::Stderr,
                _ => RunOutput::Stdout,
            };
            let bytes = piece.into_bytes();
            for piece in bytes.chunks(PIECE_BYTES_MAX) {
                // A session that has ended drops this future.
                let _ = session.output.send(line(bytes.slice_ref(piece))).await;
            }
        }
        Ok(())
    };
    alongside(Box::pin(read), Box::pin(write)).await
}

async fn resize(docker: &Docker, id: &InstanceId, size: TerminalSize) {
    let options = ResizeContainerTTYOptionsBuilder::new()
        .h(size.rows.into())
        .w(size.columns.into())
        .build();
    let call = docker.shared.engine.call("resizing a terminal", |client| {
        client.resize_container_tty(id.as_str(), options)
    });
    // The command may have ended.
    let _ = call.await;
}
