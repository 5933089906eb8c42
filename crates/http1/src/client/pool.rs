//! A pool of keep-alive connections to one address.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use nix::errno::Errno;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

use super::large_payloads::{LARGE_BYTES_MIN, LargePayloads};
use super::{Connection, Error};
use crate::{Answer, AnswerOptions, join_batch};

/// Boxed, since a connection is moved several times for each request.
type Connections = Vec<Box<Connection>>;

/// Non-idempotent requests skip instance connections that were idle this long, to avoid racing with the server's close.
/// The shortest common idle timeout is gunicorn's 2 s.
const UNUSED_MAX: Duration = Duration::from_secs(1);

/// Above this many new connections per second, connections close with a reset. An orderly close holds one of about
/// 28,000 ephemeral ports in `TIME_WAIT` for a minute.
const ORDERLY_CLOSES_MAX: u32 = 200;

/// A pool of idle connections.
#[derive(Debug)]
pub struct Pool {
    /// The most recently used one is last.
    idle: Mutex<Connections>,
    len_max: usize,
    /// The idle timeout, or `None` for connections to this node's own instances.
    idle_timeout: Option<Duration>,
    /// When the current second began, and how many connections were opened in it.
    opened: Mutex<(Instant, u32)>,
    large_payloads: LargePayloads,
}

/// What a request sends after its head.
#[derive(Debug, Clone, Copy)]
pub struct Content<'a> {
    pub payload: &'a Bytes,
    /// Whether the request's method is safe to repeat (RFC 9110, section 9.2.2).
    pub is_idempotent: bool,
    /// Set as soon as the server declares that it understands the stop signal for this request.
    pub stoppable: Option<&'a SetOnce<()>>,
}

impl<'a> Content<'a> {
    /// The content of an invocation.
    pub fn of(invocation: &'a protocol::Invocation) -> Self {
        let call = invocation.call.as_deref();
        Self {
            payload: &invocation.payload,
            is_idempotent: call.is_some_and(protocol::invocation::Call::is_idempotent),
            stoppable: None,
        }
    }
}

/// How long a request may take.
#[derive(Debug, Clone, Copy)]
pub struct RequestTimeouts {
    /// When the request started.
    pub began: Instant,
    /// The request's deadline.
    pub until: Instant,
}

impl RequestTimeouts {
    /// From now until the timeout or the deadline, whichever comes first.
    pub fn new(timeout: Duration, deadline: protocol::Deadline) -> Self {
        let began = Instant::now();
        let until = (began + timeout).min(Instant::from_std(deadline.instant()));
        Self { began, until }
    }

    /// The total time allowed.
    pub fn limit(&self) -> Duration {
        self.until - self.began
    }
}

/// The result of a request.
#[derive(Debug)]
pub struct ExchangeOutcome {
    pub answer: Answer,
    /// The connection that carried the response.
    pub connection: Box<Connection>,
    /// Whether the connection can be reused after the rest of the response is read.
    pub is_reusable: bool,
}

/// The connection of a running request. If the request is dropped while the server works on it, the socket is handed over.
struct InUse<'a, F: Fn(TcpStream)> {
    connection: Option<Box<Connection>>,
    on_abandoned: &'a F,
}

impl<F: Fn(TcpStream)> Drop for InUse<'_, F> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take()
            && connection.awaits_response()
        {
            (self.on_abandoned)(connection.into_stream());
        }
    }
}

impl Pool {
    /// Creates a pool of up to `len_max` connections; `open` is one that is open already.
    pub fn new(len_max: usize, idle_timeout: Option<Duration>, open: Option<TcpStream>) -> Self {
        Self {
            idle: Mutex::new(
                open.into_iter()
                    .map(Connection::new)
                    .map(Box::new)
                    .collect(),
            ),
            len_max,
            idle_timeout,
            opened: Mutex::new((Instant::now(), 0)),
            large_payloads: LargePayloads::default(),
        }
    }

    /// Sends one request, whose head is written by `head`, on an idle connection or a new one. An idempotent request that
    /// breaks on an idle connection before any response is repeated once, on a new one.
    ///
    /// # Cancel safety
    /// Dropping it closes the connection.
    pub fn request<C: Future<Output = io::Result<TcpStream>>>(
        &self,
        connect: impl Fn() -> C,
        head: impl Fn(&mut Vec<u8>),
        content: Content<'_>,
        options: AnswerOptions,
        bounds: RequestTimeouts,
    ) -> impl Future<Output = Result<ExchangeOutcome, Error>> {
        self.request_or_hand_over(connect, head, content, options, bounds, drop::<TcpStream>)
    }

