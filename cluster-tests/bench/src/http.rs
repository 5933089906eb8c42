//! One keep-alive HTTP/1.1 connection over TCP, TLS or a Unix socket, polled by its user.

use std::future::{Future, poll_fn};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::{Pin, pin};
use std::task::{Context as TaskContext, Poll};

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use http::response::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream, UnixStream};

use super::stream::{Stream, Tls};

/// The largest response that is read; far more than any in a benchmark.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// One connection. Nothing polls it while it is idle.
pub(super) struct Client<S: AsyncRead + AsyncWrite> {
    sender: http1::SendRequest<Full<Bytes>>,
    connection: http1::Connection<TokioIo<S>, Full<Bytes>>,
    is_closed: bool,
}

impl Client<Stream> {
    pub(super) async fn connect(address: SocketAddr, tls: Option<&Tls>) -> anyhow::Result<Self> {
        Self::open(Stream::connect(address, tls).await?).await
    }
}

impl Client<TcpStream> {
    /// Connects from the local address `source`, without TLS.
    pub(super) async fn connect_from(
        source: Ipv4Addr,
        address: SocketAddr,
    ) -> anyhow::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        let stream = socket.connect(address).await?;
        stream.set_nodelay(true)?;
        Self::open(stream).await
    }
}

impl Client<UnixStream> {
    pub(super) async fn unix(path: &Path) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(path)
            .await
            .with_context(|| format!("connect to {}", path.display()))?;
        Self::open(stream).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Client<S> {
    async fn open(stream: S) -> anyhow::Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self {
            sender,
            connection,
            is_closed: false,
        })
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn call(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> anyhow::Result<(Parts, Bytes)> {
        self.exchange(request, read_body).await
    }

    /// Sends a request, and polls the connection while `read` handles the response.
    pub(super) async fn exchange<T, F: Future<Output = anyhow::Result<T>>>(
        &mut self,
        request: Request<Full<Bytes>>,
        read: impl FnOnce(Response<Incoming>) -> F,
    ) -> anyhow::Result<T> {
        let Self {
            sender,
            connection,
            is_closed,
        } = self;
        let exchange = async { read(sender.send_request(request).await?).await };
        let mut exchange = pin!(exchange);
        poll_fn(|context| {
            // In this order: read received data, let the exchange process it, write what it has queued.
            drive(connection, is_closed, context);
            let polled = exchange.as_mut().poll(context);
            if polled.is_pending() {
                drive(connection, is_closed, context);
                // The connection may just have delivered the response or an error.
                return exchange.as_mut().poll(context);
            }
            polled
        })
        .await
    }

    /// Sends a request with a JSON body and reads a JSON response.
    pub(super) async fn json(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(StatusCode, Value)> {
        let bytes = body.map(Value::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(&method)
            .uri(path)
            .header("host", "bench")
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(bytes)))?;
        let (head, body) = self
            .call(request)
            .await
            .with_context(|| format!("{method} {path}"))?;
        // Docker's response to some requests has no body.
        let value = serde_json::from_slice(&body).unwrap_or(Value::Null);
        Ok((head.status, value))
    }
}

/// Reads a response without copying its body, and returns the body's length.
pub(super) async fn discard_body(response: Response<Incoming>) -> anyhow::Result<usize> {
    let mut body = response.into_body();
    let mut len = 0;
    while let Some(frame) = body.frame().await {
        len += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok(len)
}

pub(super) async fn read_body(response: Response<Incoming>) -> anyhow::Result<(Parts, Bytes)> {
    let (head, mut body) = response.into_parts();
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        if whole.len() + data.len() > ANSWER_BYTES_MAX {
            bail!("the response has more than {ANSWER_BYTES_MAX} bytes");
        }
        whole.extend_from_slice(&data);
    }
    Ok((head, whole.freeze()))
}

/// Polls the connection, unless it has ended: then polling would panic. The exchange gets its end as an error.
fn drive<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connection: &mut http1::Connection<TokioIo<S>, Full<Bytes>>,
    is_closed: &mut bool,
    context: &mut TaskContext<'_>,
) {
    if !*is_closed && let Poll::Ready(_) = Pin::new(connection).poll(context) {
        *is_closed = true;
    }
}

impl<S: AsyncRead + AsyncWrite> std::fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("is_closed", &self.is_closed)
            .finish_non_exhaustive()
    }
}
