//! Remembers why the instances of each pool recently failed to start or failed their health check.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::InstanceKey;
use tokio::time::Instant;

/// How long a failure is remembered. A function that scales to zero is only started again by its next call.
const KEPT_FOR: Duration = Duration::from_hours(1);
/// Starts that fail within this time of each other were concurrent, not retries.
const RETRY_GAP_MIN: Duration = Duration::from_secs(1);

/// The recent failures of this node's pools; cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct PoolFailures(Arc<Mutex<HashMap<InstanceKey, PoolFailure>>>);

/// The failures of one pool since an instance last started or recovered.
#[derive(Debug, Clone)]
pub(crate) struct PoolFailure {
    pub(crate) kind: FailureKind,
    /// The cause of the last failure.
    pub(crate) cause: String,
    first_at: Instant,
    last_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    Start,
    HealthCheck,
}

impl PoolFailures {
    pub(crate) fn add(&self, key: InstanceKey, kind: FailureKind, cause: String) {
        let now = Instant::now();
        let mut failures = self.0.lock();
        let failure = PoolFailure {
            kind,
            cause,
            first_at: failures.get(&key).map_or(now, |earlier| earlier.first_at),
            last_at: now,
        };
        failures.insert(key, failure);
    }

    pub(crate) fn clear(&self, key: InstanceKey) {
        self.0.lock().remove(&key);
    }

    /// Drops the failures that have expired or whose pool is gone, and returns the others.
    pub(crate) fn recent(
        &self,
        exists: impl Fn(InstanceKey) -> bool,
    ) -> HashMap<InstanceKey, PoolFailure> {
        let mut failures = self.0.lock();
        failures.retain(|key, failure| exists(*key) && failure.last_at.elapsed() < KEPT_FOR);
        failures.clone()
    }
}

impl PoolFailure {
    /// Whether a retry has failed too.
    pub(crate) fn is_repeated(&self) -> bool {
        self.last_at >= self.first_at + RETRY_GAP_MIN
    }
}
