//! Describes the standby instances that a planned change needs before it is stored. The `releases` crate asks for them, and
//! the `actors` crate starts them. See docs/adr/0042.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use futures_util::future::{BoxFuture, pending};
use protocol::{Failure, Function, FunctionId, InstanceKey, NodeId, SecretRecord, Workload};

/// A record that is about to take over the calls of others.
#[derive(Debug, Clone)]
pub struct Replacement {
    /// The new record or version.
    pub function: Arc<Function>,
    /// The new values of its secrets.
    pub secrets: Vec<SecretRecord>,
    /// The instance keys of the records whose calls it takes over.
    pub replaces: Vec<InstanceKey>,
    /// The part of those calls that it takes over, from 0 to 1.
    pub share: f64,
    /// Whether an instance must start even if there is none to replace. For a `stdio` record, a node only gets ready to run it.
    pub is_required: bool,
    /// Whether an old instance may stop first if no node has capacity for both.
    pub may_stop_first: bool,
}

/// A replacement has no ready instance.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the new version of function {function_id} is not ready: {}", failure.message)]
pub struct ReplacementError {
    pub function_id: FunctionId,
    pub failure: Failure,
}

/// The ready instances of a change. They stop after a few seconds, unless the change is stored or `renewal` is polled.
pub struct StandbyInstances {
    /// A node that has an instance of the first replacement that needed one; `None` if none did.
    pub node: Option<NodeId>,
    /// Notes for the user.
    pub notes: Vec<String>,
    pub renewal: BoxFuture<'static, Infallible>,
}

impl Replacement {
    /// A record that takes over all calls of other records.
    pub fn new(function: Arc<Function>, replaces: impl IntoIterator<Item = InstanceKey>) -> Self {
        Self {
            function,
            secrets: Vec::new(),
            replaces: replaces.into_iter().collect(),
            share: 1.0,
            is_required: false,
            may_stop_first: true,
        }
    }

    /// Whether a function has instances that can wait for calls beside the old ones. A worker would take real work, and volumes
    /// cannot be mounted twice.
    pub fn is_possible_for(function: &Function) -> bool {
        function.is_pooled() && !Workload::of(function).is_resident()
    }
}

/// No instance was needed.
impl Default for StandbyInstances {
    fn default() -> Self {
        Self {
            node: None,
            notes: Vec::new(),
            renewal: Box::pin(pending()),
        }
    }
}

impl fmt::Debug for StandbyInstances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StandbyInstances")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
