//! The number of invocations on this node, which the invoker counts and the router reports to peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Counts invocations running or waiting on this node; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct InFlight(Arc<AtomicU32>);

/// Counts one invocation as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<AtomicU32>);

impl InFlight {
    /// The number of invocations in flight.
    pub fn count(&self) -> u32 {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn track(&self) -> InFlightGuard {
        self.0.fetch_add(1, Ordering::AcqRel);
        InFlightGuard(Arc::clone(&self.0))
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
