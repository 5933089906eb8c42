//! Decides from the nodes' reports whether a replacement is ready, and which node must try harder. It does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use catalog::replacement::Replacement;
use peer_requests::Body;
use protocol::{Component, Effect, ErrorCode, Failure, Function, NodeId};
use tokio::time::Instant;

use crate::instances::standby::{StandbyReport, StandbyRequest, StandbyState, Urgency};

#[cfg(test)]
mod tests;

/// How long gossip has to tell all nodes of a ready instance.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a change waits for a node that does not respond. This outlasts the pause of 4 s that a cluster must tolerate.
const UNHEARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one replacement across the cluster.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) replacement: Replacement,
    /// Distinguishes its requests from the requests of other changes for the same record.
    change: u64,
    /// The node that handles the change.
    coordinator: NodeId,
    request_bytes: usize,
    nodes: BTreeMap<NodeId, NodeProgress>,
    /// Whether any node has had an instance to replace.
    has_old: bool,
    ready_since: Option<Instant>,
}

/// The outcome of asking one node.
#[derive(Debug)]
pub(super) enum Response {
    Report(StandbyReport),
    Unheard {
        /// Whether gossip says that the node has an instance to replace.
        has_old: bool,
        /// Whether asking again can help.
        may_respond: bool,
    },
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// No instance is running that the change would replace.
    Unneeded,
    Pending,
    Ready,
    Failed(Failure),
}

#[derive(Debug)]
struct NodeProgress {
    /// The node's last report, or what is assumed while it is unheard.
    report: StandbyReport,
    urgency: Urgency,
    unheard_since: Option<Instant>,
}

impl Progress {
    pub(super) fn new(replacement: Replacement, coordinator: NodeId) -> Self {
        let mut progress = Self {
            replacement,
            change: rand::random(),
            coordinator,
            request_bytes: 0,
            nodes: BTreeMap::new(),
            has_old: false,
            ready_since: None,
        };
        progress.request_bytes = progress.request(&progress.coordinator).encode().len();
        progress
    }

    pub(super) fn request(&self, node: &NodeId) -> StandbyRequest {
        let replacement = &self.replacement;
        let urgency = self.nodes.get(node).map(|node| node.urgency);
        let urgency = urgency.unwrap_or_default();
        // An instance that replaces nothing only proves that the record starts, so its node may evict it afterwards.
        let is_proof = urgency > Urgency::Normal && !self.has_old;
        StandbyRequest {
            change: self.change,
            function: Function::clone(&replacement.function),
            secrets: replacement.secrets.clone(),
            replaces: if is_proof {
                Vec::new()
            } else {
                replacement.replaces.clone()
            },
            share: replacement.share,
            urgency,
        }
    }

    /// The approximate size of each encoded request.
    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Records the responses of all live nodes.
    ///
    /// An unheard node is not a node without instances. It keeps its last report for a while, or counts as starting if it has an
    /// old instance. After that it counts as unable, so that another node has to prove that the record starts.
    pub(super) fn update(
        &mut self,
        responses: impl IntoIterator<Item = (NodeId, Response)>,
        now: Instant,
    ) {
        let mut earlier = std::mem::take(&mut self.nodes);
        for (id, response) in responses {
            let last = earlier.remove(&id);
            let urgency = last.as_ref().map(|last| last.urgency).unwrap_or_default();
            let (report, unheard_since) = match response {
                Response::Report(report) => (report, None),
                Response::Unheard {
                    has_old,
                    may_respond,
                } => {
                    let since = last.as_ref().and_then(|last| last.unheard_since);
                    let since = since.unwrap_or(now);
                    let is_awaited = may_respond && now < since + UNHEARD_TIMEOUT;
                    let report = match last {
                        Some(last) if is_awaited => last.report,
                        None if is_awaited && has_old => assumed(true, StandbyState::Starting),
                        _ => assumed(has_old, StandbyState::Unable),
                    };
                    (report, Some(since))
                }
            };
            self.has_old |= report.old > 0;
            let node = NodeProgress {
                report,
                urgency,
                unheard_since,
            };
            self.nodes.insert(id, node);
        }
    }

