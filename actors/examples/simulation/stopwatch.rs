//! Measures real time, while tokio's clock is paused.

#![expect(
    clippy::disallowed_types,
    reason = "the paused clock stands still while code runs"
)]

use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}
