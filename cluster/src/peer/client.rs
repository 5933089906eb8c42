//! Calls peers over HTTP/1.1 and mutual TLS, with pooled connections.
//!
//! Whether a failed call is [`Error::Refused`] or [`Error::Interrupted`] decides whether it may be retried on another node. It is
//! *refused* only if nothing can have reached the peer's handler: before the first byte of the request is passed to a connection,
//! or if the peer responds that it did not call its handler. Otherwise it is *interrupted*.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use config::settings::ClusterSettings;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::{Request, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::time::duration_ms;
use protocol::{Deadline, FunctionId, Space};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::frame::{self, BodyError, FRAME_BYTES_MAX, Message, Operation, SMALL_BYTES_MAX};
use super::{Error, Peer, PeerClient};
use crate::identity::Identity;
use crate::membership::Members;

mod connection;
mod pool;
mod stream;

use connection::{Connection, SendError};
use pool::{ConnectionPool, PeerConnections};
use stream::Streaming;

/// How often expired idle connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// How long a peer may take to start sending output. After that there is no timeout.
const LOGS_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of [`HttpPeerClient::new`].
#[derive(Debug)]
pub struct Args<'a> {
    /// This node; its certificate authenticates it to peers.
    pub identity: &'a Identity,
    /// Timeouts and bounds.
    pub settings: &'a ClusterSettings,
    /// The known members: calls to a peer that dies end at once.
    pub members: watch::Receiver<Arc<Members>>,
    /// The most bytes the body of a response may have.
    pub body_bytes_max: usize,
}

/// Calls peers over HTTP.
#[derive(Debug)]
pub struct HttpPeerClient {
    pool: Arc<ConnectionPool>,
    body_bytes_max: usize,
    _tasks: TaskTracker,
    _stop: DropGuard,
}

impl HttpPeerClient {
    /// Builds a client. Must be called within a runtime: it spawns a task that watches the members until the client is dropped.
    pub fn new(args: Args<'_>) -> Self {
        let Args {
            identity,
            settings,
            members,
            body_bytes_max,
        } = args;
        let pool = ConnectionPool::new(
            identity.credentials(),
            settings.idle_connections_max,
            settings.connect_timeout,
        );
        let (pool, tasks, stop) = (Arc::new(pool), TaskTracker::new(), CancellationToken::new());
        let watcher = MemberWatcher {
            pool: Arc::clone(&pool),
            members,
            probe_interval: settings.probe_interval,
            tasks: tasks.clone(),
            stop: stop.clone(),
        };
        tasks.spawn(watcher.run());
        tasks.close();
        Self {
            pool,
            body_bytes_max,
            _tasks: tasks,
            _stop: stop.drop_guard(),
        }
    }

    /// Sends one request on a pooled connection and reads the whole response, or the start of a streamed one.
    ///
    /// The peer may have closed a pooled connection. If that was before any byte of the request was written, the request is sent
    /// on the next connection, and finally on a new one.
    async fn call(
        &self,
        peer: &Peer,
        deadline: Instant,
        bytes_max: usize,
        may_stream: bool,
        mut request: impl FnMut() -> Request<Message>,
    ) -> Result<(Bytes, Option<Streaming>), Error> {
        let connections = self.pool.connections_to(peer)?;
        loop {
            let (mut connection, is_reused) = connection(&connections, deadline).await?;
            let exchange = exchange(&mut connection, request(), bytes_max, may_stream);
            match until_peer_gone(&connections, deadline, exchange).await? {
                Ok(Answer {
                    message,
                    rest: Some(body),
                    ..
                }) => {
                    let streaming = Streaming {
                        connections,
                        connection,
                        body,
                        deadline,
                    };
                    return Ok((message, Some(streaming)));
                }
                Ok(answer) => {
                    if answer.is_reusable {
                        connections.put(connection);
                    }
                    return Ok((answer.into_message(peer)?, None));
                }
                Err(ExchangeError::Unsent) if is_reused => {}
                Err(error) => return Err(error.into_error(peer)),
            }
        }
    }
}

#[async_trait]
impl PeerClient for HttpPeerClient {
    async fn invoke(
        &self,
        peer: &Peer,
        mut head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), Error> {
        let may_stream = frame::may_stream(&head);
        let bytes_max = self.body_bytes_max.saturating_add(FRAME_BYTES_MAX);
        let deadline = Instant::from_std(deadline.instant());
        let request = move || {
            let remaining = deadline.saturating_duration_since(Instant::now());
            head.remaining_ms = duration_ms(remaining);
            frame::invoke_request(&head, payload.clone())
        };
        let call = self.call(peer, deadline, bytes_max, may_stream, request);
        let (message, streaming) = call.await?;
        let (head, body) = frame::read_reply(peer, message)?;
        let body = match streaming {
            None => Body::Whole(body),
            Some(streaming) => Body::Stream(streaming.into_body(&head, body)?),
        };
        Ok((head, body))
    }

