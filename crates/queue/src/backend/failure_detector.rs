//! Tells a queue which of the other nodes are dead.

use std::fmt;

use protocol::{Generation, NodeId};

/// Knows which other nodes are dead, so that their deliveries are taken over before their sessions expire.
pub trait FailureDetector: Send + Sync + fmt::Debug + 'static {
    /// Whether this generation of a node is dead.
    fn is_dead(&self, node: &NodeId, generation: Generation) -> bool;
}
