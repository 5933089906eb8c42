//! What a restart asks of a node's executor, and how far the node is.

use protocol::{Failure, FunctionId, Space};
use serde::{Deserialize, Serialize};

/// Asks a node to replace all instances of a function. It continues for as long as the request is repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestartRequest {
    /// The same for all requests of one restart.
    pub(crate) id: u64,
    pub(crate) space: Space,
    pub(crate) function_id: FunctionId,
    /// Whether the node may stop an old instance to make space for its replacement.
    pub(crate) may_stop_first: bool,
}

/// A node's response to a [`RestartRequest`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RestartReport {
    /// The instances that the restart found.
    pub(crate) instances: u32,
    pub(crate) phase: Phase,
    /// Whether an instance was stopped before its replacement started.
    pub(crate) has_stopped_first: bool,
    /// Why a replacement did not start. The node has given up then.
    pub(crate) failure: Option<Failure>,
}

/// What a node is doing for a restart. If several versions are running, it reports the last of their phases in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Done,
    /// No replacement fits beside the old instances.
    Full,
    /// A replacement waits for a start permit, or for an instance to stop.
    Waiting,
    Starting,
}

impl RestartReport {
    /// Adds the report of another version.
    pub(crate) fn merge(&mut self, other: Self) {
        self.instances += other.instances;
        self.phase = self.phase.max(other.phase);
        self.has_stopped_first |= other.has_stopped_first;
        self.failure = self.failure.take().or(other.failure);
    }
}
