//! Calls peers over mutual TLS, on pooled HTTP/1.1 connections or on the link that small calls share.
//!
//! Whether a failed call is [`Error::Refused`] or [`Error::Interrupted`] decides whether it may be retried on another node. It is
//! *refused* only if nothing can have reached the peer's handler: before the first byte of the request is passed to a connection,
//! or if the peer responds that it did not call its handler. Otherwise it is *interrupted*.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::ClusterSettings;
use futures_util::future::{Either, join, select};
use futures_util::stream::BoxStream;
use http1::{Timer, join_batch};
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::time::duration_ms;
use protocol::{Deadline, Effect, FunctionId, Space};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::frame::{self, FRAME_BYTES_MAX, Operation, PeerRequest, SMALL_BYTES_MAX};
use super::{Error, Peer, PeerClient, relay};
use crate::identity::Identity;
use crate::membership::Members;

mod connection;
mod duplex;
mod link;
mod link_slot;
mod pool;
mod stream;

use connection::{Connection, ExchangeError};
use link::{Answer, Link};
use link_slot::{Availability, LinkSlot};
use pool::{ConnectionPool, PeerConnections};
use stream::Streaming;

/// How often expired idle connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// How long a peer may take to start sending output. After that there is no timeout.
const LOGS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long calls may stay in flight to a peer that misses both heartbeats and probes. The peer may only be paused or
/// short of CPU.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Maximum size of a payload on a link. For a larger one, copying costs more than a shared write saves.
const LINK_PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// Arguments of [`HttpPeerClient::new`].
#[derive(Debug)]
pub struct Args<'a> {
    /// This node; its certificate authenticates it to peers.
    pub identity: &'a Identity,
    /// Timeouts and bounds.
    pub settings: &'a ClusterSettings,
    /// The known members: calls to a peer that is removed or restarts end at once.
    pub members: watch::Receiver<Arc<Members>>,
    /// Maximum size of a response body.
    pub body_bytes_max: usize,
}

/// Calls peers over HTTP.
#[derive(Debug)]
pub struct HttpPeerClient {
    pool: Arc<ConnectionPool>,
    body_bytes_max: usize,
    tasks: TaskTracker,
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
        let pool = Arc::new(pool);
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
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
            tasks,
            _stop: stop.drop_guard(),
        }
    }

    /// Sends one request to a peer; see [`exchange`].
    async fn call(
        &self,
        peer: &Peer,
        deadline: Instant,
        bytes_max: usize,
        request: impl FnMut() -> PeerRequest,
    ) -> Result<(Bytes, Option<Streaming>), Error> {
        let connections = self.pool.connections_to(peer)?;
        exchange(&connections, None, deadline, bytes_max, request).await
    }

    /// Chooses the way for a small call that overlaps with others. While the link is being opened, the call takes
    /// whichever is ready first: the link or a connection of its own.
    async fn choose_way(
        &self,
        connections: &Arc<PeerConnections>,
        deadline: Instant,
    ) -> Result<Way, Error> {
        let opened = match LinkSlot::request(connections, &self.tasks) {
            Availability::Open(link) => return Ok(Way::Link(link)),
            Availability::Opening(opened) => opened,
            Availability::Unavailable => return Ok(Way::Http(None)),
        };
        if let Some(connection) = connections.take() {
            return Ok(Way::Http(Some((connection, true))));
        }
        let acquiring = Box::pin(opened.run_until_cancelled_owned(acquire(connections, deadline)));
        Ok(match acquiring.await {
            Some(acquired) => Way::Http(Some(acquired?)),
            None => connections
                .link
                .current()
                .map_or(Way::Http(None), Way::Link),
        })
    }
}

/// How an invocation travels.
enum Way {
    Link(Arc<Link>),
    /// As an HTTP request, on this connection if one was already acquired. The flag says whether it is reused.
    Http(Option<(Box<Connection>, bool)>),
}

#[boxed_async]
impl PeerClient for HttpPeerClient {
    async fn invoke(
        &self,
        peer: &Peer,
        mut head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), Error> {
        let bytes_max = self.body_bytes_max.saturating_add(FRAME_BYTES_MAX);
        let deadline = Instant::from_std(deadline.instant());
        let connections = self.pool.connections_to(peer)?;
        if let Some(stream) = head.call.as_ref().and_then(|call| call.stream.clone()) {
            let call = duplex::invoke(connections, head, stream, deadline, bytes_max);
            return Box::pin(call).await;
        }
        // The reply to a job may come after the function's own deadline, while its run is being stopped.
        let run_deadline = match head.job {
            Some(job) if job.awaits_end => {
                Instant::now() + Duration::from_millis(head.remaining_ms)
            }
            _ => deadline,
        };
        let remaining_ms = || duration_ms(run_deadline.saturating_duration_since(Instant::now()));
        let whole_reply = |message| {
            frame::read_reply(peer, message).map(|(head, body)| (head, Body::Whole(body)))
        };
        let may_stream = head.call.as_ref().is_some_and(|call| call.may_stream);
        let is_small = !may_stream && payload.len() <= LINK_PAYLOAD_BYTES_MAX;
        let small_call = is_small.then(|| connections.link.count_small_call());
        let way = if small_call.as_ref().is_some_and(|call| !call.is_alone) {
            self.choose_way(&connections, deadline).await?
        } else {
            Way::Http(None)
        };
        let acquired = match way {
            Way::Http(acquired) => acquired,
            Way::Link(link) => {
                head.remaining_ms = remaining_ms();
                if let Some(call) = link.send(&protocol::peer::encode(&head, &[]), &payload)
                    && let Some(message) =
                        reply_on_link(&connections, call, deadline, bytes_max).await?
                {
                    return whole_reply(message);
                }
                None
            }
        };
        join_batch().await;
        let is_visit = head.call.as_ref().is_some_and(|call| call.is_visit);
        let request = || {
            head.remaining_ms = remaining_ms();
            frame::invoke_request(&head, payload.clone())
        };
        match exchange(&connections, acquired, deadline, bytes_max, request).await? {
            (message, None) => whole_reply(message),
            (_, Some(streaming)) => Box::pin(streaming.into_reply(is_visit)).await,
        }
    }

