//! A clock whose times stay valid after a restart, and that does not jump while the process runs.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::record::micros;

/// The wall clock at the moment when the queue was opened, advanced by the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    wall: u64,
    started: Instant,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            wall: micros(SystemTime::now()),
            started: Instant::now(),
        }
    }

    /// Microseconds since 1970.
    pub(super) fn now(&self) -> u64 {
        self.wall + u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX / 2)
    }

    /// The instant at which this clock shows `micros`.
    pub(super) fn instant(&self, micros: u64) -> Instant {
        // At most a year ahead, which is as good as never and overflows no clock.
        const YEAR: u64 = 31_536_000_000_000;
        let offset = micros.saturating_sub(self.wall);
        let offset_max = self.started.elapsed() + Duration::from_micros(YEAR);
        self.started + Duration::from_micros(offset).min(offset_max)
    }
}
