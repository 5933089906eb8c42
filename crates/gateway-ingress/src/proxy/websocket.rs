//! Proxies a WebSocket as raw bytes. The function performs the handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use actors::invoker::close_when_retired;
use actors::view::Readiness;
use bytes::Bytes;
use catalog::Registry;
use futures_util::{StreamExt, stream};
use gateway_core::shares::SharePermit;
use gateway_core::{AnswerBody, Error};
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use http1::server::{Incoming, Tunnel};
use protocol::id::AliasName;
use protocol::invocation::{Body, BodyStream, RequestChunks, RequestStream, StreamKind};
use protocol::time::duration_ms;
use protocol::{FunctionId, Space, Version};
use tokio::time::{Instant, sleep};

use super::close_frame::end_with_close_frame;
use super::target::leads_to;
use super::{ProxyRequest, ProxyTarget, answer, takes_streams, visitor};

/// When a byte last passed in either direction.
struct Traffic {
    opened_at: Instant,
    last_ms: AtomicU64,
}

/// The version that a WebSocket is connected to, and the domain and alias that selected it.
struct Route {
    host: String,
    path: String,
    space: Space,
    function_id: FunctionId,
    version: Option<Version>,
    alias: Option<AliasName>,
}

/// Counts an open WebSocket until it is dropped.
struct OpenSocket {
    count: Arc<AtomicUsize>,
    _permit: SharePermit,
}

/// Whether a request without a body asks for a WebSocket (RFC 6455, section 4.1).
pub(crate) fn is_handshake(parts: &Parts) -> bool {
    let lists = |name: HeaderName, option: &str| {
        let values = parts.headers.get_all(name).into_iter();
        let values = values.filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .any(|listed| listed.trim().eq_ignore_ascii_case(option))
    };
    lists(UPGRADE, "websocket")
        && lists(CONNECTION, "upgrade")
        && parts.method == Method::GET
        && parts.version == http::Version::HTTP_11
}

/// Returns the 101 response, or the function's rejection.
pub(super) async fn forward(request: &ProxyRequest<'_>) -> Result<Response<AnswerBody>, Error> {
    let shared = request.shared;
    let limits = &request.shared.limits;
    let node_max = limits.websockets_per_space_max.min(limits.websockets_max);
    let share = match request.function() {
        Some(function) if takes_streams(&function) => visitor::enter(request, &function, node_max)?,
        Some(_) => return Err(Error::upgrade("websocket")),
        None => SharePermit::default(),
    };
    let permit = shared.shares.enter_websocket(request.target.space)?;
    let route = Route::new(request.target, request.parts.uri.path());
    let traffic = Arc::new(Traffic::new());
    let (tunnel, from_client) = Tunnel::new();
    let kind = StreamKind::WebSocket {
        grace_ms: duration_ms(limits.websocket_grace),
    };
    let sent = RequestStream::new(kind, pieces(from_client, Arc::clone(&traffic)));
    let mut completed = request.invoke(Bytes::new(), Some(sent)).await?;
    let from_function = match std::mem::take(&mut completed.reply.body) {
        Body::Stream(body) if completed.reply.status == 101 => body,
        body => {
            completed.reply.body = body;
            return answer::response(request, completed);
        }
    };
    let node = Arc::clone(&shared.node);
    let is_retired = move || {
        matches!(node.readiness(), Readiness::Draining | Readiness::Drained)
            || route
                .as_ref()
                .is_some_and(|route| route.has_moved(&node.registry()))
    };
    let body = close_when_idle(from_function, traffic, limits.websocket_idle_timeout);
    let body = close_when_retired(body, limits.websocket_grace, is_retired);
    let body = end_with_close_frame(body);
    let open = OpenSocket::new(Arc::clone(&shared.shares.open_websockets), permit);
    let invocation = request.id.clone();
    let body = body.on_end(move |ended| {
        drop((open, share));
        if let Err(failure) = ended {
            tracing::debug!(%invocation, error = %failure, "WebSocket broke");
        }
    });
    let mut response = Response::new(AnswerBody::Stream(body));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let mut lines = request.description(response.headers_mut(), &completed);
    lines.push(&UPGRADE, &HeaderValue::from_static("websocket"));
    answer::remove_unsafe_headers(request.target, &mut completed.reply.headers);
    answer::push_headers(&mut lines, &completed.reply.headers);
    response.extensions_mut().insert(lines);
    response.extensions_mut().insert(tunnel);
    Ok(response)
}

