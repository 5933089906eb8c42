//! Relays a TCP connection to a worker or a server. Each relay between nodes uses its own TLS connection: one request, one
//! response, then raw bytes.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::{BoxFuture, Either, select};
use http1::WhenWoken;
use protocol::tunnel::DATA_BYTES_MAX;
use protocol::{FunctionId, Space, Version};
use rustix::net::sockopt::set_socket_linger;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy_bidirectional_with_sizes,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client, server};
use tokio_util::sync::CancellationToken;

use super::{PeerHandler, keepalive, tls};

/// How long each side waits for the other's message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The buffer of each direction: one TLS record.
const BUFFER_BYTES: usize = 16 * 1024;

/// Asks a node for a connection to one of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The space of the caller and of the function.
    pub space: Space,
    /// The function with the private name.
    pub function_id: FunctionId,
    /// Eligible versions in order of preference. `None` is the current record.
    pub versions: Vec<Option<Version>>,
    /// The port that the caller connected to.
    pub port: u16,
    /// Whether the node should start or thaw an instance if none is running.
    #[serde(default)]
    pub may_wake: bool,
}

/// Why a node could not connect to an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayRejection {
    /// No instance on the node accepts connections.
    NotReady,
    /// The space has reached this connection limit on the node.
    Full(usize),
    /// The node did not respond, or cannot run the server.
    Unreachable(String),
    /// The server did not start. Only a request that may wake it gets this response.
    StartFailed(String),
}

/// A connection to an instance on this node.
pub struct WorkerConnection {
    /// The connection.
    pub stream: TcpStream,
    /// Holds what the connection occupies, and completes when the connection must close.
    pub lease: BoxFuture<'static, ()>,
}

/// The side of a relayed connection that leads to the worker.
#[derive(Debug)]
pub enum Upstream {
    /// An instance on this node.
    Local(WorkerConnection),
    /// A peer, and the token that is cancelled when it is lost.
    Peer(Box<client::TlsStream<TcpStream>>, CancellationToken),
}

impl RelayRejection {
    pub(super) fn unreachable(why: impl ToString) -> Self {
        Self::Unreachable(why.to_string())
    }
}

impl Upstream {
    /// Copies bytes in both directions until both reach EOF.
    ///
    /// # Errors
    /// Fails if either connection breaks.
    pub async fn relay(self, client: &mut TcpStream) -> io::Result<()> {
        match self {
            Self::Local(WorkerConnection { mut stream, lease }) => {
                begin(&stream)?;
                copy(client, &mut stream, lease).await?;
                finish(&stream)
            }
            Self::Peer(mut peer, gone) => copy(client, &mut *peer, pin!(gone.cancelled())).await,
        }
    }

    /// Like [`Upstream::relay`], for a client that is not a container's socket.
    ///
    /// # Errors
    /// Fails if either connection breaks.
    pub async fn relay_stream(self, client: &mut DuplexStream) -> io::Result<()> {
        match self {
            Self::Local(WorkerConnection { mut stream, lease }) => {
                begin(&stream)?;
                copy_until(&mut stream, client, DATA_BYTES_MAX, lease).await?;
                finish(&stream)
            }
            Self::Peer(mut peer, gone) => {
                copy_until(client, &mut *peer, DATA_BYTES_MAX, pin!(gone.cancelled())).await
            }
        }
    }
}

impl fmt::Debug for WorkerConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerConnection")
            .field("stream", &self.stream)
            .finish_non_exhaustive()
    }
}

/// Connects to a peer, and has it connect to the worker.
pub(super) async fn open(
    address: SocketAddr,
    config: &ClientConfig,
    connect_timeout: Duration,
    request: &Request,
    gone: CancellationToken,
) -> Result<Upstream, RelayRejection> {
    let mut config = config.clone();
    config.alpn_protocols = vec![tls::RELAY_PROTOCOL.into()];
    let connect = Box::pin(async {
        let stream = TcpStream::connect(address).await?;
        keepalive::configure(&stream)?;
        let connector = TlsConnector::from(Arc::new(config));
        connector
            .connect(tls::server_name(), stream)
            .await
            .map(Box::new)
    });
    let exchange = async {
        let mut stream = timeout(connect_timeout, connect).await??;
        if stream.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other(
                "its version of Hearth does not support private names",
            ));
        }
        send(&mut stream, request).await?;
        let answer: Result<(), RelayRejection> = receive(&mut stream).await?;
        Ok(answer.map(|()| Upstream::Peer(stream, gone)))
    };
    exchange.await.map_err(RelayRejection::unreachable)?
}

/// Serves the connection of a member.
pub(super) async fn serve(
    mut peer: server::TlsStream<TcpStream>,
    handler: &dyn PeerHandler,
) -> io::Result<()> {
    let request = receive(&mut peer).await?;
    let connected = handler.connect_worker(&request).await;
    let answer = connected.as_ref().map(|_| ());
    send(&mut peer, &answer).await?;
    match connected {
        Ok(mut worker) => copy(&mut worker.stream, &mut peer, worker.lease).await,
        Err(_) => Ok(()),
    }
}

/// Copies bytes until both directions reach EOF. Fails if `abort` completes first.
async fn copy(
    container: &mut TcpStream,
    other: &mut (impl AsyncRead + AsyncWrite + Unpin),
    abort: impl Future<Output = ()> + Unpin,
) -> io::Result<()> {
    begin(container)?;
    copy_until(container, other, BUFFER_BYTES, abort).await?;
    finish(container)
}

async fn copy_until(
    first: &mut (impl AsyncRead + AsyncWrite + Unpin),
    second: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer_bytes: usize,
    abort: impl Future<Output = ()> + Unpin,
) -> io::Result<()> {
    let copying = copy_bidirectional_with_sizes(first, second, buffer_bytes, buffer_bytes);
    match select(pin!(copying), WhenWoken::new(abort)).await {
        Either::Left((copied, _)) => copied.map(drop),
        Either::Right(_) => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

/// Until [`finish`], closing the socket resets it, also when the node is killed. Truncated data must not look complete.
fn begin(container: &TcpStream) -> io::Result<()> {
    keepalive::configure(container)?;
    Ok(set_socket_linger(container, Some(Duration::ZERO))?)
}

fn finish(container: &TcpStream) -> io::Result<()> {
    Ok(set_socket_linger(container, None)?)
}

/// Writes a JSON message with a two-byte length prefix.
async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    let write = async {
        stream
            .write_all(&[&length.to_be_bytes()[..], &json].concat())
            .await?;
        stream.flush().await
    };
    timeout(MESSAGE_TIMEOUT, write).await?
}

async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let read = async {
        let mut json = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    };
    timeout(MESSAGE_TIMEOUT, read).await?
}