    async fn probe(&self, peer: &Peer, timeout: Duration) -> Result<(), Error> {
        let connections = self.pool.connections_to(peer)?;
        probe(&connections, timeout).await
    }

    async fn relay(
        &self,
        peer: &Peer,
        request: &relay::Request,
    ) -> Result<relay::Upstream, relay::RelayRejection> {
        let known = self
            .pool
            .connections_to(peer)
            .map_err(relay::RelayRejection::unreachable)?;
        let gone = known.gone.clone();
        relay::open(
            peer.address,
            &known.tls,
            known.connect_timeout,
            request,
            gone,
        )
        .await
    }

    fn disconnect(&self, peer: &Peer) {
        if let Ok(connections) = self.pool.connections_to(peer) {
            self.pool.close_peer(&connections);
        }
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
        let call = self.call(peer, deadline, SMALL_BYTES_MAX, request);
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
        let call = self.call(peer, deadline, frame::SCALING_BYTES_MAX, request);
        let (message, _) = call.await?;
        frame::read_scaling(peer, &message)
    }

    async fn query(&self, peer: &Peer, query: Bytes, deadline: Deadline) -> Result<Bytes, Error> {
        let request = || frame::query_request(query.clone());
        let deadline = Instant::from_std(deadline.instant());
        let call = self.call(peer, deadline, frame::QUERY_ANSWER_BYTES_MAX, request);
        Ok(call.await?.0)
    }

    async fn logs(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        let deadline = Instant::now() + LOGS_TIMEOUT;
        let body = frame::Logs {
            space: space.clone(),
            function_id: function_id.clone(),
            follow,
        };
        let request = || frame::small_request(Operation::Logs, &body);
        Ok(
            match self.call(peer, deadline, SMALL_BYTES_MAX, request).await? {
                (_, Some(streaming)) => streaming.into_pieces(),
                (message, None) => Box::pin(futures_util::stream::iter([Ok(message)])),
            },
        )
    }
}

/// Sends one request on the `acquired` connection or a pooled one. Reads the whole response, or the HTTP head of a
/// streamed one.
///
/// The peer may have closed a pooled connection. If that was before any byte of the request was written, the request is sent
/// on the next connection, and finally on a new one.
async fn exchange(
    connections: &Arc<PeerConnections>,
    mut acquired: Option<(Box<Connection>, bool)>,
    deadline: Instant,
    bytes_max: usize,
    mut request: impl FnMut() -> PeerRequest,
) -> Result<(Bytes, Option<Streaming>), Error> {
    let peer = &connections.peer;
    loop {
        let idle = || connections.take().map(|connection| (connection, true));
        let (mut connection, is_reused) = match acquired.take().or_else(idle) {
            Some(acquired) => acquired,
            None => Box::pin(acquire(connections, deadline)).await?,
        };
        let mut timer = std::mem::take(&mut connection.timer);
        let exchanged = {
            let exchange = pin!(connection.exchange(request(), bytes_max));
            until_peer_gone(connections, &mut timer, deadline, exchange).await?
        };
        connection.timer = timer;
        match exchanged {
            Ok(mut answer) => {
                let Some(body) = answer.rest.take() else {
                    connections.put(connection);
                    return Ok((answer.into_message(peer)?, None));
                };
                let streaming = Streaming {
                    connections: Arc::clone(connections),
                    connection,
                    body,
                    deadline,
                    timer: Timer::default(),
                };
                return Ok((answer.message, Some(streaming)));
            }
            Err(ExchangeError::Unsent) if is_reused => {}
            Err(error) => {
                if matches!(error, ExchangeError::Lost(_)) {
                    connections.stop_reuse();
                }
                return Err(error.into_error(peer));
            }
        }
    }
}