    /// Like [`Pool::request`].
    ///
    /// # Cancel safety
    /// If it is dropped after the request was sent and before the response has begun, `on_abandoned` gets the socket.
    pub async fn request_or_hand_over<C: Future<Output = io::Result<TcpStream>>>(
        &self,
        connect: impl Fn() -> C,
        head: impl Fn(&mut Vec<u8>),
        content: Content<'_>,
        options: AnswerOptions,
        bounds: RequestTimeouts,
        on_abandoned: impl Fn(TcpStream),
    ) -> Result<ExchangeOutcome, Error> {
        join_batch().await;
        // The error of the first try, once the request is repeated.
        let mut broken = None;
        loop {
            let idle = if broken.is_none() { self.take() } else { None };
            let (mut connection, is_reused) = match idle {
                Some(connection) if self.is_usable(&connection, content.is_idempotent, bounds) => {
                    (connection, true)
                }
                Some(_) => continue,
                None => match Box::pin(timeout_at(bounds.until, connect())).await {
                    Ok(Ok(stream)) => (self.open(stream), false),
                    Ok(Err(error)) => return Err(broken.unwrap_or(Error::NotSent(error))),
                    Err(_) => return Err(Error::TimedOut),
                },
            };
            let follows_large = connection.payload_len >= LARGE_BYTES_MIN;
            connection.note_request(bounds.began);
            let mut timer = std::mem::take(&mut connection.timer);
            let mut in_use = InUse {
                connection: None,
                on_abandoned: &on_abandoned,
            };
            let outcome = {
                let connection = in_use.connection.insert(connection);
                let exchange = pin!(connection.exchange(&head, &content, options));
                timer.limit(bounds.until, exchange).await
            };
            let mut connection = in_use.connection.take().expect("it was inserted above");
            connection.timer = timer;
            if follows_large && matches!(outcome, Some(Err(Error::NotSent(_) | Error::Broken(_)))) {
                self.large_payloads.note_close();
            }
            match outcome {
                None => return Err(Error::TimedOut),
                // Closed between the check and the write: nothing ran.
                Some(Err(Error::NotSent(_))) if is_reused => {}
                Some(Err(error @ Error::NotSent(_))) => return Err(broken.unwrap_or(error)),
                Some(Err(error @ Error::Broken(_)))
                    if is_reused && content.is_idempotent && !connection.has_received() =>
                {
                    broken = Some(error);
                }
                Some(Err(error)) => return Err(error),
                Some(Ok((answer, is_reusable))) => {
                    // Behind a webhook's host or a web server's paths are many handlers, of which only some may read their payload.
                    let has_one_handler = self.idle_timeout.is_none() && !options.has_headers;
                    let is_reusable =
                        is_reusable && (has_one_handler || content.payload.len() < LARGE_BYTES_MIN);
                    return Ok(ExchangeOutcome {
                        answer,
                        connection,
                        is_reusable,
                    });
                }
            }
        }
    }

    /// Returns a dedicated connection for a request that cannot be retried. Prefers an idle connection, because a
    /// single-threaded server accepts no other while that one is open.
    pub async fn take_stream(
        &self,
        connect: impl Future<Output = io::Result<TcpStream>>,
        bounds: RequestTimeouts,
    ) -> Result<TcpStream, Error> {
        while let Some(connection) = self.take() {
            if self.is_usable(&connection, false, bounds) {
                return Ok(connection.into_stream());
            }
        }
        match timeout_at(bounds.until, connect).await {
            Ok(Ok(stream)) => Ok(self.open(stream).into_stream()),
            Ok(Err(error)) => Err(Error::NotSent(error)),
            Err(_) => Err(Error::TimedOut),
        }
    }

    /// Returns a connection to the pool after its answer was read to the end.
    pub fn put(&self, mut connection: Box<Connection>) {
        if connection.payload_len >= LARGE_BYTES_MIN {
            let Some(kept) = self.large_payloads.keep(connection) else {
                return;
            };
            connection = kept;
        }
        if let Some(timeout) = self.idle_timeout {
            connection.set_idle_timeout(timeout);
        }
        let mut idle = self.idle.lock();
        if idle.len() < self.len_max {
            idle.push(connection);
        }
    }

    /// Closes connections that were idle for too long, or that the other side closed.
    pub fn sweep(&self) {
        let now = Instant::now();
        self.idle
            .lock()
            .retain(|connection| connection.is_open(now));
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        self.idle.lock().clear();
        self.large_payloads.cancel_probe();
    }

    /// How many connections are idle.
    pub fn idle_count(&self) -> usize {
        self.idle.lock().len()
    }

    fn take(&self) -> Option<Box<Connection>> {
        self.idle.lock().pop()
    }

    fn is_usable(
        &self,
        connection: &Connection,
        is_idempotent: bool,
        bounds: RequestTimeouts,
    ) -> bool {
        let may_cross_close = !is_idempotent
            && self.idle_timeout.is_none()
            && connection.is_unused_for(UNUSED_MAX, bounds.began);
        if may_cross_close {
            return false;
        }
        let is_open = connection.is_open(bounds.began);
        if !is_open && !is_idempotent && connection.payload_len >= LARGE_BYTES_MIN {
            self.large_payloads.note_close();
        }
        is_open
    }

    fn open(&self, stream: TcpStream) -> Box<Connection> {
        let now = Instant::now();
        let mut opened = self.opened.lock();
        if now >= opened.0 + Duration::from_secs(1) {
            *opened = (now, 0);
        }
        opened.1 += 1;
        let is_frequent = opened.1 > ORDERLY_CLOSES_MAX;
        drop(opened);
        if is_frequent {
            // If this fails, the connection just closes normally.
            let _ = stream.set_zero_linger();
        }
        Box::new(Connection::new(stream))
    }
}

/// Whether connecting failed because this machine has no free file descriptor or port, which says nothing about the server.
pub fn is_out_of_sockets(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(
        errno,
        Some(Errno::EMFILE | Errno::ENFILE | Errno::EADDRNOTAVAIL)
    )
}

#[cfg(test)]
mod tests;
