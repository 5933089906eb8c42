//! The `http` contract: an invocation is a `POST /` to the instance's address.

mod abandoned;
mod duplex;
mod stoppable;
mod stream;

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use http1::{
    AnswerOptions, Content, ExchangeOutcome, Pool, RequestTimeouts, write_field,
    write_request_length,
};
use protocol::invocation::{AnswerRule, Body, RequestStream, StreamKind};
use protocol::{Function, Invocation, Reply};
use providers::headers::{EventHeaders, call_failure, timeout_error};
use providers::output::RunningInvocations;
use providers::{AnswerLimits, Error, Invoke, StoppableCall};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

use self::abandoned::AbandonedCalls;
use self::stoppable::StoppableRequest;
use self::stream::Streaming;
use crate::InstanceExit;

/// An instance that listens at an address, with a pool of connections to it.
#[derive(Debug)]
pub struct HttpInstance {
    shared: Arc<Shared>,
}

/// State that an instance shares with streamed responses, which outlive their call.
#[derive(Debug)]
struct Shared {
    address: SocketAddr,
    /// The address as text.
    host: String,
    /// The first lines of each request that does not forward a client's call.
    request_start: String,
    events: EventHeaders,
    /// Keeps as many connections as the instance takes calls at once.
    pool: Pool,
    concurrency: u32,
    limits: AnswerLimits,
    running: Arc<RunningInvocations>,
    abandoned: Arc<AbandonedCalls>,
    /// The running invocations that wait for a connection.
    connecting: TaskTracker,
    /// The tasks that send stop signals.
    signals: TaskTracker,
    /// Counts the connections that were opened.
    opened: AtomicU64,
    end: Arc<InstanceExit>,
    /// Set when a connection broke and nothing listened afterwards.
    is_down: AtomicBool,
}

/// How long connecting may take. The path is local, so a longer silence means that nothing listens, or that the server's
/// listen queue is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for an exit report after a connection breaks. `END_TIMEOUT` applies if the instance is no longer
/// listening.
const END_DELAY: Duration = Duration::from_millis(250);
const END_TIMEOUT: Duration = Duration::from_secs(3);

impl HttpInstance {
    /// Wraps a listening instance; `first` is the connection that found it ready, if it is still open.
    pub fn new(
        address: SocketAddr,
        first: Option<TcpStream>,
        function: &Function,
        limits: AnswerLimits,
        running: Arc<RunningInvocations>,
        end: Arc<InstanceExit>,
    ) -> Self {
        // A server with one thread, such as gunicorn's default, waits for a request on this connection and serves nobody else.
        let has_other_clients = !function.health_command.is_empty() || function.has_private_name();
        let first = first.filter(|_| !has_other_clients);
        let concurrency = function.limits().concurrency;
        let connections_max = usize::try_from(concurrency).unwrap_or(usize::MAX);
        let shared = Shared {
            address,
            host: address.to_string(),
            request_start: format!("POST / HTTP/1.1\r\nhost: {address}\r\n"),
            events: EventHeaders::new(function),
            pool: Pool::new(connections_max, None, first),
            concurrency,
            limits,
            running,
            abandoned: AbandonedCalls::new(concurrency),
            connecting: TaskTracker::new(),
            signals: TaskTracker::new(),
            opened: AtomicU64::new(0),
            end,
            is_down: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
        }
    }
}