    async fn probe(&self, peer: &Peer, timeout: Duration) -> Result<(), Error> {
        let connections = self.pool.connections_to(peer)?;
        probe(&connections, timeout).await
    }

    async fn resolve_image(
        &self,
        peer: &Peer,
        image: &str,
        deadline: Deadline,
    ) -> Result<Option<String>, Error> {
        let body = frame::ResolveImage {
            image: image.to_owned(),
        };
        let request = || frame::small_request(Operation::ResolveImage, &body);
        let deadline = Instant::from_std(deadline.instant());
        let call = self.call(peer, deadline, SMALL_BYTES_MAX, false, request);
        let (message, _) = call.await?;
        frame::read_resolved_image(peer, &message)
    }

    async fn scaling(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        deadline: Deadline,
    ) -> Result<NodeScaling, Error> {
        let body = frame::Scaling {
            space: space.clone(),
            function_id: function_id.clone(),
        };
        let request = || frame::small_request(Operation::Scaling, &body);
        let deadline = Instant::from_std(deadline.instant());
        let call = self.call(peer, deadline, frame::SCALING_BYTES_MAX, false, request);
        let (message, _) = call.await?;
        frame::read_scaling(peer, &message)
    }

    async fn query(&self, peer: &Peer, query: Bytes, deadline: Deadline) -> Result<Bytes, Error> {
        let request = || frame::query_request(query.clone());
        let deadline = Instant::from_std(deadline.instant());
        let call = self.call(
            peer,
            deadline,
            frame::QUERY_ANSWER_BYTES_MAX,
            false,
            request,
        );
        Ok(call.await?.0)
    }

    async fn logs(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        let connections = self.pool.connections_to(peer)?;
        let deadline = Instant::now() + LOGS_TIMEOUT;
        let body = frame::Logs {
            space: space.clone(),
            function_id: function_id.clone(),
            follow,
        };
        loop {
            let (mut connection, is_reused) = connection(&connections, deadline).await?;
            let request = frame::small_request(Operation::Logs, &body);
            match until_peer_gone(&connections, deadline, connection.send(request)).await? {
                Ok(response) if response.status() == StatusCode::OK => {
                    return Ok(connection
                        .into_stream(response.into_body(), connections.gone.clone())
                        .boxed());
                }
                Ok(response) => return Err(frame::refusal_error(peer, response.status(), b"")),
                Err(SendError::Unsent) if is_reused => {}
                Err(error) => return Err(ExchangeError::from(error).into_error(peer)),
            }
        }
    }
}

/// A response: whole, or its start if it is streamed.
struct Answer {
    status: StatusCode,
    message: Bytes,
    /// The rest of a streamed body.
    rest: Option<Incoming>,
    is_reusable: bool,
}

impl Answer {
    fn into_message(self, peer: &Peer) -> Result<Bytes, Error> {
        match self.status {
            StatusCode::OK => Ok(self.message),
            status => Err(frame::refusal_error(peer, status, &self.message)),
        }
    }
}

/// Why there is no [`Answer`].
#[derive(Debug)]
enum ExchangeError {
    Unsent,
    Lost(hyper::Error),
    TooLarge(usize),
}

impl From<SendError> for ExchangeError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Unsent => Self::Unsent,
            SendError::Lost(error) => Self::Lost(error),
        }
    }
}

impl ExchangeError {
    fn of_body(error: BodyError<hyper::Error>, bytes_max: usize) -> Self {
        match error {
            BodyError::TooLarge => Self::TooLarge(bytes_max),
            BodyError::Lost(error) => Self::Lost(error),
        }
    }

    fn into_error(self, peer: &Peer) -> Error {
        let peer = peer.name.clone();
        match self {
            Self::Unsent => Error::Refused {
                peer,
                why: "the connection ended before the request was written".into(),
                is_answer: false,
            },
            Self::Lost(error) => Error::Interrupted {
                peer,
                why: with_sources(&error),
            },
            Self::TooLarge(bytes_max) => Error::Protocol {
                peer,
                why: format!("more than {bytes_max} bytes"),
            },
        }
    }
}

async fn exchange(
    connection: &mut Connection,
    request: Request<Message>,
    bytes_max: usize,
    may_stream: bool,
) -> Result<Answer, ExchangeError> {
    let response = connection.send(request).await?;
    let status = response.status();
    // Only a streamed response has no length.
    if may_stream && status == StatusCode::OK && response.body().size_hint().exact().is_none() {
        let mut body = response.into_body();
        let message = connection.read_start(&mut body).await;
        return Ok(Answer {
            status,
            message: message.map_err(|error| ExchangeError::of_body(error, FRAME_BYTES_MAX))?,
            rest: Some(body),
            is_reusable: false,
        });
    }
    let bytes_max = if status == StatusCode::OK {
        bytes_max
    } else {
        SMALL_BYTES_MAX
    };
    let mut body = response.into_body();
    let message = connection
        .read(&mut body, bytes_max)
        .await
        .map_err(|error| ExchangeError::of_body(error, bytes_max))?;
    Ok(Answer {
        status,
        message,
        rest: None,
        is_reusable: connection.is_reusable().await,
    })
}

