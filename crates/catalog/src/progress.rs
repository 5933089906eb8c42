//! Stores the last processed slot of each schedule. Every update is conditional on the revision that was read.

use protocol::schedule::Plan;
use protocol::{Generation, NodeId};
use serde::{Deserialize, Serialize};
use store::Entry;

/// The prefix of the records; a record's key is `scheduler/progress/<space>/<id>`.
pub const PROGRESS_PREFIX: &str = "scheduler/progress/";

/// A stored time this far in the future was written by a clock that has since been corrected.
pub const SET_BACK_MIN_MS: u64 = 60_000;

/// How far a schedule has been processed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Slots up to this moment are processed, in milliseconds since 1970. It decreases only after a clock was corrected.
    pub until_ms: u64,
    /// The node that is firing the slot at `until_ms`, or `None` once the event is queued.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<SlotClaim>,
    /// The slot that was fired last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fired: Option<FiredSlot>,
}

/// A node that is firing a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlotClaim {
    /// The node.
    pub node: NodeId,
    /// The node's incarnation. A restarted node does not remember the claim.
    pub generation: Generation,
    /// When the slot was claimed, in cluster time.
    pub at_ms: u64,
}

/// A slot that was fired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FiredSlot {
    /// The slot.
    pub slot_ms: u64,
    /// When the slot's event was queued.
    pub at_ms: u64,
    /// The `--name` of the node that fired the slot.
    pub node: String,
}

/// The last finished run of a schedule, if it failed. It is the field `failed` of the record at [`run_key`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedRun {
    /// When the run failed, in cluster time.
    pub at_ms: u64,
    /// Why the run failed. It may contain the function's output.
    pub error: String,
}

impl FailedRun {
    /// Reads the failure from the record of a run.
    pub fn read(entry: &Entry) -> Option<Self> {
        #[derive(Deserialize)]
        struct Run {
            failed: Option<FailedRun>,
        }
        entry.decode::<Run>().ok()?.failed
    }
}

impl Progress {
    /// Whether a fast clock has marked several future slots as processed, in which case the schedule starts over. A
    /// single such slot counts as having fired early, and is not repeated.
    pub fn is_from_the_future(&self, plan: &Plan, now_ms: u64) -> bool {
        let second_slot = || plan.next_after(plan.next_after(now_ms)?);
        self.until_ms > now_ms + SET_BACK_MIN_MS
            && second_slot().is_some_and(|slot_ms| slot_ms <= self.until_ms)
    }

    /// Encodes the record that replaces `stored`, which is empty for the first one.
    pub fn write(&self, stored: &[u8]) -> bytes::Bytes {
        protocol::stored::rewrite(stored, self).into()
    }
}

/// The key of a schedule's progress.
pub(crate) fn progress_key(space: &str, id: &str) -> String {
    format!("{PROGRESS_PREFIX}{space}/{id}")
}

/// The prefix of the keys from [`run_key`].
pub const RUNS_PREFIX: &str = "scheduleruns/";

/// The key of a schedule's unfinished or failed run. No node watches these keys.
pub fn run_key(space: &str, id: &str) -> String {
    format!("{RUNS_PREFIX}{space}/{id}")
}

/// The prefix of a space's keys.
pub(crate) fn progress_prefix(space: &str) -> String {
    format!("{PROGRESS_PREFIX}{space}/")
}
