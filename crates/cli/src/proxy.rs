//! `hearth proxy`: relays local TCP connections to a private port of a function.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};
use protocol::FunctionId;
use protocol::one_off::{ConnectRequest, JsonLines, RunInput, RunOutput, json_line};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::api::{Api, paths};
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

/// The most bytes in one line. Their base64 must fit into the node's limit for a line.
const PIECE_BYTES: usize = 64 * 1024;
/// Further clients wait in the listener's queue.
const CONNECTIONS_MAX: usize = 256;
/// The node sends a line every 10 s.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// After this much silence, an empty line keeps proxies from closing the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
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
    async fn connect(
        &self,
        input: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<reqwest::Response, Failure> {
        let first = json_line(&ConnectRequest {
            port: self.args.port,
        });
        let body = reqwest::Body::wrap_stream(stream::iter([Ok(first)]).chain(input));
        let call = paths::connect(&self.options.space, &self.args.function).post();
        self.api
            .open(
                call.body("application/x-ndjson", body)
                    .timeout(CONNECT_TIMEOUT),
            )
            .await
    }

    async fn relay(&self, client: TcpStream) -> Result<(), Failure> {
        client.set_nodelay(true)?;
        let (from_client, mut to_client) = client.into_split();
        let relayed = async {
            let response = self.connect(input_lines(from_client)).await?;
            self.write_output(response, &mut to_client).await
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

    async fn write_output(
        &self,
        mut response: reqwest::Response,
        client: &mut OwnedWriteHalf,
    ) -> Result<(), Failure> {
        let broken = |why: String| Failure::new(Exit::Failed, why);
        let mut lines = JsonLines::default();
        loop {
            match lines.take().map_err(broken)? {
                Some(RunOutput::Stdout(bytes) | RunOutput::Stderr(bytes)) => {
                    // A client may leave without reading everything.
                    if client.write_all(&bytes).await.is_err() {
                        return Ok(());
                    }
                }
                Some(RunOutput::Exit(_)) => return Ok(()),
                Some(RunOutput::Error(why)) => return Err(broken(why)),
                None => {
                    let piece = self.api.next_chunk(&mut response, SILENCE_MAX).await?;
                    lines.push(
                        &piece
                            .ok_or_else(|| broken("the node closed the connection".to_owned()))?,
                    );
                }
            }
        }
    }
}

/// Streams a client's bytes as lines, until it closes its direction.
fn input_lines(client: OwnedReadHalf) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(client, |mut client| async move {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        let line = match timeout(KEEP_ALIVE_INTERVAL, client.read_buf(&mut piece)).await {
            Ok(Ok(0)) => return Ok(None),
            Ok(Ok(_)) => json_line(&RunInput::Stdin(piece.freeze())),
            Ok(Err(error)) => return Err(error),
            Err(_) => Bytes::from_static(b"\n"),
        };
        Ok(Some((line, client)))
    })
}