    /// One ready instance is enough if the others failed or do not fit. They start after the switch has freed the old ones' memory.
    pub(super) fn advance(&mut self, now: Instant) -> Verdict {
        let reports = || self.nodes.values().map(|node| &node.report);
        if !self.has_old && !self.replacement.is_required {
            return Verdict::Unneeded;
        }
        if reports().any(|report| report.state == StandbyState::Starting) {
            return Verdict::Pending;
        }
        if reports().any(|report| report.ready > 0) {
            let is_late = now >= *self.ready_since.get_or_insert(now) + ROUTE_TIMEOUT;
            let is_known = reports().all(|report| report.has_route);
            return if is_known || is_late || !self.has_old {
                Verdict::Ready
            } else {
                Verdict::Pending
            };
        }
        let failures = reports().filter_map(|report| match &report.state {
            StandbyState::Failed(failure) => Some(failure),
            _ => None,
        });
        // A program that fails to start would fail on every node.
        let failure = failures
            .max_by_key(|failure| failure.code == ErrorCode::StartFailed)
            .cloned();
        let is_final =
            (failure.as_ref()).is_some_and(|failure| failure.code == ErrorCode::StartFailed);
        if !is_final && self.raise_urgency() {
            return Verdict::Pending;
        }
        Verdict::Failed(failure.unwrap_or_else(|| self.shortage()))
    }

    /// A node that has a ready instance, preferably one that has just responded.
    pub(super) fn ready_node(&self) -> Option<&NodeId> {
        let ready = self.nodes.iter().filter(|(_, node)| node.report.ready > 0);
        let best = ready.min_by_key(|(_, node)| node.unheard_since);
        best.map(|(id, _)| id)
    }

    /// Whether a node was told to stop an old instance first.
    pub(super) fn has_stopped_first(&self) -> bool {
        let mut nodes = self.nodes.values();
        nodes.any(|node| node.urgency == Urgency::StopFirst)
    }

    /// The unheard nodes whose old instances got no replacements.
    pub(super) fn skipped_nodes(&self) -> impl Iterator<Item = &NodeId> {
        let skipped = self.nodes.iter().filter(|(_, node)| {
            node.unheard_since.is_some() && node.report.old > 0 && node.report.ready == 0
        });
        skipped.map(|(id, _)| id)
    }

    /// Makes one more node try harder, and returns whether any was left. Every node that can run the function is tried before
    /// any stops an old instance. Among those with capacity, nodes with an old instance go first, and then the coordinator,
    /// which probably has the image.
    fn raise_urgency(&mut self) -> bool {
        let may_stop_first = self.replacement.may_stop_first;
        let coordinator = &self.coordinator;
        let options = self.nodes.iter_mut().filter_map(|(id, node)| {
            let report = &node.report;
            let urgency = match (&report.state, node.urgency) {
                (StandbyState::Complete | StandbyState::Full, Urgency::Normal) => Urgency::Required,
                (StandbyState::Full, Urgency::Required) if may_stop_first && report.old > 0 => {
                    Urgency::StopFirst
                }
                _ => return None,
            };
            let is_full = report.state == StandbyState::Full;
            Some(((urgency, is_full, report.old == 0, id != coordinator), node))
        });
        let Some(((urgency, ..), node)) = options.min_by_key(|(rank, _)| *rank) else {
            return false;
        };
        node.urgency = urgency;
        true
    }

    fn shortage(&self) -> Failure {
        let mut nodes = self.nodes.values();
        let is_full = nodes.any(|node| node.report.state == StandbyState::Full);
        let memory_mb = self.replacement.function.limits().memory_mb;
        let (code, message) = if is_full {
            let message = format!(
                "no node has capacity for another instance of {memory_mb} MiB (executor.memory_max)"
            );
            (ErrorCode::Overloaded, message)
        } else {
            let message =
                "no reachable node runs this type of function and has the labels of its placement";
            (ErrorCode::EngineUnavailable, message.to_owned())
        };
        Failure::new(code, Component::Provider, Effect::Refused, message)
    }
}

/// The report that stands in for an unheard node.
fn assumed(has_old: bool, state: StandbyState) -> StandbyReport {
    StandbyReport {
        old: has_old.into(),
        ready: 0,
        has_route: true,
        state,
    }
}
