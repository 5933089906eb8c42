//! A clock whose times stay valid after a restart, and that does not jump while the process runs.

use std::time::Duration;

use support::clock::{now, retention_lag_ms, steady_offset_us, steps_us};
use tokio::time::Instant;

use super::Delivery;
use super::record::micros;

/// Starts at the first known cluster time and then follows the monotonic clock, so that a jump in the cluster time
/// expires no lease or backoff.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    wall: u64,
    offset_us: i64,
    started: Instant,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            wall: from_cluster_time(micros(now())),
            offset_us: steady_offset_us(),
            started: Instant::now(),
        }
    }

    /// Microseconds since 1970.
    pub(super) fn now(&self) -> u64 {
        self.started_at()
            + u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX / 2)
    }

    /// The instant at which this clock shows `micros`.
    pub(super) fn instant(&self, micros: u64) -> Instant {
        // Clamp to a year ahead, which is effectively never and cannot overflow.
        const YEAR: u64 = 31_536_000_000_000;
        let offset = micros.saturating_sub(self.started_at());
        let offset_max = self.started.elapsed() + Duration::from_micros(YEAR);
        self.started + Duration::from_micros(offset).min(offset_max)
    }

    fn started_at(&self) -> u64 {
        self.wall
            .saturating_add_signed(steady_offset_us() - self.offset_us)
    }
}

/// Converts a cluster time to the queue's clock. Both are microseconds since the Unix epoch.
pub(super) fn from_cluster_time(micros: u64) -> u64 {
    micros.saturating_add_signed(-steps_us())
}

/// When a new delivery is due, by the clock.
pub(super) fn due_of(delivery: &Delivery) -> u64 {
    let not_before = delivery.not_before.map(micros);
    not_before.map_or(0, from_cluster_time)
}

/// Extra retention for dead letters, in microseconds, while the cluster time is unknown or suspect.
pub(super) fn retention_lag() -> u64 {
    retention_lag_ms().saturating_mul(1000)
}
