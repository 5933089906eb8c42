//! Connects a user's session with the pipes of a command.

use bytes::Bytes;
use protocol::one_off::{RunInput, RunOutput};
use providers::Session;
use providers::output::{Pipes, Stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// Copies input and output until the output ends. With a terminal, the command's parent reads frames.
pub(crate) async fn relay(
    session: Session,
    has_terminal: bool,
    mut stdin: impl AsyncWrite + Unpin,
    mut pipes: Pipes<impl AsyncRead + Unpin, impl AsyncRead + Unpin>,
) {
    let Session { mut input, output } = session;
    let write = async move {
        while let Some(next) = input.recv().await {
            let bytes = match next {
                next if has_terminal => support::terminal::frames(&next).into(),
                RunInput::Stdin(bytes) => bytes,
                RunInput::Resize(_) => continue,
            };
            // A command may close its input.
            if stdin.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = stdin.shutdown().await;
    };
    let read = async {
        while let Some((stream, piece)) = pipes.next().await {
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
pub(crate) async fn alongside<T>(
    main: impl Future<Output = T>,
    side: impl Future<Output = ()>,
) -> T {
    let side = async {
        side.await;
        std::future::pending().await
    };
    tokio::select! {
        outcome = main => outcome,
        never = side => never,
    }
}