impl Shared {
    fn write_head(
        &self,
        request: &mut Vec<u8>,
        invocation: &Invocation,
        bounds: RequestTimeouts,
        stop_token: Option<&str>,
    ) {
        match invocation.call.as_deref() {
            None => request.extend_from_slice(self.request_start.as_bytes()),
            Some(call) => {
                let host = call.headers.get("host");
                for piece in [&call.method, " ", &call.target, " HTTP/1.1\r\nhost: "] {
                    request.extend_from_slice(piece.as_bytes());
                }
                request.extend_from_slice(host.unwrap_or(self.host.as_bytes()));
                request.extend_from_slice(b"\r\n");
            }
        }
        self.events.write(invocation, request);
        if let Some(token) = stop_token {
            write_field(request, "x-hearth-stop-token", token.as_bytes());
        }
        // A client's HTTP request has no fixed limit, because its upload and download can extend the time.
        let call = invocation.call.as_deref();
        if call.is_none_or(|call| !call.is_visit && call.answer != AnswerRule::Whole) {
            let remaining = bounds.until.saturating_duration_since(Instant::now());
            write!(
                request,
                "x-hearth-timeout-ms: {}\r\n",
                remaining.as_millis()
            )
            .expect("writing to a Vec succeeds");
        }
        let method = call.map_or("POST", |call| &call.method);
        match invocation.request_stream().map(|stream| stream.kind) {
            None => write_request_length(request, method, invocation.payload.len() as u64),
            Some(StreamKind::Length(length)) => write_request_length(request, method, length),
            Some(StreamKind::Chunked) => {
                request.extend_from_slice(b"transfer-encoding: chunked\r\n");
            }
            Some(StreamKind::WebSocket { .. }) => {
                request.extend_from_slice(b"connection: Upgrade\r\nupgrade: websocket\r\n");
            }
        }
        request.extend_from_slice(b"\r\n");
    }

    /// Connects to the instance. The kernel ignores attempts while the listen queue is full, and some servers queue only
    /// 5 connections. So this keeps trying while the instance accepts or serves other calls.
    async fn connect(&self) -> std::io::Result<TcpStream> {
        loop {
            let opened = self.opened.load(Ordering::Relaxed);
            let connecting = TcpStream::connect(self.address);
            if let Ok(connected) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                return connected.inspect(|_| {
                    self.opened.fetch_add(1, Ordering::Relaxed);
                });
            }
            let is_busy = self.opened.load(Ordering::Relaxed) != opened
                || self.running.count() > self.connecting.len();
            if !is_busy || self.end.why().is_some() {
                let why = format!("no response within {CONNECT_TIMEOUT:?}");
                return Err(std::io::Error::other(why));
            }
        }
    }

    fn unreachable(&self, error: &dyn std::fmt::Display) -> Error {
        Error::Unreachable {
            why: format!("connecting to {}: {error}", self.address),
            retry_after_ms: None,
        }
    }

    /// Classifies a request that got no answer.
    async fn failure(&self, error: http1::Error, bounds: RequestTimeouts) -> Error {
        match error {
            http1::Error::TimedOut => timeout_error(bounds.limit()),
            // An unreachable instance would be replaced, although it is not at fault.
            http1::Error::NotSent(error) if http1::is_out_of_sockets(&error) => Error::Throttled {
                why: format!("the node cannot open another connection: {error}"),
                retry_after_ms: None,
            },
            http1::Error::NotSent(error) => self.unreachable(&error),
            http1::Error::TooLarge => too_large(self.limits.stream),
            http1::Error::Malformed(why) => Error::Malformed {
                why: format!("invalid HTTP response: {why}"),
            },
            http1::Error::Broken(why) => {
                let reason = format!("the connection broke: {why}");
                let is_up = !self.end.wait_within(END_DELAY).await && self.is_listening().await;
                if !is_up {
                    self.is_down.store(true, Ordering::Relaxed);
                    self.end.wait_within(END_TIMEOUT).await;
                }
                self.end.classify_failure(self.concurrency, &reason, is_up)
            }
        }
    }

    async fn is_listening(&self) -> bool {
        let connecting = TcpStream::connect(self.address);
        matches!(tokio::time::timeout(END_DELAY, connecting).await, Ok(Ok(_)))
    }
}

#[boxed_async]
impl Invoke for HttpInstance {
    fn is_listening(&self) -> bool {
        !self.shared.is_down.load(Ordering::Relaxed) && self.shared.end.why().is_none()
    }

    fn private_address(&self) -> Option<SocketAddr> {
        Invoke::is_listening(self).then_some(self.shared.address)
    }

    fn close_idle_connections(&self) {
        self.shared.pool.clear();
    }

    fn abandoned_calls(&self) -> u32 {
        self.shared.abandoned.count()
    }

    fn close_abandoned_calls(&self) {
        self.shared.abandoned.close();
    }

    fn on_slot_freed(&self, notify: Box<dyn Fn() + Send + Sync>) {
        self.shared.abandoned.on_slot_freed(notify);
    }

    fn stoppable_call(&self) -> Option<Box<dyn StoppableCall>> {
        Some(Box::new(StoppableRequest::new(Arc::clone(&self.shared))))
    }

    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        call(&self.shared, function, invocation, None).await
    }
}

