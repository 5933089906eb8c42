//! Tracks whether this node can accept more work: its CPU load, its failed starts and its drain state.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster::membership::Processors;
use parking_lot::Mutex;
use protocol::api::DrainProgress;
use protocol::{Function, FunctionId, InstanceKey, Space};
use providers::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::failures::PoolFailures;
use crate::processors::{CpuMeter, Pressure};

/// How long other nodes are preferred after a failed start, before this one is tried again.
const PROBLEM_LASTS: Duration = Duration::from_secs(30);

/// The condition of this node; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Condition(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    meter: Arc<dyn CpuMeter>,
    /// A lock-free copy for the warm path.
    is_saturated: AtomicBool,
    /// Whether the node shuts down. Never reset.
    is_leaving: AtomicBool,
    /// Whether an admin has drained the node, also during the handoff.
    is_marked: AtomicBool,
    /// Whether `State::drain` is set, for the invoker.
    is_drained: AtomicBool,
    /// Whether peers may still forward calls, although the node has begun to drain.
    serves_peers: AtomicBool,
    pool_failures: PoolFailures,
    streams_closing: CancellationToken,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    pressure: Pressure,
    processors: Processors,
    fault: Option<StartFailures>,
    drain: Option<DrainProgress>,
    handoff_targets: HashMap<InstanceKey, u32>,
}

/// The starts that failed because of the node since the last successful one.
#[derive(Debug)]
struct StartFailures {
    function: (Space, FunctionId),
    /// Whether a second function failed too. A single one may itself be at fault, for example with an image too large
    /// for any disk.
    is_confirmed: bool,
    message: String,
    at: Instant,
}

impl Condition {
    pub(crate) fn new(meter: Arc<dyn CpuMeter>) -> Self {
        let condition = Self(Arc::new(Shared {
            meter,
            is_saturated: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            is_marked: AtomicBool::new(false),
            is_drained: AtomicBool::new(false),
            serves_peers: AtomicBool::new(false),
            pool_failures: PoolFailures::default(),
            streams_closing: CancellationToken::new(),
            state: Mutex::default(),
        }));
        condition.measure(0.0);
        condition
    }

    /// Samples the CPU load, and records the cores that busy and starting instances request.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the casts saturate, and gossip needs no fractions"
    )]
    pub(crate) fn measure(&self, asked: f64) {
        let sample = self.0.meter.sample();
        let mut state = self.0.state.lock();
        state.pressure.add(sample.utilization);
        let Pressure { mean, is_saturated } = state.pressure;
        state.processors = Processors {
            total_millis: ((sample.processors * 1000.0).round() as u32).max(1),
            asked_millis: (asked * 1000.0).round() as u32,
            // Rounded to steps of ten, so that noise causes no gossip.
            pressure_percent: (mean * 10.0).round() as u8 * 10,
            is_saturated,
        };
        self.0.is_saturated.store(is_saturated, Ordering::Relaxed);
    }

    /// The last measurement.
    pub(crate) fn processors(&self) -> Processors {
        self.0.state.lock().processors
    }

    pub(crate) fn is_saturated(&self) -> bool {
        self.0.is_saturated.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_leaving(&self) {
        self.0.is_leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.0.is_leaving.load(Ordering::Relaxed) || self.0.is_marked.load(Ordering::Relaxed)
    }

    /// Sets how many instances of each pool the peers should have before this node stops its own.
    pub(crate) fn set_handoff_targets(&self, targets: HashMap<InstanceKey, u32>) {
        self.0.state.lock().handoff_targets = targets;
    }

    /// The target of a pool; 0 unless the node is leaving.
    pub(crate) fn handoff_target(&self, key: InstanceKey) -> u32 {
        if !self.is_leaving() {
            return 0;
        }
        let state = self.0.state.lock();
        state.handoff_targets.get(&key).copied().unwrap_or(0)
    }

    /// Like [`Self::begin_leaving`], until [`Self::set_drain`] undoes it.
    pub(crate) fn mark_for_drain(&self) {
        self.0.is_marked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_drain(&self, drain: Option<DrainProgress>) {
        self.0.is_marked.store(drain.is_some(), Ordering::Relaxed);
        self.0.is_drained.store(drain.is_some(), Ordering::Relaxed);
        self.0.state.lock().drain = drain;
    }

    pub(crate) fn drain(&self) -> Option<DrainProgress> {
        self.0.state.lock().drain.clone()
    }

    /// Whether an admin's drain keeps instances off this node.
    pub(crate) fn is_drained(&self) -> bool {
        self.0.is_drained.load(Ordering::Relaxed)
    }

    /// Whether peers may still forward calls, although the node has begun to drain.
    pub(crate) fn serves_peers(&self) -> bool {
        self.0.serves_peers.load(Ordering::Acquire)
    }

    pub(crate) fn set_serves_peers(&self, serves_peers: bool) {
        self.0.serves_peers.store(serves_peers, Ordering::Release);
    }

    /// Cancelled when WebSockets and event streams must close without a grace period.
    pub(crate) fn streams_closing(&self) -> &CancellationToken {
        &self.0.streams_closing
    }

    /// Records the outcome of an instance start.
    pub(crate) fn note_start(&self, function: &Function, error: Option<&Error>) {
        let mut state = self.0.state.lock();
        match error {
            None => state.fault = None,
            Some(error @ Error::NodeFault { .. }) => {
                let function = (function.space.clone(), function.function_id.clone());
                let earlier = state.fault.take();
                state.fault = Some(StartFailures {
                    is_confirmed: earlier
                        .is_some_and(|fault| fault.is_confirmed || fault.function != function),
                    function,
                    message: error.to_string(),
                    at: Instant::now(),
                });
            }
            Some(_) => {}
        }
    }

    /// The recent failures of each pool, whether or not the node caused them.
    pub(crate) fn pool_failures(&self) -> &PoolFailures {
        &self.0.pool_failures
    }

    /// Why instances cannot start here now.
    pub(crate) fn problem(&self) -> Option<String> {
        let state = self.0.state.lock();
        let fault = state.fault.as_ref()?;
        let is_current = fault.is_confirmed && fault.at.elapsed() < PROBLEM_LASTS;
        is_current.then(|| fault.message.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{FakeMeter, function};

    #[tokio::test(start_paused = true)]
    async fn node_has_a_problem_while_starts_of_several_functions_fail_because_of_it() {
        let condition = Condition::new(Arc::new(FakeMeter::default()));
        let fail = |id: &str, error: &Error| {
            condition.note_start(&function(id, &json!({})), Some(error));
        };
        let broken = Error::unreachable("it exited");
        let full = Error::node_fault("disk full");
        fail("a", &broken);
        fail("b", &broken);
        fail("c", &full);
        fail("c", &full);
        assert_eq!(
            condition.problem(),
            None,
            "broken functions are not its fault"
        );
        fail("d", &full);
        assert!(condition.problem().unwrap().contains("disk full"));
        tokio::time::advance(PROBLEM_LASTS).await;
        assert_eq!(condition.problem(), None, "it is tried again");
        fail("d", &full);
        assert!(condition.problem().is_some());
        condition.note_start(&function("e", &json!({})), None);
        assert_eq!(condition.problem(), None);
    }
}
