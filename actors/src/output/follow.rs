//! Keeps following a function's output on peers that restart, join or are unreachable for a while.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use catalog::Reader;
use cluster::PeerClient;
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use protocol::log_replay::ReplayFilter;
use protocol::{FunctionId, Generation, NodeId, Space};
use serde::Deserialize;
use serde_json::json;
use support::clock::now_ms;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Lines, whole_lines};
use crate::router::{PeerRoute, RouteTable};

/// How often a follower looks for new peers, checks a silent one, and tries to reconnect.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A function, and the peers that may have its output.
pub(super) struct Source {
    pub(super) routes: Reader<RouteTable>,
    pub(super) client: Arc<dyn PeerClient>,
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) follow: bool,
}

/// The output of one process of a peer.
pub(super) struct Connection {
    generation: Generation,
    pub(super) lines: Lines,
}

/// Merges the output of this node and of all its peers. It has no task, so dropping it closes all connections.
pub(super) struct Follower {
    source: Arc<Source>,
    own: Lines,
    peers: SelectAll<BoxStream<'static, Bytes>>,
    known: BTreeSet<NodeId>,
    check_at: Instant,
}

struct PeerFollower {
    source: Arc<Source>,
    id: NodeId,
    name: String,
    connection: Option<Connection>,
    /// What the reader was last told about this peer.
    is_reported_connected: bool,
    replay: ReplayFilter,
}

#[derive(Deserialize)]
struct LineTime {
    at_ms: u64,
}

impl Source {
    pub(super) async fn connect(&self, route: &PeerRoute) -> Option<Connection> {
        let peer = &route.peer;
        let opening = self
            .client
            .logs(peer, &self.space, &self.function_id, self.follow);
        match opening.await {
            Ok(output) => Some(Connection {
                generation: route.generation,
                // Losing one peer must not close the streams of the others.
                lines: whole_lines(output)
                    .take_while(|line| std::future::ready(line.is_ok()))
                    .boxed(),
            }),
            Err(error) => {
                tracing::debug!(peer = %peer.name, %error, "reading function output from a peer failed");
                None
            }
        }
    }
}

impl Follower {
    pub(super) fn new(source: Arc<Source>, own: Lines) -> Self {
        Self {
            source,
            own,
            peers: SelectAll::new(),
            known: BTreeSet::new(),
            check_at: Instant::now() + CHECK_INTERVAL,
        }
    }

    pub(super) fn add_peer(&mut self, route: &PeerRoute, connection: Option<Connection>) {
        if !self.known.insert(route.peer.id.clone()) {
            return;
        }
        let peer = PeerFollower {
            source: Arc::clone(&self.source),
            id: route.peer.id.clone(),
            name: route.peer.name.clone(),
            is_reported_connected: connection.is_some(),
            connection,
            replay: ReplayFilter::default(),
        };
        let lines = stream::unfold(peer, |mut peer| async move {
            let lines = peer.next_lines().await;
            Some((lines, peer))
        });
        self.peers.push(lines.boxed());
    }

    /// The stream ends with this node's output, which happens when the function is deleted.
    pub(super) fn into_lines(self) -> Lines {
        let lines = stream::unfold(self, |mut follower| async move {
            let lines = follower.next_lines().await?;
            Some((lines, follower))
        });
        lines.boxed()
    }

    async fn next_lines(&mut self) -> Option<std::io::Result<Bytes>> {
        loop {
            tokio::select! {
                lines = self.own.next() => return lines,
                Some(lines) = self.peers.next() => return Some(Ok(lines)),
                () = sleep_until(self.check_at) => {}
            }
            self.check_at = Instant::now() + CHECK_INTERVAL;
            let routes = self.source.routes.get();
            for route in routes.peers.values() {
                self.add_peer(route, None);
            }
        }
    }
}

impl PeerFollower {
    /// Waits for the peer's next lines, or for a notice that they have stopped or resumed.
    async fn next_lines(&mut self) -> Bytes {
        loop {
            while let Some(lines) = self.read().await {
                let unseen = self.remove_repeated(&lines);
                if !unseen.is_empty() {
                    return unseen;
                }
            }
            self.connection = None;
            sleep(CHECK_INTERVAL).await;
            if let Some(route) = self.route() {
                self.connection = self.source.connect(&route).await;
                self.replay.restart();
            }
            if self.is_reported_connected != self.connection.is_some() {
                self.is_reported_connected = self.connection.is_some();
                return self.notice();
            }
        }
    }

    /// Returns `None` once the connection is lost. A machine that loses power closes no connection, so gossip decides too.
    async fn read(&mut self) -> Option<Bytes> {
        loop {
            let connection = self.connection.as_mut()?;
            let generation = connection.generation;
            if let Ok(lines) = timeout(CHECK_INTERVAL, connection.lines.next()).await {
                return lines?.ok();
            }
            if self.route()?.generation != generation {
                return None;
            }
        }
    }

    fn route(&self) -> Option<Arc<PeerRoute>> {
        self.source.routes.load().peers.get(&self.id).cloned()
    }

    fn remove_repeated(&mut self, lines: &[u8]) -> Bytes {
        let mut unseen = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let time = serde_json::from_slice::<LineTime>(line).ok();
            if time.is_none_or(|time| self.replay.is_new(time.at_ms)) {
                unseen.extend_from_slice(line);
            }
        }
        unseen.into()
    }

    /// Has the fields of a line of output, so that every client shows it.
    fn notice(&self) -> Bytes {
        let name = &self.name;
        let text = if self.is_reported_connected {
            format!("connected to node {name}; continuing with the lines in its memory")
        } else {
            format!("lost the connection to node {name}; its lines are missing until it responds")
        };
        let line = json!({
            "at_ms": now_ms(),
            "node": name,
            "stream": "hearth",
            "instance": "",
            "invocations": [],
            "text": text,
            "connected": self.is_reported_connected,
        });
        format!("{line}\n").into()
    }
}