/// Sends an invocation and reads its response. With `stoppable`, the request offers the stop signal, and the wait for its
/// response outlasts the timeout.
async fn call(
    shared: &Arc<Shared>,
    function: &Function,
    invocation: &Invocation,
    stoppable: Option<&StoppableRequest>,
) -> Result<Reply, Error> {
    if let Some(stream) = invocation.request_stream() {
        return Box::pin(duplex::invoke(shared, function, invocation, stream)).await;
    }
    let bounds = RequestTimeouts::new(function.limits().timeout, invocation.deadline);
    let mut run = shared
        .running
        .enter_call(&invocation.id, &invocation.trace, bounds.until);
    let call = invocation.call.as_deref();
    let rule = call.map_or(AnswerRule::Success, |call| call.answer);
    let is_whole = rule == AnswerRule::Whole;
    let may_stream = is_whole && call.is_some_and(|call| call.may_stream);
    let options = AnswerOptions {
        body_bytes_max: shared.limits.whole,
        stream_bytes_max: may_stream.then_some(shared.limits.stream_of(invocation)),
        has_headers: is_whole,
        is_of_head: call.is_some_and(|call| call.method == "HEAD"),
    };
    let token = stoppable.map(StoppableRequest::token);
    let head = |request: &mut Vec<u8>| shared.write_head(request, invocation, bounds, token);
    let connect = || shared.connecting.track_future(shared.connect());
    let on_abandoned = |mut socket: TcpStream| {
        let response = async move { drop(socket.read_u8().await) };
        shared.abandoned.add(response, bounds.until);
    };
    let mut content = Content::of(invocation);
    let mut exchange_bounds = bounds;
    if let Some(stoppable) = stoppable {
        content.stoppable = Some(stoppable.begin(run.number()));
        exchange_bounds.until += RequestStream::DURATION_MAX;
    }
    let exchange = (shared.pool).request_or_hand_over(
        connect,
        head,
        content,
        options,
        exchange_bounds,
        on_abandoned,
    );
    let ExchangeOutcome {
        answer,
        connection,
        is_reusable,
    } = match exchange.await {
        Ok(exchanged) => exchanged,
        Err(http1::Error::TooLarge) => return Err(too_large(options.bytes_max())),
        Err(error) => {
            let failure = Box::pin(timeout_at(bounds.until, shared.failure(error, bounds))).await;
            return Err(failure.unwrap_or_else(|_| timeout_error(bounds.limit())));
        }
    };
    if !rule.accepts(answer.status) {
        run.mark_answered();
        if is_reusable {
            shared.pool.put(connection);
        }
        let retry_hints = answer.retry_hints.as_deref();
        return Err(call_failure(
            invocation,
            answer.status,
            retry_hints,
            &answer.body,
        ));
    }
    let body = match answer.rest {
        None => {
            run.mark_answered();
            if is_reusable {
                shared.pool.put(connection);
            }
            Body::Whole(answer.body)
        }
        Some(rest) => {
            let mut run = run.into_owned(&shared.running);
            let mut until = bounds.until;
            if let Some(time) = unlimited_stream_time(function, invocation) {
                until = bounds.began + time;
                run.extend_deadline(until);
            }
            let streaming = Streaming {
                shared: Arc::clone(shared),
                connection,
                rest,
                is_reusable,
                kept_for: answer.kept_for,
                bounds,
                until,
                run,
            };
            Body::Stream(streaming.into_body())
        }
    };
    Ok(Reply {
        status: answer.status,
        content_type: answer.content_type,
        headers: answer.headers,
        body,
        ended: None,
    })
}

/// Returns the extended time limit of a streamed response, if any. The default timeout must not interrupt a client's
/// download.
fn unlimited_stream_time(function: &Function, invocation: &Invocation) -> Option<Duration> {
    let call = invocation.call.as_deref().filter(|call| call.is_visit)?;
    (call.is_body_untimed || !function.has_own_timeout()).then_some(RequestStream::DURATION_MAX)
}

fn too_large(bytes_max: usize) -> Error {
    Error::AnswerTooLarge {
        bytes_max: bytes_max as u64,
    }
}

#[cfg(test)]
mod tests;
