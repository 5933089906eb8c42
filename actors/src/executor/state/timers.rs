//! The timers that pace the replacement of a pool's instances.

use std::time::Duration;

use catalog::registry::Role;
use tokio::time::Instant;

/// A node watches each kind of record separately, so it can see a switch this long before the alias that brings calls and `scaling.min`.
const SWITCH_SPREAD: Duration = Duration::from_secs(10);

/// How long running calls delay the stop signal. New calls wait meanwhile, so a WebSocket or a download must not keep the instance.
const CALLS_GRACE: Duration = Duration::from_secs(5);

/// How long an instance with volumes may be unhealthy before it is restarted. No replacement can be tried alongside it.
const UNHEALTHY_FOR_MAX: Duration = Duration::from_mins(1);

/// Follows a pool from its release's check to its retirement.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReleaseTimers {
    retirement: Retirement,
    /// When the pool was last seen as the candidate of a release.
    candidate_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, Default)]
enum Retirement {
    /// The pool was never seen in service, or has already been retired.
    #[default]
    None,
    InService,
    DrainsAt(Instant),
}

/// The timers of a workload whose old instance must stop before the new one starts.
#[derive(Debug, Default)]
pub(super) struct StopFirstTimers {
    draining_since: Option<Instant>,
    failing_since: Option<Instant>,
    withdrawn_until: Option<Instant>,
}

impl ReleaseTimers {
    /// Returns whether to keep the instance that passed its release's check, for the first calls after the switch.
    pub(super) fn poll_awaited(&mut self, role: Role, now: Instant) -> bool {
        if role == Role::Candidate {
            self.candidate_at = Some(now);
        }
        role != Role::Superseded && self.candidate_at.is_some_and(|at| now < at + SWITCH_SPREAD)
    }

    /// Returns true once, `delay` after the pool was superseded. Instances that start later for old workflows are left alone.
    pub(super) fn poll_retirement(&mut self, role: Role, delay: Duration, now: Instant) -> bool {
        if role != Role::Superseded {
            self.retirement = Retirement::InService;
            return false;
        }
        let due = match self.retirement {
            Retirement::None => return false,
            Retirement::InService => now + delay,
            Retirement::DrainsAt(due) => due,
        };
        self.retirement = if now < due {
            Retirement::DrainsAt(due)
        } else {
            Retirement::None
        };
        now >= due
    }

    pub(super) fn is_retiring(&self) -> bool {
        matches!(self.retirement, Retirement::DrainsAt(_))
    }
}

impl StopFirstTimers {
    /// Returns whether the instance has been unhealthy for so long that it must restart.
    pub(super) fn poll_hung(&mut self, is_failing: bool, now: Instant) -> bool {
        lasted(&mut self.failing_since, is_failing, now) >= UNHEALTHY_FOR_MAX
    }

    /// Returns true once, when a draining instance must stop although it still runs calls.
    pub(super) fn poll_drain_timeout(&mut self, is_busy: bool, now: Instant) -> bool {
        let is_due = lasted(&mut self.draining_since, is_busy, now) >= CALLS_GRACE;
        if is_due {
            self.draining_since = None;
        }
        is_due
    }

    /// Pauses starts for a random 1 to 3 s, so that two nodes that found each other's start do not collide again.
    pub(super) fn on_start_withdrawn(&mut self, now: Instant) {
        let pause = Duration::from_millis(1000 + 8 * u64::from(rand::random::<u8>()));
        self.withdrawn_until = Some(now + pause);
    }

    pub(super) fn is_withdrawn(&self, now: Instant) -> bool {
        self.withdrawn_until.is_some_and(|until| now < until)
    }
}

/// Returns how long a condition has held continuously.
fn lasted(since: &mut Option<Instant>, holds: bool, now: Instant) -> Duration {
    *since = holds.then(|| since.unwrap_or(now));
    since.map_or(Duration::ZERO, |since| now - since)
}