/// Waits for the reply to a call on a link; `None` if the peer's handler has not seen the call.
async fn reply_on_link(
    connections: &Arc<PeerConnections>,
    mut call: link::Call,
    deadline: Instant,
    bytes_max: usize,
) -> Result<Option<Bytes>, Error> {
    let peer = || connections.peer.name.clone();
    let why = match call.answer(deadline).await {
        None => return Err(Error::Deadline { peer: peer() }),
        Some(Answer::Reply(message)) => return Ok(Some(message)),
        Some(Answer::NotRun) => return Ok(None),
        Some(Answer::Lost(why)) => why,
        Some(Answer::Held(ticket)) => {
            let request = || frame::collect_request(ticket.clone());
            match Box::pin(exchange(connections, None, deadline, bytes_max, request)).await {
                Ok((message, _)) => return Ok(Some(message)),
                // The function has run, so the call must not count as refused.
                Err(error) if error.effect() == Effect::Refused => {
                    format!("its reply could not be collected: {error}")
                }
                Err(error) => return Err(error),
            }
        }
    };
    Err(Error::Interrupted { peer: peer(), why })
}

/// Gets a connection for a call that found none idle. Returns whether it is reused.
async fn acquire(
    connections: &PeerConnections,
    deadline: Instant,
) -> Result<(Box<Connection>, bool), Error> {
    connect_until(connections, deadline, connections.acquire()).await
}

/// Waits for a connection until the deadline. No request was sent yet, so any failure here is a refusal.
async fn connect_until<T>(
    connections: &PeerConnections,
    deadline: Instant,
    connecting: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let responses = connections.responses();
    match until_peer_gone(
        connections,
        &mut Timer::default(),
        deadline,
        pin!(connecting),
    )
    .await
    {
        Ok(connected) => connected,
        Err(Error::Deadline { .. }) if connections.responses() != responses => {
            Err(connections.overloaded("the deadline passed while connecting".into()))
        }
        Err(error) => Err(connections.unreachable(format!("while connecting: {error}"))),
    }
}

/// Waits for a peer's response until the deadline, or until the peer is lost.
async fn until_peer_gone<T>(
    connections: &PeerConnections,
    timer: &mut Timer,
    deadline: Instant,
    answer: impl Future<Output = T> + Unpin,
) -> Result<T, Error> {
    let gone = pin!(connections.gone.cancelled());
    let peer = || connections.peer.name.clone();
    match timer.limit(deadline, pin!(select(answer, gone))).await {
        Some(Either::Left((answer, _))) => Ok(answer),
        Some(Either::Right(_)) => Err(Error::Interrupted {
            peer: peer(),
            why: "it is dead or restarted, or does not answer".into(),
        }),
        None => Err(Error::Deadline { peer: peer() }),
    }
}

/// Checks that the peer responds, on the connection kept for probes or on a new one. Connecting has a `timeout` of its own: it takes
/// two round trips, so a distant peer that has missed one probe would miss all later ones.
///
/// A probe that times out still passes if the peer responded on another connection meanwhile, because in a burst it
/// waits behind the calls on both nodes.
async fn probe(connections: &PeerConnections, timeout: Duration) -> Result<(), Error> {
    let peer = &connections.peer;
    loop {
        let responses = connections.responses();
        let (mut connection, is_reused) = match connections.take_probe() {
            Some(connection) => (connection, true),
            None => {
                let deadline = Instant::now() + timeout;
                match connect_until(connections, deadline, connections.open_probe()).await {
                    Ok(connection) => (connection, false),
                    Err(_) if connections.responses() != responses => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
        };
        let responses = connections.responses();
        let deadline = Instant::now() + timeout;
        let exchange = Box::pin(connection.exchange(frame::probe_request(), SMALL_BYTES_MAX));
        let exchanged =
            until_peer_gone(connections, &mut Timer::default(), deadline, exchange).await;
        if matches!(exchanged, Err(Error::Deadline { .. })) && connections.responses() != responses
        {
            return Ok(());
        }
        match exchanged? {
            Ok(answer) => {
                connections.put_probe(connection);
                return answer.into_message(peer).map(drop);
            }
            // A probe runs nothing, so it can be repeated on a new connection however this one failed.
            Err(error) if is_reused => {
                tracing::debug!(peer = peer.name, ?error, "probe connection closed");
            }
            Err(error) => return Err(error.into_error(peer)),
        }
    }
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
                        connections.link.pause();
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

/// Probes a peer whose heartbeats are missing. After [`SILENCE_MAX`] without an answer, closes its connections, which interrupts
/// the calls in flight. New calls avoid the peer meanwhile, and the connections of a killed process close by themselves.
async fn probe_suspect(
    pool: Arc<ConnectionPool>,
    connections: Arc<PeerConnections>,
    interval: Duration,
) {
    // Measure silence in probes instead of elapsed time, because this node may have been paused too.
    let mut silence = Duration::ZERO;
    // Only a probe response resets the timer, because another node may relay a stale heartbeat.
    while (connections.is_suspect() || !silence.is_zero()) && !connections.gone.is_cancelled() {
        if silence >= SILENCE_MAX {
            // The callers log the failed calls.
            return pool.close_peer(&connections);
        }
        let (result, ()) = join(probe(&connections, interval), sleep(interval)).await;
        silence = result.map_or(silence + interval, |()| Duration::ZERO);
    }
}

#[cfg(test)]
mod tests;