/// Returns a pooled connection or a new one, and whether it was pooled.
async fn connection(
    connections: &PeerConnections,
    deadline: Instant,
) -> Result<(Connection, bool), Error> {
    match connections.take() {
        Some(connection) => Ok((connection, true)),
        None => Ok((Box::pin(open(connections, deadline)).await?, false)),
    }
}

/// Opens a connection. No request was sent yet, so any failure here is a refusal.
async fn open(connections: &PeerConnections, deadline: Instant) -> Result<Connection, Error> {
    match until_peer_gone(connections, deadline, connections.open()).await {
        Ok(opened) => opened,
        Err(error) => Err(Error::Refused {
            peer: connections.peer.name.clone(),
            why: format!("while connecting: {error}"),
            is_answer: false,
        }),
    }
}

/// Waits for a peer's response until the deadline, or until the peer is lost.
async fn until_peer_gone<T>(
    connections: &PeerConnections,
    deadline: Instant,
    answer: impl Future<Output = T>,
) -> Result<T, Error> {
    tokio::select! {
        biased;
        answer = answer => Ok(answer),
        () = connections.gone.cancelled() => {
            Err(Error::Interrupted { peer: connections.peer.name.clone(), why: "it is dead or restarted".into() })
        }
        () = sleep_until(deadline) => Err(Error::Deadline { peer: connections.peer.name.clone() }),
    }
}

/// Checks that the peer responds, on the connection kept for probes or on a new one.
async fn probe(connections: &PeerConnections, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    if let Some(mut idle) = connections.take_probe() {
        let exchange = exchange(&mut idle, frame::probe_request(), SMALL_BYTES_MAX, false);
        match until_peer_gone(connections, deadline, exchange).await? {
            Ok(answer) => return finish_probe(connections, idle, answer),
            // A probe runs nothing, so it can be repeated on a new connection however this one failed.
            Err(error) => tracing::debug!(
                peer = connections.peer.name,
                ?error,
                "probe connection closed"
            ),
        }
    }
    let mut opened = open(connections, deadline).await?;
    let exchange = exchange(&mut opened, frame::probe_request(), SMALL_BYTES_MAX, false);
    match until_peer_gone(connections, deadline, exchange).await? {
        Ok(answer) => finish_probe(connections, opened, answer),
        Err(error) => Err(error.into_error(&connections.peer)),
    }
}

fn finish_probe(
    connections: &PeerConnections,
    connection: Connection,
    answer: Answer,
) -> Result<(), Error> {
    if answer.is_reusable {
        connections.put_probe(connection);
    }
    answer.into_message(&connections.peer).map(drop)
}

/// Closes the connections to lost peers.
struct MemberWatcher {
    pool: Arc<ConnectionPool>,
    members: watch::Receiver<Arc<Members>>,
    probe_interval: Duration,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl MemberWatcher {
    async fn run(mut self) {
        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                Ok(()) = self.members.changed() => {
                    let members = Arc::clone(&self.members.borrow_and_update());
                    for connections in self.pool.update(&members) {
                        let probe = probe_suspect(Arc::clone(&self.pool), connections, self.probe_interval);
                        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(probe));
                    }
                }
                _ = sweep.tick() => self.pool.close_expired(),
            }
        }
        self.pool.end();
    }
}

/// Probes a peer whose heartbeats are missing; when it does not answer either, closes its connections, which interrupts the calls
/// in flight.
///
/// Gossip goes over UDP, between processes that may get no CPU time for a second: a peer that answers a probe is alive, and its
/// calls continue. A killed process refuses the probe at once; with a partitioned or stopped one the calls last one interval
/// longer.
async fn probe_suspect(
    pool: Arc<ConnectionPool>,
    connections: Arc<PeerConnections>,
    interval: Duration,
) {
    while connections.is_suspect() && !connections.gone.is_cancelled() {
        if let Err(error) = probe(&connections, interval).await {
            // Only debug: the callers log the failed calls, and the router logs the lost peer.
            tracing::debug!(peer = connections.peer.name, %error, "peer lost, calls in flight interrupted");
            pool.close_peer(&connections);
            return;
        }
        sleep(interval).await;
    }
}

/// Joins an error's message with its sources, which hold the details of hyper's errors. Shortens rustls' long text about a TLS
/// session that was not closed, which a killed process leaves.
fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let io = error.downcast_ref::<io::Error>();
        if io.is_some_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
            text.push_str(": connection closed early");
            return text;
        }
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests;
