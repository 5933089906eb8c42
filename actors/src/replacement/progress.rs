//! Decides from the nodes' reports whether a replacement is ready, and which node must try harder. It does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::{Component, Effect, ErrorCode, Failure, NodeId};
use tokio::time::Instant;

use super::Replacement;
use crate::instances::standby::{StandbyReport, StandbyState, Urgency};

/// How long gossip has to tell all nodes of a ready instance.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one replacement across the cluster.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) replacement: Replacement,
    pub(super) reports: BTreeMap<NodeId, StandbyReport>,
    urgencies: BTreeMap<NodeId, Urgency>,
    ready_since: Option<Instant>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// No instance is running that the change would replace.
    Unneeded,
    Pending,
    Ready,
    Failed(Failure),
}

impl Progress {
    pub(super) fn new(replacement: Replacement) -> Self {
        Self {
            replacement,
            reports: BTreeMap::new(),
            urgencies: BTreeMap::new(),
            ready_since: None,
        }
    }

    pub(super) fn urgency(&self, node: &NodeId) -> Urgency {
        self.urgencies.get(node).copied().unwrap_or_default()
    }

    /// Whether a node was told to stop an old instance first.
    pub(super) fn has_stopped_first(&self) -> bool {
        self.urgencies
            .values()
            .any(|urgency| *urgency == Urgency::StopFirst)
    }

    /// One ready instance is enough if the others failed or do not fit. They start after the switch has freed the old ones' memory.
    pub(super) fn advance(&mut self, now: Instant) -> Verdict {
        let reports = || self.reports.values();
        self.replacement.is_required |= reports().any(|report| report.old > 0);
        if !self.replacement.is_required {
            return Verdict::Unneeded;
        }
        if reports().any(|report| report.state == StandbyState::Starting) {
            return Verdict::Pending;
        }
        if reports().any(|report| report.ready > 0) {
            let is_late = now >= *self.ready_since.get_or_insert(now) + ROUTE_TIMEOUT;
            let is_known = reports().all(|report| report.has_route);
            return if is_known || is_late {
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
        match self.next_node().filter(|_| !is_final) {
            Some((node, urgency)) => {
                self.urgencies.insert(node, urgency);
                Verdict::Pending
            }
            None => Verdict::Failed(failure.unwrap_or_else(|| self.shortage())),
        }
    }

    /// Tries every node that can run the function, those with an old instance first, before any stops an old instance.
    fn next_node(&self) -> Option<(NodeId, Urgency)> {
        let options = self.reports.iter().filter_map(|(node, report)| {
            let urgency = match (&report.state, self.urgency(node)) {
                (StandbyState::Complete | StandbyState::Full, Urgency::Normal) => Urgency::Required,
                (StandbyState::Full, Urgency::Required)
                    if self.replacement.may_stop_first && report.old > 0 =>
                {
                    Urgency::StopFirst
                }
                _ => return None,
            };
            let rank = (urgency, report.state == StandbyState::Full, report.old == 0);
            Some((rank, node, urgency))
        });
        let (_, node, urgency) = options.min()?;
        Some((node.clone(), urgency))
    }

    fn shortage(&self) -> Failure {
        let is_full = self
            .reports
            .values()
            .any(|report| report.state == StandbyState::Full);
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
