//! `hearth proxy`: relays local TCP connections to a private port of a function.

use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt, TryStreamExt};
use protocol::FunctionId;
use protocol::one_off::{ConnectRequest, json_line};
use protocol::tunnel::{DATA_BYTES_MAX, Decoder, Encoding, Message, UPGRADE_PROTOCOL};
use reqwest::Upgraded;
use support::root_cause;
use support::tunnel::read_message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::api::{Api, Call, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

const EXAMPLES: &str = "\
The command listens on 127.0.0.1 until you press Ctrl-C. Every user of this machine can connect to it. It needs the same \
permission as `hearth exec`, and each connection is audited.

Examples:
  hearth proxy db 5432
  psql -h 127.0.0.1 -U postgres
  # If the port is in use on this machine.
  hearth proxy db 5432 --local-port 15432

Exit codes:
  1 rejected or failed, 64 invalid usage, 69 no response, 77 not authorised, or no longer";

/// Further clients wait in the listener's queue.
const CONNECTIONS_MAX: usize = 256;
/// The node sends a message every 10 s.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// A node rejects a revoked credential at once.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The node waits for a function that is starting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(330);

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct ProxyArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION")]
    function: FunctionId,

    /// Private port of the function
    #[arg(value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,

    /// Port to listen on, or 0 for any free one [default: PORT]
    #[arg(long, value_name = "PORT")]
    local_port: Option<u16>,
}

struct Target<'a> {
    options: &'a Options,
    args: &'a ProxyArgs,
    api: Api,
    /// Cleared once a node of version 0.2, or a proxy, has not switched protocols.
    tries_upgrade: AtomicBool,
}

/// Relays connections until the caller loses access.
///
/// # Errors
/// When the local port is in use, the first connection fails, or the node rejects the credential.
pub(crate) async fn run(
    options: &Options,
    args: &ProxyArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let local_port = args.local_port.unwrap_or(args.port);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local_port))
        .await
        .map_err(|error| {
            Failure::new(
                Exit::Failed,
                format!("cannot listen on 127.0.0.1:{local_port}: {error}"),
            )
            .hint("choose another port with --local-port PORT")
        })?;
    let target = Target {
        options,
        args,
        api: Api::config(options)?,
        tries_upgrade: AtomicBool::new(true),
    };
    // A mistake should show now, and not in the client's first connection.
    drop(target.connect(stream::empty()).await?);
    console.text(&format!(
        "relaying {} to {}:{} in space {}",
        listener.local_addr()?,
        args.function,
        args.port,
        options.space
    ))?;
    console.out.flush()?;

    let mut connections = FuturesUnordered::new();
    loop {
        let outcome = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.push(Box::pin(target.relay(accepted?.0)));
                continue;
            }
            Some(outcome) = connections.next() => outcome,
        };
        options.warnings.print(console);
        match outcome {
            Ok(()) => {}
            Err(failure) if failure.exit == Exit::Unauthorised => return Err(failure),
            Err(failure) => writeln!(
                console.err,
                "warning: a connection was closed: {}",
                failure.message
            )?,
        }
    }
}

