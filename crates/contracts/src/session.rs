//! Connects a user's session with the pipes of a command.

use std::time::Duration;

use bytes::Bytes;
use protocol::one_off::{RunInput, RunOutput};
use providers::Session;
use providers::output::{Pipes, Stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

/// After a command's exit, its output ends with this much silence, since a background process may keep the pipes open.
const SILENCE_AFTER_EXIT: Duration = Duration::from_millis(250);

/// Copies input and output until the output ends. With a terminal, the command's parent reads frames.
pub async fn relay(
    session: Session,
    has_terminal: bool,
    stdin: impl AsyncWrite + Unpin,
    pipes: Pipes<impl AsyncRead + Unpin, impl AsyncRead + Unpin>,
) {
    let encode = |input| match input {
        input if has_terminal => support::terminal::frames(&input).into(),
        input => stdin_bytes(input),
    };
    relay_until_exit(session, encode, stdin, pipes, &CancellationToken::new()).await;
}

/// The bytes that a command without a terminal reads.
pub fn stdin_bytes(input: RunInput) -> Bytes {
    match input {
        RunInput::Stdin(bytes) => bytes,
        RunInput::Resize(_) => Bytes::new(),
    }
}

/// Like [`relay`], for a command whose background processes may outlive it.
pub async fn relay_until_exit(
    session: Session,
    encode: impl Fn(RunInput) -> Bytes,
    mut stdin: impl AsyncWrite + Unpin,
    mut pipes: Pipes<impl AsyncRead + Unpin, impl AsyncRead + Unpin>,
    exited: &CancellationToken,
) {
    let Session { mut input, output } = session;
    let write = async move {
        while let Some(next) = input.recv().await {
            let bytes = encode(next);
            // A command may close its input.
            if stdin.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = stdin.shutdown().await;
    };
    let read = async {
        loop {
            let silence = async {
                exited.cancelled().await;
                tokio::time::sleep(SILENCE_AFTER_EXIT).await;
            };
            let next = tokio::select! {
                biased;
                next = pipes.next() => next,
                () = silence => None,
            };
            let Some((stream, piece)) = next else {
                break;
            };
            let line = match stream {
                Stream::Stdout => RunOutput::Stdout,
                _ => RunOutput::Stderr,
            };
            // A session that has ended drops this future.
            let _ = output.send(line(Bytes::copy_from_slice(piece))).await;
        }
    };
    alongside(read, write).await;
}

/// Runs `main` to its end, and `side` at most as long.
pub async fn alongside<T>(main: impl Future<Output = T>, side: impl Future<Output = ()>) -> T {
    let side = async {
        side.await;
        std::future::pending().await
    };
    tokio::select! {
        outcome = main => outcome,
        never = side => never,
    }
}
