//! Asks all nodes for the standby instances of a planned change, until they are ready. `progress.rs` decides what each node
//! is asked. See docs/adr/0042.

use std::convert::Infallible;
use std::time::Duration;

use catalog::Reader;
use catalog::registry::Registry;
use catalog::replacement::{Replacement, ReplacementError, StandbyInstances};
use futures_util::future::join_all;
use peer_requests::{Error as PeerError, PeerRequest, Peers, Rejection};
use protocol::time::duration_ms;
use protocol::{ClusterVersion, Component, Effect, ErrorCode, Failure, InstanceKey, NodeId};
use support::Backoff;
use tokio::time::{Instant, sleep};

mod progress;

use self::progress::{Progress, Response, Verdict};
use crate::actor_table::ActorTable;
use crate::executor;
use crate::instances::Pools;
use crate::instances::standby::{StandbyReport, StandbyState};
use crate::requests::Standby;
use crate::router::{PeerRoute, RouteTable};

/// The size of a message with several requests. A node of version 0.2 reads no more, and the rest is a margin.
const BATCH_BYTES_MAX: usize = peer_requests::SMALL - 4096;

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(250));

/// How often ready instances are asked for, so that they stay.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a change may wait for capacity and for other starts, in addition to its own start timeout.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Starts replacements on all nodes, and handles the requests of peers that do; cheap to clone.
#[derive(Debug, Clone)]
pub struct Replacements {
    pub(crate) node_id: NodeId,
    pub(crate) registry: Reader<Registry>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) peers: Peers,
    pub(crate) actor_table: ActorTable,
    /// `node.start_timeout`.
    pub(crate) start_timeout: Duration,
}

impl Replacements {
    /// Whether some node has an instance of a record, as far as gossip says.
    pub fn is_running(&self, key: InstanceKey) -> bool {
        let routes = self.routes.load();
        let mut paused = routes.possibly_paused(Instant::now());
        self.has_instance(None, key)
            || routes.instances(key) > 0
            || paused.any(|route| self.has_instance(Some(route), key))
    }

    /// Starts the replacements that are needed, and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a replacement has no ready instance.
    ///
    /// # Cancel safety
    /// Safe: the new instances stop by themselves.
    pub async fn start(
        &self,
        mut replacements: Vec<Replacement>,
    ) -> Result<StandbyInstances, ReplacementError> {
        replacements.retain(|new| {
            let preview = self.registry.load().preview(&new.function, &new.secrets);
            new.is_required
                || (Replacement::is_possible_for(&new.function) && new.replaces != [preview.key])
        });
        let start_timeouts = replacements
            .iter()
            .map(|replacement| replacement.function.start_timeout(self.start_timeout));
        let until = Instant::now() + start_timeouts.max().unwrap_or_default() + WAIT_MAX;
        let progress = |replacement| Progress::new(replacement, self.node_id.clone());
        let mut all: Vec<_> = replacements.into_iter().map(progress).collect();
        let mut pauses = PAUSES;
        loop {
            // Replacements that are ready are asked for too, so that their instances stay.
            self.ask_all_nodes(&mut all).await;
            if !advance_all(&mut all, until)? {
                break;
            }
            pauses.sleep().await;
        }
        Ok(StandbyInstances {
            node: all.first().and_then(Progress::ready_node).cloned(),
            notes: all.iter().flat_map(|done| self.notes(done)).collect(),
            renewal: Box::pin(self.clone().renew(all)),
        })
    }

    /// Passes the requests of a change to this node's executor.
    pub(crate) async fn answer(&self, request: Standby) -> Result<Vec<StandbyReport>, String> {
        let executor = self.actor_table.executor();
        let executor = executor.ok_or("the executor is not running")?;
        let timeout_ms = duration_ms(Standby::KIND.timeout());
        ractor::call_t!(executor, executor::Message::Standby, timeout_ms, request.0)
            .map_err(|_| "the executor did not respond".to_owned())
    }

