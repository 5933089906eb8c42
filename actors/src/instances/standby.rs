//! The messages with which a planned change asks a node for standby instances. See docs/adr/0042.

use protocol::{Failure, Function, InstanceKey, SecretRecord};
use serde::{Deserialize, Serialize};

/// Asks a node to have instances of a record ready before calls are routed to it. The instances stay for as long as the request
/// is repeated, and a little longer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StandbyRequest {
    /// The same for all requests of one change.
    pub(crate) change: u64,
    /// The record, which may not be stored yet.
    pub(crate) function: Function,
    /// Encrypted values that are not stored yet.
    pub(crate) secrets: Vec<SecretRecord>,
    /// The pools whose calls the record takes over.
    pub(crate) replaces: Vec<InstanceKey>,
    /// The part of those calls that it takes over, from 0 to 1.
    pub(crate) share: f64,
    pub(crate) urgency: Urgency,
}

/// How far a node goes to start a standby instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Urgency {
    /// Replace the node's own instances, as far as there is capacity.
    #[default]
    Normal,
    /// Start at least one, because no other node has.
    Required,
    /// Start at least one, even if an old instance must stop first.
    StopFirst,
}

/// A node's response to a [`StandbyRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StandbyReport {
    /// The instances of the replaced pools that are in use on the node.
    pub(crate) old: u32,
    /// The instances of the new record that are ready on the node.
    pub(crate) ready: u32,
    /// Whether the node knows of a ready instance anywhere, so that it would not start another one for a call.
    pub(crate) has_route: bool,
    pub(crate) state: StandbyState,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum StandbyState {
    /// The node cannot run the record.
    Unable,
    /// The node has all the instances that it was asked for, which may be none.
    Complete,
    Starting,
    /// The node has no capacity for another instance.
    Full,
    Failed(Failure),
}
