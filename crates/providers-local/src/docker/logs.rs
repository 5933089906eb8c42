//! Captures the output of containers that serve several invocations.

use std::sync::Arc;
use std::time::Duration;

use bollard::container::AttachContainerResults;
use bollard::query_parameters::{AttachContainerOptionsBuilder, LogsOptionsBuilder};
use futures_util::{StreamExt, stream};
use protocol::{Function, InstanceId};
use tokio::time::timeout;

use self::missed::{LastRead, Output, read_log};
use super::Docker;
use super::engine::CallError;
use crate::Error;
use crate::output::{RunningInvocations, Writer, now_us};

mod missed;

/// How many of the last lines of output an error message has.
const END_LINES: &str = "10";
/// The most bytes of these lines.
const END_BYTES_MAX: usize = 1024;
/// How long a line in the engine's log may take to arrive by the connection too.
const SAME_LINE_TIMEOUT: Duration = Duration::from_secs(2);

/// Captures all output of a container; to be called before its start. No output is lost or repeated, however much there is: the
/// container waits for its reader. The engine's log files can lose and repeat lines when they rotate, so they are read only for
/// what was written while there was no connection.
///
/// # Errors
/// When the engine does not attach to it.
pub(super) async fn capture_from_start(
    docker: &Docker,
    function: &Function,
    id: &InstanceId,
    running: &Arc<RunningInvocations>,
) -> Result<(), Error> {
    let output = attach(docker, id).await?;
    capture(docker, function, id, running, Some(output));
    Ok(())
}

/// Captures the output of a container from now on. An earlier generation of the node read the output before.
pub(super) fn capture_from_now(
    docker: &Docker,
    function: &Function,
    id: &InstanceId,
    running: &Arc<RunningInvocations>,
) {
    capture(docker, function, id, running, None);
}

fn capture(
    docker: &Docker,
    function: &Function,
    id: &InstanceId,
    running: &Arc<RunningInvocations>,
    output: Option<AttachContainerResults>,
) {
    let setup = &docker.shared.setup;
    let short: String = id.as_str().chars().take(12).collect();
    let writer = Writer::new(&setup.outputs, function, &short, Arc::clone(running));
    docker.shared.instances.set_log(id, writer.log().clone());
    let capturing = read_until_exit(docker.clone(), id.clone(), writer, output);
    let stop = setup.stop.clone();
    setup.tasks.spawn(stop.run_until_cancelled_owned(capturing));
}

async fn attach(docker: &Docker, id: &InstanceId) -> Result<AttachContainerResults, CallError> {
    let options = AttachContainerOptionsBuilder::new()
        .stream(true)
        .stdout(true)
        .stderr(true)
        .build();
    let name = id.as_str();
    let engine = &docker.shared.engine;
    let attached = engine.call("attaching to a container", |client| {
        client.attach_container(name, Some(options))
    });
    attached.await
}

async fn read_until_exit(
    docker: Docker,
    id: InstanceId,
    writer: Writer,
    mut attached: Option<AttachContainerResults>,
) {
    let last = LastRead::nothing(now_us());
    let mut reader = Reader { writer, last };
    loop {
        if attached.is_none() {
            docker.shared.engine.wait_until_up().await;
            attached = reader.attach_again(&docker, &id).await.ok();
        }
        if let Some(AttachContainerResults { mut output, input }) = attached.take() {
            while let Some(Ok(piece)) = output.next().await {
                if let Some(piece) = Output::new(piece, now_us()) {
                    reader.write(&piece).await;
                }
            }
            // Keep the input half open until now, because dropping it closes the output too.
            drop(input);
        }
        // The stream ends with the container, but also when the engine restarts while the container keeps running.
        if docker.shared.instances.end(&id).is_none() {
            return;
        }
        tokio::time::sleep(docker.shared.setup.settings.retry_interval).await;
        if docker.shared.instances.end(&id).is_none() {
            return;
        }
    }
}

/// Writes the output of a container, and tracks the last lines read.
struct Reader {
    writer: Writer,
    last: LastRead,
}

impl Reader {
    async fn write(&mut self, output: &Output) {
        self.last.note(output);
        self.writer
            .write_paced(output.stream, &output.text, output.at_us)
            .await;
    }

    /// Attaches to a container again after a connection ended, and writes the output from in between.
    async fn attach_again(
        &mut self,
        docker: &Docker,
        id: &InstanceId,
    ) -> Result<AttachContainerResults, CallError> {
        let began_us = now_us();
        let AttachContainerResults { mut output, input } = attach(docker, id).await?;
        let log = read_log(docker, id, &self.last).await?;
        // Output from during the attach may arrive by the connection too.
        let next = if log.iter().any(|line| line.at_us >= began_us) {
            timeout(SAME_LINE_TIMEOUT, output.next()).await
        } else {
            Ok(None)
        };
        let next = next.ok().flatten().and_then(Result::ok);
        let piece = next.clone().and_then(|next| Output::new(next, now_us()));
        for line in self.last.missed(log, piece.as_ref(), began_us) {
            self.write(&line).await;
        }
        let output = Box::pin(stream::iter(next.map(Ok)).chain(output));
        Ok(AttachContainerResults { output, input })
    }
}

/// Returns the end of a container's output, for an error message.
pub(super) async fn tail(docker: &Docker, id: &InstanceId) -> String {
    let options = LogsOptionsBuilder::new()
        .stdout(true)
        .stderr(true)
        .tail(END_LINES)
        .build();
    let read =
        docker
            .shared
            .engine
            .call("reading the output of a container", |client| async move {
                let mut text = Vec::new();
                let mut output = std::pin::pin!(client.logs(id.as_str(), Some(options)));
                while let Some(piece) = output.next().await {
                    text.extend_from_slice(&piece?.into_bytes());
                    if text.len() > 4 * END_BYTES_MAX {
                        text.drain(..text.len() - END_BYTES_MAX);
                    }
                }
                Ok(text)
            });
    let text = read.await.unwrap_or_default();
    String::from_utf8_lossy(&text[text.len().saturating_sub(END_BYTES_MAX)..])
        .trim()
        .to_owned()
}