    async fn renew(self, mut all: Vec<Progress>) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            self.ask_all_nodes(&mut all).await;
        }
    }

    async fn ask_all_nodes(&self, mut rest: &mut [Progress]) {
        let mut calls = Vec::new();
        while !rest.is_empty() {
            let len = batch_len(rest.iter().map(Progress::request_bytes));
            let (batch, tail) = rest.split_at_mut(len);
            calls.push(self.ask_for_batch(batch));
            rest = tail;
        }
        join_all(calls).await;
    }

    async fn ask_for_batch(&self, batch: &mut [Progress]) {
        let routes = self.routes.get();
        let mut calls = vec![self.ask(None, true, batch)];
        for route in routes.peers.values() {
            calls.push(self.ask(Some(route), route.is_usable(), batch));
        }
        for route in routes.possibly_paused(Instant::now()) {
            calls.push(self.ask(Some(route), false, batch));
        }
        let mut by_node = join_all(calls).await;
        let now = Instant::now();
        for progress in batch {
            let responses = by_node.iter_mut().filter_map(Iterator::next);
            progress.update(responses, now);
        }
    }

    /// Asks a peer, or this node if there is no route. Returns a response for each replacement.
    async fn ask(
        &self,
        route: Option<&PeerRoute>,
        is_reachable: bool,
        batch: &[Progress],
    ) -> std::vec::IntoIter<(NodeId, Response)> {
        let node = route.map_or(&self.node_id, |route| &route.peer.id);
        let requests = batch.iter().map(|progress| progress.request(node));
        let request = Standby(requests.collect());
        let (reports, may_respond) = match route {
            None => (self.answer(request).await.ok(), true),
            Some(route) if !is_reachable => (None, !route.state.is_draining),
            Some(_) => match self.peers.ask(node, &request).await {
                Ok(reports) => (Some(reports), true),
                Err(PeerError::Rejected {
                    rejection: Rejection::TooLarge,
                    ..
                }) => (None, false),
                Err(_) => (None, true),
            },
        };
        // A node of version 0.2 cannot run a `stdio` record that is not stored.
        let is_old = route.is_some_and(|route| route.state.cluster_version < ClusterVersion::V0_3);
        let mut reports = reports.into_iter().flatten();
        let mut responses = Vec::new();
        for progress in batch {
            let replacement = &progress.replacement;
            let response = match reports.next() {
                Some(report) if is_old && !replacement.function.is_pooled() => {
                    let state = StandbyState::Unable;
                    Response::Report(StandbyReport { state, ..report })
                }
                Some(report) => Response::Report(report),
                None => Response::Unheard {
                    has_old: (replacement.replaces.iter())
                        .any(|key| self.has_instance(route, *key)),
                    may_respond,
                },
            };
            responses.push((node.clone(), response));
        }
        responses.into_iter()
    }

    /// Whether a peer has gossiped a record or recently got calls for it. Without a route, whether this node has an instance.
    fn has_instance(&self, route: Option<&PeerRoute>, key: InstanceKey) -> bool {
        match route {
            // The counts would miss an instance that started just before the peer's gossip stopped.
            Some(route) => route.slots(key).is_some(),
            None => (self.pools.load().get(key)).is_some_and(|pool| pool.instances() > 0),
        }
    }

    fn notes(&self, progress: &Progress) -> Vec<String> {
        let id = &progress.replacement.function.function_id;
        let stopped_first = progress.has_stopped_first().then(|| {
            format!("an old instance of function {id} was stopped before its replacement started, because no node has memory for both; calls may have waited or failed")
        });
        let skipped = progress.skipped_nodes().map(|node| {
            let name = self.peers.name_of(node);
            format!("node {name} could not be asked to replace its instances of function {id}, so calls may wait for more instances to start")
        });
        stopped_first.into_iter().chain(skipped).collect()
    }
}

/// How many of the first requests fit into one message. A larger request is sent alone.
fn batch_len(sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let fitting = sizes.take_while(|bytes| {
        total += bytes;
        total <= BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

/// Drops the replacements that are not needed, and returns whether any is still pending.
fn advance_all(all: &mut Vec<Progress>, until: Instant) -> Result<bool, ReplacementError> {
    let now = Instant::now();
    let mut is_pending = false;
    for mut progress in std::mem::take(all) {
        let failure = match progress.advance(now) {
            Verdict::Unneeded => continue,
            Verdict::Failed(failure) => failure,
            Verdict::Pending if now >= until => {
                let message = "it waited too long for memory, or for other starts to finish (executor.starts_max)";
                Failure::new(
                    ErrorCode::Overloaded,
                    Component::Provider,
                    Effect::Refused,
                    message,
                )
            }
            verdict => {
                is_pending |= verdict == Verdict::Pending;
                all.push(progress);
                continue;
            }
        };
        let function_id = progress.replacement.function.function_id.clone();
        return Err(ReplacementError {
            function_id,
            failure,
        });
    }
    Ok(is_pending)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_split_by_their_size() {
        for (sizes, expected) in [
            (&[300; 100][..], 100),
            (&[9_000; 8], 6),
            (&[70_000, 300], 1),
            (&[300, 70_000], 1),
        ] {
            assert_eq!(batch_len(sizes.iter().copied()), expected, "{sizes:?}");
        }
    }
}
