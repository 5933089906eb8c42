//! Serves one connection: the TLS handshake, then HTTP/1.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use gateway_core::{Error, ReadDeadline};
use http::{HeaderValue, header};
use http1::WhenWoken;
use http1::server::{Activity, Incoming, Options};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::http2;
use super::progress::{StreamingState, WriteTimeoutStream};
use crate::addresses::AddressPermit;
use crate::open_files::{EndlessResponses, Idle};
use crate::sender::Sender;
use crate::surface::Surface;
use crate::tls::{Acceptor, HTTP_2, HandshakeOutcome};

/// How long an idle connection stays open after its listener closes, so that a request in transit is still served.
pub(super) const CLOSE_DELAY: Duration = Duration::from_millis(100);

/// How long a TLS handshake may continue after its listener closes.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(1);

/// An accepted connection: its sender, whether its requests are served, and its permits.
pub(super) struct AcceptedConnection {
    pub(super) sender: Sender,
    pub(super) policy: RequestPolicy,
    pub(super) _permits: Permits,
}

/// A connection's permits, released when it ends.
pub(super) struct Permits {
    pub(super) _connection: OwnedSemaphorePermit,
    pub(super) _address: AddressPermit,
    pub(super) _refusal: Option<OwnedSemaphorePermit>,
}

/// Whether a connection's requests are served, or rejected with an error.
#[derive(Debug, Clone, Copy)]
pub(super) enum RequestPolicy {
    Served,
    Refused(fn() -> Error),
}

/// Serves a connection of plain HTTP.
pub(super) async fn serve_plain(
    stream: TcpStream,
    client: AcceptedConnection,
    surface: Arc<Surface>,
    cut: CancellationToken,
) {
    // Responses are written whole, so Nagle's algorithm would only delay them. This fails only on a closed socket.
    let _ = stream.set_nodelay(true);
    let streaming = StreamingState::default();
    let write_timeout = surface.shared.limits.write_timeout;
    let stream = WriteTimeoutStream::new(stream, write_timeout, streaming.clone());
    serve(stream, streaming, client, surface, cut).await;
}

/// Serves a connection that must begin with TLS. A client that sends plain HTTP gets an error that says so.
pub(super) async fn serve_secure(
    stream: TcpStream,
    mut client: AcceptedConnection,
    tls: Acceptor,
    surface: Arc<Surface>,
    cut: CancellationToken,
    tasks: TaskTracker,
) {
    let _ = stream.set_nodelay(true);
    let streaming = StreamingState::default();
    let write_timeout = surface.shared.limits.write_timeout;
    let wrap = |stream| WriteTimeoutStream::new(stream, write_timeout, streaming.clone());
    let closed = async {
        surface.closing.cancelled().await;
        time::sleep(HANDSHAKE_GRACE).await;
    };
    let handshake = tokio::select! {
        handshake = tls.accept(wrap, stream) => handshake,
        () = closed => return,
    };
    match handshake {
        Ok(HandshakeOutcome::Secure(stream)) => {
            client.sender = client.sender.over_tls();
            if stream.get_ref().1.alpn_protocol() == Some(HTTP_2) {
                Box::pin(http2::serve(stream, client, surface, cut, tasks)).await;
            } else {
                Box::pin(serve(stream, streaming, client, surface, cut)).await;
            }
        }
        Ok(HandshakeOutcome::Plain(stream)) => {
            client.policy = RequestPolicy::Refused(Error::plain_http);
            Box::pin(serve(stream, streaming, client, surface, cut)).await;
        }
        Err(error) => {
            surface.meters.handshakes_failed.increment(1);
            let listener = surface.listener.key();
            let from = client.sender.address();
            tracing::debug!(listener, %from, %error, "TLS handshake failed");
        }
    }
}

/// Serves one connection until it ends. When the client disconnects, its current request is dropped, and with it the invocation.
async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    streaming: StreamingState,
    client: AcceptedConnection,
    surface: Arc<Surface>,
    cut: CancellationToken,
) {
    surface.meters.connections.increment(1.0);
    let limits = &surface.shared.limits;
    let activity = Arc::new(Activity::default());
    // Cancelled with the listener, or alone when the process runs short of files.
    let close = surface.closing.child_token();
    // Declared before the connection, so that it is dropped after it.
    let origin = (surface.listener, client.sender.address());
    let entry = surface
        .open_files
        .enter(origin, activity.clone(), close.clone());
    let endless = EndlessResponses::of(&entry);
    let options = Options {
        head_bytes_max: usize::try_from(limits.head_max.as_u64()).unwrap_or(usize::MAX),
        allows_half_close: true,
        sends_date: true,
    };
    let handler = |request: http::Request<Incoming>| {
        let surface = &*surface;
        let client = &client;
        let streaming = &streaming;
        let endless = &endless;
        async move {
            let version = request.version();
            let mut response = match client.policy {
                RequestPolicy::Served => surface.answer(request, &client.sender).await,
                RequestPolicy::Refused(error) => Box::pin(surface.refuse(request, error())).await,
            };
            if response.body().is_streamed() {
                response = response.map(|body| streaming.watch(body, version));
                if let Some(ReadDeadline(deadline)) = response.extensions_mut().remove() {
                    streaming.set_read_deadline(deadline);
                    // The deadline must not apply to later responses.
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
            }
            endless.watch(response)
        }
    };
    let closed = pin!(async {
        close.cancelled().await;
        if surface.closing.is_cancelled() {
            time::sleep(CLOSE_DELAY).await;
        }
        if activity.close_after_request() {
            cut.cancelled().await;
        }
    });
    let late = pin!(activity.head_timeout(limits.head_timeout, limits.idle_timeout));
    let served = {
        let serving = pin!(http1::server::serve(
            &mut stream,
            options,
            &activity,
            handler
        ));
        match select(serving, WhenWoken::new(select(closed, late))).await {
            Either::Left((served, _)) => Some(served),
            Either::Right(_) => None,
        }
    };
    match (served, streaming.read_deadline()) {
        (Some(Err(error)), _) => {
            tracing::debug!(listener = surface.listener.key(), %error, "client connection failed");
        }
        (Some(Ok(())), Some(deadline)) => {
            let closed = time::timeout_at(deadline, http1::server::wait_for_close(&mut stream));
            Box::pin(cut.run_until_cancelled(closed)).await;
        }
        _ => {}
    }
    surface.meters.connections.decrement(1.0);
}

impl Idle for Activity {
    fn idle_since(&self) -> Option<(Instant, bool)> {
        Self::idle_since(self)
    }
}
