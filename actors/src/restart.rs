//! Replaces the instances of a function on all nodes. Nothing is stored, so this works without the store. See docs/adr/0003.

use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use futures_util::future::join_all;
use peer_requests::{Error, PeerRequest, Peers, Rejection};
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, NodeId, Space};
use support::Backoff;
use tokio::time::Instant;

use crate::actor_table::ActorTable;
use crate::executor;
use crate::instances::restart::{Phase, RestartReport, RestartRequest};
use crate::requests::RestartFunction;
use crate::router::RouteTable;

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(250));

/// How long a node may not respond. This outlasts a pause, and the time that gossip needs to report a dead node.
const UNHEARD_MAX: Duration = Duration::from_secs(15);

/// How long a node may wait without starting an instance. An old instance may need this long for its calls.
const STALLED_MAX: Duration = Duration::from_mins(15);

/// Restarts functions; cheap to clone.
#[derive(Debug, Clone)]
pub struct Restarts {
    pub(crate) node_name: Arc<str>,
    pub(crate) peers: Peers,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) actor_table: ActorTable,
}

/// The result of a restart on one node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeRestart {
    /// The node's name.
    pub node: String,
    pub outcome: Outcome,
}

/// What became of a node's instances.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The replacements are ready. If the node `was_full`, it stopped an instance before its replacement started.
    Restarted { instances: u32, was_full: bool },
    /// A replacement did not start. The remaining old instances keep serving.
    Failed {
        failure: Failure,
        has_stopped_first: bool,
    },
    /// The node is full, and kept its instances because the restart failed on another node.
    Skipped,
    /// The node has left, or has been dead for longer than a pause, so it was not asked.
    Down,
    /// The node did not respond, or runs an earlier version. The text names it.
    Unheard(String),
}

/// How far one node is.
#[derive(Debug)]
struct NodeProgress {
    /// `None` for this node.
    id: Option<NodeId>,
    name: String,
    is_full: bool,
    may_stop_first: bool,
    heard_at: Instant,
    advanced_at: Instant,
    outcome: Option<Outcome>,
}

impl Restarts {
    /// Replaces the instances of all versions of a function. Returns a result for every node, beginning with this one.
    ///
    /// # Cancel safety
    /// If the future is dropped, the nodes give up within seconds, and keep the instances that they have not replaced.
    pub async fn restart(&self, space: &Space, function_id: &FunctionId) -> Vec<NodeRestart> {
        let id = rand::random();
        let mut nodes = vec![NodeProgress::new(None, self.node_name.to_string())];
        for peer in self.peers.nodes() {
            let is_down = !peer.is_alive && !self.may_be_paused(&peer.id);
            nodes.push(NodeProgress {
                outcome: is_down.then_some(Outcome::Down),
                ..NodeProgress::new(Some(peer.id), peer.name)
            });
        }
        let mut pauses = PAUSES;
        loop {
            let mut polls = Vec::new();
            for node in &mut nodes {
                if node.outcome.is_none() {
                    let request = RestartRequest {
                        id,
                        space: space.clone(),
                        function_id: function_id.clone(),
                        may_stop_first: node.may_stop_first,
                    };
                    polls.push(self.poll(node, request));
                }
            }
            join_all(polls).await;
            take_turns(&mut nodes);
            if nodes.iter().all(|node| node.outcome.is_some()) {
                return nodes.into_iter().filter_map(NodeProgress::finish).collect();
            }
            pauses.sleep().await;
        }
    }

    /// Passes a request to this node's executor.
    pub(crate) async fn ask_executor(
        &self,
        request: RestartRequest,
    ) -> Result<RestartReport, String> {
        let executor = self.actor_table.executor();
        let executor = executor.ok_or("the executor is not running")?;
        let timeout_ms = duration_ms(RestartFunction::KIND.timeout());
        ractor::call_t!(executor, executor::Message::Restart, timeout_ms, request)
            .map_err(|_| "the executor did not respond".to_owned())
    }

