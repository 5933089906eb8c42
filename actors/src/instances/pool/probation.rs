//! Limits the calls to a new instance that has only responded with 5xx. Some programs listen before they work, and would
//! otherwise empty the queue by failing fast. The same limit applies to an instance that may hang as a whole.

use std::time::Duration;

use support::Backoff;
use tokio::time::Instant;

const PAUSES: Backoff = Backoff::capped(Duration::from_secs(1), Duration::from_secs(8));

/// What the responses of an instance have shown so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Probation {
    /// The instance has not responded yet.
    #[default]
    Untested,
    /// Every response was a 5xx, or the instance has gone silent. While another instance works, this one takes a single call after each pause.
    Failing {
        pauses: u32,
        paused_until: Option<Instant>,
    },
    /// The instance has responded with a status below 500.
    Proven,
}

impl Probation {
    /// Records a response. `has_alternative` tells whether another instance is known to work.
    pub(super) fn on_response(
        &mut self,
        is_server_error: bool,
        has_alternative: impl FnOnce() -> bool,
        now: Instant,
    ) {
        let pauses = match *self {
            Self::Proven => return,
            _ if !is_server_error => return *self = Self::Proven,
            // Calls that were sent together count as one failure.
            Self::Failing {
                paused_until: Some(until),
                ..
            } if now < until => return,
            Self::Failing { pauses, .. } => pauses,
            Self::Untested => 0,
        };
        let paused_until = has_alternative().then(|| now + PAUSES.exact_pause_at(pauses));
        *self = Self::Failing {
            pauses: pauses.saturating_add(paused_until.is_some().into()),
            paused_until,
        };
    }

    /// Records that a call timed out while the instance responded to nothing. The pause lets a quick replacement take the next calls.
    pub(super) fn on_silence(&mut self, now: Instant) {
        *self = Self::Failing {
            pauses: 0,
            paused_until: Some(now + PAUSES.exact_pause_at(0)),
        };
    }

    /// When the instance may take its next call, if its calls are limited.
    pub(super) fn paused_until(self) -> Option<Instant> {
        match self {
            Self::Failing { paused_until, .. } => paused_until,
            Self::Untested | Self::Proven => None,
        }
    }

    pub(super) fn is_failing(self) -> bool {
        matches!(self, Self::Failing { .. })
    }
}