impl Target<'_> {
    fn first_line(&self) -> Bytes {
        json_line(&ConnectRequest {
            port: self.args.port,
        })
    }

    fn call(&self, body: reqwest::Body) -> Call {
        let call = paths::connect(&self.options.space, &self.args.function).post();
        call.body("application/x-ndjson", body)
            .timeout(CONNECT_TIMEOUT)
    }

    /// Opens a connection that carries lines.
    async fn connect(
        &self,
        input: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<reqwest::Response, Failure> {
        let lines = stream::iter([Ok(self.first_line())]).chain(input);
        let call = self.call(reqwest::Body::wrap_stream(lines));
        self.api.open(call).await
    }

    /// Opens a connection that carries frames, if that is supported.
    async fn upgrade(&self) -> Result<Option<Upgraded>, Failure> {
        if !self.tries_upgrade.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let call = self.call(self.first_line().into());
        let node = self.api.upgrade(call, UPGRADE_PROTOCOL).await?;
        self.tries_upgrade.store(node.is_some(), Ordering::Relaxed);
        Ok(node)
    }

    async fn relay(&self, client: TcpStream) -> Result<(), Failure> {
        client.set_nodelay(true)?;
        let (from_client, mut to_client) = client.into_split();
        let relayed = async {
            let outcome = if let Some(node) = self.upgrade().await? {
                relay_frames(node, from_client, &mut to_client).await
            } else {
                let input = read_input(from_client, Encoding::RequestLines);
                let lines = self.connect(input).await?.bytes_stream();
                let lines = lines.map_err(io::Error::other);
                write_output(lines, Encoding::ResponseLines, &mut to_client).await
            };
            outcome.map_err(|error| Failure::new(Exit::Failed, root_cause(&error)))
        };
        let Err(failure) = relayed.await else {
            return Ok(());
        };
        // Truncated data must not look complete, so the client gets a reset instead of the end of the stream.
        let _ = to_client.as_ref().set_zero_linger();
        to_client.forget();
        // The stream does not say in a machine-readable way that access was revoked, but the next request does.
        let probed = timeout(PROBE_TIMEOUT, self.connect(stream::empty())).await;
        match probed {
            Ok(Err(denied)) if denied.exit == Exit::Unauthorised => Err(denied),
            _ => Err(failure),
        }
    }
}

async fn relay_frames(
    node: Upgraded,
    from_client: OwnedReadHalf,
    to_client: &mut OwnedWriteHalf,
) -> io::Result<()> {
    let (from_node, mut to_node) = tokio::io::split(node);
    let sending = async {
        let mut frames = pin!(read_input(from_client, Encoding::Frames));
        while let Some(frame) = frames.try_next().await? {
            // The node's output says why it has closed the connection.
            if to_node.write_all(&frame).await.is_err() || to_node.flush().await.is_err() {
                break;
            }
        }
        io::Result::Ok(())
    };
    let frames = stream::try_unfold(from_node, |mut node| async move {
        let mut piece = BytesMut::with_capacity(DATA_BYTES_MAX);
        let count = node.read_buf(&mut piece).await?;
        io::Result::Ok((count > 0).then(|| (piece.freeze(), node)))
    });
    tokio::select! {
        Err(error) = sending => Err(error),
        outcome = write_output(frames, Encoding::Frames, to_client) => outcome,
    }
}

/// Streams a client's bytes as messages, until it closes its direction.
fn read_input(
    client: OwnedReadHalf,
    encoding: Encoding,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(Some(client), move |client| async move {
        let Some(mut client) = client else {
            return io::Result::Ok(None);
        };
        let message = read_message(&mut client).await?;
        let still_open = (message != Message::Eof).then_some(client);
        Ok(Some((encoding.encode(message), still_open)))
    })
}

/// Passes the function's bytes to the client, until the node has finished the connection.
async fn write_output(
    output: impl Stream<Item = io::Result<Bytes>>,
    encoding: Encoding,
    client: &mut OwnedWriteHalf,
) -> io::Result<()> {
    let mut output = pin!(output);
    let mut decoder = Decoder::new(encoding);
    let mut is_half_closed = false;
    loop {
        match decoder.take().map_err(io::Error::other)? {
            Some(Message::Data(bytes)) => {
                // A client may leave without reading everything.
                if client.write_all(&bytes).await.is_err() {
                    return Ok(());
                }
            }
            Some(Message::Eof) => {
                is_half_closed = true;
                // This fails only if the client has left. Otherwise it may still be sending.
                let _ = client.shutdown().await;
            }
            Some(Message::Error(why)) => return Err(io::Error::other(why)),
            None => match timeout(SILENCE_MAX, output.try_next()).await {
                Ok(Ok(Some(piece))) => decoder.push(&piece),
                Ok(Ok(None)) if is_half_closed => return Ok(()),
                // The node sends no keep-alives after the function's end.
                Err(_) if is_half_closed => {}
                Ok(Ok(None)) => return Err(io::Error::other("the node closed the connection")),
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::Error::other("the node has stopped responding")),
            },
        }
    }
}

#[cfg(test)]
mod tests;