    /// Whether a node that gossip reports as dead may still run instances.
    fn may_be_paused(&self, id: &NodeId) -> bool {
        let routes = self.routes.load();
        let mut paused = routes.possibly_paused(Instant::now());
        // The route table learns of a death slightly later than the list of members.
        let is_listed = (routes.peers.get(id)).is_some_and(|route| !route.state.is_draining);
        is_listed || paused.any(|route| route.peer.id == *id)
    }

    async fn poll(&self, node: &mut NodeProgress, request: RestartRequest) {
        let response = match &node.id {
            Some(id) => {
                let asked = self.peers.ask(id, &RestartFunction(request));
                asked.await
            }
            None => {
                let response = self.ask_executor(request).await;
                response.map_err(|why| Error::Unheard(format!("on node {}, {why}", node.name)))
            }
        };
        node.update(response, Instant::now());
    }
}

impl NodeProgress {
    fn new(id: Option<NodeId>, name: String) -> Self {
        let now = Instant::now();
        Self {
            id,
            name,
            is_full: false,
            may_stop_first: false,
            heard_at: now,
            advanced_at: now,
            outcome: None,
        }
    }

    fn update(&mut self, response: Result<RestartReport, Error>, now: Instant) {
        let report = match response {
            Ok(report) => report,
            Err(error) => {
                let is_final = match &error {
                    Error::Rejected { rejection, .. } => !matches!(rejection, Rejection::Failed(_)),
                    Error::Down { .. } | Error::Unheard(_) => false,
                };
                if is_final || now >= self.heard_at + UNHEARD_MAX {
                    self.outcome = Some(Outcome::Unheard(error.to_string()));
                }
                return;
            }
        };
        self.heard_at = now;
        self.is_full = report.phase == Phase::Full;
        // The timeouts of starts and of the other nodes bound these two phases.
        if report.phase == Phase::Starting || (self.is_full && !self.may_stop_first) {
            self.advanced_at = now;
        }
        let has_stopped_first = report.has_stopped_first;
        let failed = |failure| Outcome::Failed {
            failure,
            has_stopped_first,
        };
        self.outcome = match (report.failure, report.phase) {
            (Some(failure), _) => Some(failed(failure)),
            (None, Phase::Done) => Some(Outcome::Restarted {
                instances: report.instances,
                was_full: has_stopped_first && self.may_stop_first,
            }),
            (None, _) => (now >= self.advanced_at + STALLED_MAX).then(|| failed(stalled())),
        };
    }

    fn finish(self) -> Option<NodeRestart> {
        Some(NodeRestart {
            node: self.name,
            outcome: self.outcome?,
        })
    }
}

/// Lets full nodes stop their instances last and one node at a time, so that the others serve meanwhile, and a program that
/// no longer starts costs at most one instance.
fn take_turns(nodes: &mut [NodeProgress]) {
    let has_failed =
        (nodes.iter()).any(|node| matches!(node.outcome, Some(Outcome::Failed { .. })));
    let mut pending: Vec<_> = (nodes.iter_mut())
        .filter(|node| node.outcome.is_none())
        .collect();
    if !pending
        .iter()
        .all(|node| node.is_full && !node.may_stop_first)
    {
        return;
    }
    if has_failed {
        for node in pending {
            node.outcome = Some(Outcome::Skipped);
        }
    } else if let Some(next) = pending.first_mut() {
        next.may_stop_first = true;
    }
}

fn stalled() -> Failure {
    let message = format!(
        "no replacement began to start within {} minutes, because an old instance is still stopping, or the node lacks capacity",
        STALLED_MAX.as_secs() / 60
    );
    Failure::new(
        ErrorCode::Overloaded,
        Component::Provider,
        Effect::Refused,
        message,
    )
}

#[cfg(test)]
mod tests;
