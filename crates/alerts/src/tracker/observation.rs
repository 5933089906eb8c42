//! What one round of checks has found, and what it could have missed.

use std::collections::BTreeSet;

use protocol::api::Findings;

use super::alert::{Alert, CONFIRM_ROUNDS};
use crate::{DRAINS_CHECK, NODES_CHECK};

/// A check is missing from a report if it no longer applies, but also if one of its probes timed out.
pub(super) const SKIPPED_CHECK_ROUNDS: u32 = 2 * CONFIRM_ROUNDS;

/// The input of one round.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    pub(crate) report: Findings,
    /// The names of the nodes that gossip reports as dead.
    pub(crate) dead: BTreeSet<String>,
    /// The names of the nodes that started too recently to have noticed all their problems.
    pub(crate) starting: BTreeSet<String>,
    /// Whether checks may be missing because the store is unreachable or the round timed out.
    pub(crate) is_incomplete: bool,
    pub(crate) now_ms: u64,
}

impl Observation {
    /// The names of the nodes that did not run their checks.
    pub(super) fn silent_nodes(&self) -> BTreeSet<String> {
        let findings = self.report.findings.iter();
        let about_nodes = findings.filter(|finding| finding.check == NODES_CHECK);
        let unchecked = about_nodes.filter_map(|finding| finding.node.as_ref());
        unchecked.chain(&self.dead).cloned().collect()
    }

    /// For how many rounds like this one an improvement must last. Returns `None` if this round proves nothing.
    pub(super) fn improvement_rounds(
        &self,
        alert: &Alert,
        silent: &BTreeSet<String>,
    ) -> Option<u32> {
        let is_unknown = match alert.finding.node.as_ref() {
            // The store says which nodes are drained, whether or not they respond.
            Some(_) if alert.finding.check == DRAINS_CHECK => false,
            Some(node) if alert.seen_without.contains(node) => false,
            Some(node) => silent.contains(node) || self.starting.contains(node),
            // Any node may have reported it.
            None => !self.starting.is_empty() || !silent.is_subset(&alert.seen_without),
        };
        if is_unknown {
            None
        } else if self.report.checks.contains(&alert.finding.check) {
            Some(CONFIRM_ROUNDS)
        } else {
            (!self.is_incomplete && silent.is_empty()).then_some(SKIPPED_CHECK_ROUNDS)
        }
    }
}
