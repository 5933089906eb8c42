//! Delays the next start of a pool after a failed start or a lost instance.

use std::time::Duration;

use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure};
use support::Backoff;
use tokio::time::Instant;

const START_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The backoff for lost instances resets after this long without a loss.
const LOSSES_FORGOTTEN_AFTER: Duration = Duration::from_mins(2);

#[derive(Debug, Default)]
pub(super) struct StartBackoff {
    failures: u32,
    not_before: Option<Instant>,
    last_failure: Option<Failure>,
    /// When an instance was last lost. Restarts for `scaling.min` are delayed to avoid a tight crash loop.
    lost_at: Option<Instant>,
    /// How many worker replicas or unhealthy instances were lost in quick succession. Each one lengthens the delay.
    losses: u32,
}

impl StartBackoff {
    pub(super) fn on_started(&mut self) {
        self.failures = 0;
        self.not_before = None;
    }

    pub(super) fn on_start_failed(&mut self, failure: Failure, now: Instant, backoff: Duration) {
        // Concurrent starts that fail together count as one failure, since none of them was a retry.
        let is_next = self.not_before.is_none_or(|not_before| now >= not_before);
        self.failures = self.failures.saturating_add(u32::from(is_next));
        let pause = Backoff::new(backoff, START_BACKOFF_MAX).exact_pause_at(self.failures - 1);
        self.not_before = Some(now + pause);
        self.last_failure = Some(failure);
    }

    /// Whether a recent failure forbids any start.
    pub(super) fn blocks_starts(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|not_before| now < not_before)
    }

    /// The last start failure, with the remaining backoff as its retry delay.
    pub(super) fn failure(&self, now: Instant) -> Failure {
        let failure = self.last_failure.clone().unwrap_or_else(|| {
            Failure::new(
                ErrorCode::StartFailed,
                Component::Provider,
                Effect::Refused,
                "the instance did not start",
            )
        });
        let delay = self.not_before.map_or(Duration::ZERO, |not_before| {
            not_before.saturating_duration_since(now)
        });
        failure.retry_after_ms(duration_ms(delay).max(1))
    }

    pub(super) fn note_loss(&mut self, now: Instant, backs_off: bool) {
        let is_repeated = self
            .lost_at
            .is_some_and(|last| now < last + LOSSES_FORGOTTEN_AFTER);
        self.losses = if backs_off && is_repeated {
            self.losses.saturating_add(1)
        } else {
            0
        };
        self.lost_at = Some(now);
    }

    /// Whether the replacement of a lost instance must still wait; `first` is the pause after a first loss.
    pub(super) fn delays_restart(&self, now: Instant, first: Duration) -> bool {
        let pause = Backoff::new(first, START_BACKOFF_MAX.max(first)).exact_pause_at(self.losses);
        self.lost_at.is_some_and(|lost_at| now < lost_at + pause)
    }

    #[cfg(test)]
    pub(super) fn failures(&self) -> u32 {
        self.failures
    }
}