fn pieces(from_client: Incoming, traffic: Arc<Traffic>) -> RequestChunks {
    let pieces = stream::try_unfold((from_client, traffic), |(mut body, traffic)| async move {
        let next = body.next_piece().await;
        traffic.note();
        match next {
            Ok(piece) => Ok(piece.map(|piece| (piece, (body, traffic)))),
            Err(error) => Err(Error::body_broken(&error).into_failure()),
        }
    });
    pieces.boxed()
}

/// Ends the function's side when neither side has sent anything for `timeout`.
fn close_when_idle(body: BodyStream, traffic: Arc<Traffic>, timeout: Duration) -> BodyStream {
    traffic.note();
    let deadline = body.deadline();
    let noted = Arc::clone(&traffic);
    let idle = async move {
        while traffic.idle_for() < timeout {
            sleep(timeout.saturating_sub(traffic.idle_for())).await;
        }
    };
    let body = body.inspect(move |_| noted.note()).take_until(idle);
    BodyStream::new(None, deadline, body)
}

impl Traffic {
    fn new() -> Self {
        Self {
            opened_at: Instant::now(),
            last_ms: AtomicU64::new(0),
        }
    }

    fn note(&self) {
        let now_ms = duration_ms(self.opened_at.elapsed());
        self.last_ms.store(now_ms, Ordering::Relaxed);
    }

    fn idle_for(&self) -> Duration {
        let last = Duration::from_millis(self.last_ms.load(Ordering::Relaxed));
        self.opened_at.elapsed().saturating_sub(last)
    }
}

impl Route {
    /// `None` for a plain URL, whose WebSockets end with their instance.
    fn new(target: &ProxyTarget<'_>, path: &str) -> Option<Self> {
        let domain = target.domain()?;
        Some(Self {
            host: domain.name.host().to_owned(),
            path: path.to_owned(),
            space: target.space.clone(),
            function_id: target.function_id.clone(),
            version: target.version,
            alias: domain.alias.clone(),
        })
    }

    /// Whether the domain was deleted or retargeted, or its alias no longer routes to the version.
    fn has_moved(&self, registry: &Registry) -> bool {
        let domains = registry.domains.host(&self.host);
        let Some(domain) = domains.and_then(|domains| domains.find(&self.path)) else {
            return true;
        };
        if domain.space != self.space
            || domain.function_id != self.function_id
            || domain.alias != self.alias
            || domain.redirect_to.is_some()
        {
            return true;
        }
        self.alias.as_ref().is_some_and(|name| {
            let alias = registry.alias(&self.space, &self.function_id, name);
            alias.is_none_or(|alias| !leads_to(&alias.record, self.version))
        })
    }
}

impl OpenSocket {
    fn new(count: Arc<AtomicUsize>, permit: SharePermit) -> Self {
        metrics::gauge!("hearth_websockets").increment(1.0);
        count.fetch_add(1, Ordering::Relaxed);
        Self {
            count,
            _permit: permit,
        }
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        metrics::gauge!("hearth_websockets").decrement(1.0);
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use protocol::Deadline;

    use super::*;

    #[test]
    fn handshake_needs_get_http_11_and_both_headers() {
        let old = http::Version::HTTP_10;
        let usual = http::Version::HTTP_11;
        for (method, version, upgrade, connection, expected) in [
            ("GET", usual, "WebSocket", "keep-alive, Upgrade", true),
            ("GET", usual, "websocket", "keep-alive", false),
            ("GET", usual, "h2c", "upgrade", false),
            ("GET", old, "websocket", "upgrade", false),
            ("POST", usual, "websocket", "upgrade", false),
        ] {
            let request = Request::builder().method(method).version(version);
            let request = request
                .header(UPGRADE, upgrade)
                .header(CONNECTION, connection);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(is_handshake(&parts), expected, "{parts:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_of_the_client_delay_the_idle_timeout() {
        let begun = Instant::now();
        let timeout = Duration::from_mins(1);
        let traffic = Arc::new(Traffic::new());
        let silent = BodyStream::new(None, Deadline::at(begun.into_std()), stream::pending());
        let mut body = close_when_idle(silent, Arc::clone(&traffic), timeout);
        let sending = async {
            sleep(timeout / 2).await;
            traffic.note();
        };
        let (end, ()) = tokio::join!(body.next(), sending);
        assert!(end.is_none());
        assert_eq!(begun.elapsed().as_secs(), 90);
    }
}
