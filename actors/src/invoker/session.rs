//! Streams the input and output of a user's command as JSON lines.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use protocol::invocation::{BodyStream, RequestChunks, RequestStream};
use protocol::one_off::{CommandExit, DURATION_MAX, JsonLines, RunInput, RunOutput, json_line};
use protocol::{Deadline, Invocation};
use providers::Session;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};

/// An empty line is sent after this much silence, to keep proxies from closing the connection and to detect dead
/// clients.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long input is read after the last line, at most. A connection that closes with unread input can lose its last output.
const LINGER: Duration = Duration::from_secs(10);

/// Streams a command, which runs while the stream is read. The `notice` is its first output on standard error.
pub(super) fn start<F>(
    mut invocation: Invocation,
    notice: Option<String>,
    command: impl FnOnce(Invocation, Session) -> F + Send + 'static,
) -> BodyStream
where
    F: Future<Output = Result<CommandExit, providers::Error>> + Send + 'static,
{
    let deadline = Deadline::at((Instant::now() + DURATION_MAX + 2 * LINGER).into_std());
    invocation.deadline = deadline;
    let (output, printed) = mpsc::channel(4);
    if let Some(notice) = notice {
        // This cannot fail, because the channel is empty.
        let _ = output.try_send(RunOutput::Stderr(notice.into()));
    }
    let lines = stream::unfold(printed, |mut printed| async move {
        // Encoding a large dump must not keep this thread from the node's other work, such as its peers' probes.
        yield_now().await;
        let line = match timeout(KEEP_ALIVE_INTERVAL, printed.recv()).await {
            Ok(next) => json_line(&next?),
            Err(_) => Bytes::from_static(b"\n"),
        };
        Some((Ok(line), printed))
    });
    let running =
        stream::once(Box::pin(run(invocation, output, command))).filter_map(async |()| None);
    BodyStream::new(None, deadline, stream::select(lines, running))
}

async fn run<F>(
    invocation: Invocation,
    output: mpsc::Sender<RunOutput>,
    command: impl FnOnce(Invocation, Session) -> F,
) where
    F: Future<Output = Result<CommandExit, providers::Error>>,
{
    let pieces = invocation.request_stream().and_then(RequestStream::take);
    let (sender, input) = mpsc::channel(4);
    let mut reading = pin!(read_input(
        pieces.unwrap_or_else(|| stream::empty().boxed()),
        sender
    ));
    let mut is_read = false;
    let until = Instant::now() + DURATION_MAX;
    let session = Session {
        input,
        output: output.clone(),
    };
    let mut command = Box::pin(command(invocation, session));
    let last = loop {
        tokio::select! {
            ended = &mut command => break ended.map_or_else(|error| RunOutput::Error(error.to_string()), RunOutput::Exit),
            () = sleep_until(until) => break RunOutput::Error("the command was killed because it reached the limit of 24 hours".to_owned()),
            read = &mut reading, if !is_read => {
                is_read = true;
                if let Err(why) = read {
                    break RunOutput::Error(format!("the command was killed, since its input cannot be read: {why}"));
                }
            }
        }
    };
    drop(command);
    // The receiver is dropped only with this future.
    let _ = output.send(last).await;
    if !is_read {
        let _ = timeout(LINGER, reading).await;
    }
}

async fn read_input(
    mut pieces: RequestChunks,
    sender: mpsc::Sender<RunInput>,
) -> Result<(), String> {
    let mut lines = JsonLines::default();
    loop {
        // Decoding is as expensive as encoding, and input may always be ready.
        yield_now().await;
        let piece = pieces
            .next()
            .await
            .transpose()
            .map_err(|failure| failure.message)?;
        // The last line needs no line break.
        lines.push(piece.as_deref().unwrap_or(b"\n"));
        while let Some(input) = lines.take()? {
            // Input is discarded once the command has exited.
            let _ = sender.send(input).await;
        }
        if piece.is_none() {
            return Ok(());
        }
    }
}
