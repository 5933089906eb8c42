//! The number of invocations on this node, which the invoker counts and the router reports to peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// Counts invocations running or waiting on this node; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct InFlight(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// The invocations that began before and after [`InFlight::set_cutoff`].
    by_period: [AtomicU32; 2],
    is_past_cutoff: AtomicBool,
}

/// Counts one invocation as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    counts: Arc<Counts>,
    period: usize,
}

impl InFlight {
    /// The number of invocations in flight.
    pub fn count(&self) -> u32 {
        let counts = self.0.by_period.iter();
        counts.map(|count| count.load(Ordering::Acquire)).sum()
    }

    /// Counts later invocations separately, so that a shutdown can wait for the current ones while new ones keep arriving.
    pub(crate) fn set_cutoff(&self) {
        self.0.is_past_cutoff.store(true, Ordering::Release);
    }

    /// The number of invocations in flight that began before the cutoff.
    pub(crate) fn before_cutoff(&self) -> u32 {
        self.0.by_period[0].load(Ordering::Acquire)
    }

    pub(crate) fn track(&self) -> InFlightGuard {
        let period = usize::from(self.0.is_past_cutoff.load(Ordering::Acquire));
        self.0.by_period[period].fetch_add(1, Ordering::AcqRel);
        InFlightGuard {
            counts: Arc::clone(&self.0),
            period,
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.counts.by_period[self.period].fetch_sub(1, Ordering::AcqRel);
    }
}
