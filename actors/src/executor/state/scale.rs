//! Decides how many instances a pool starts, and which idle ones it stops or puts to sleep. All functions are pure.

use std::borrow::Cow;
use std::time::Duration;

use crate::instances::pool::PoolStatus;
use crate::instances::stop_reason::StopReason;
use crate::router::plan::Plan;

/// The idle timeout of an instance that was started for a workflow of an earlier release.
const SUPERSEDED_IDLE: Duration = Duration::from_secs(5);

/// The assumed duration of calls to a function that has not run on this node yet.
const UNKNOWN_CALL_TIME: Duration = Duration::from_millis(200);

/// How long first instances may take to work off the calls that waited for them, before more are worth starting.
const COLD_CATCH_UP: Duration = Duration::from_millis(100);

/// How long calls wait for the memory to wake an instance. It then stops, so that another node can use its part of `scaling.max`.
const WAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The calls that wait in a pool.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Queue {
    pub(super) waiters: usize,
    /// How long the oldest call has waited, or would have if the calls were served in order.
    pub(super) waited_for: Duration,
    /// How long a call is expected to hold its slot.
    pub(super) call_time: Option<Duration>,
}

/// How many instances to start, and the reason for the scaling history.
#[derive(Debug)]
pub(super) struct ScaleUp {
    pub(super) count: u32,
    pub(super) reason: Cow<'static, str>,
}

/// The additional instances that each cause asks for. One instance can satisfy several causes.
#[derive(Debug, Default)]
pub(super) struct Causes {
    pub(super) for_waiters: u32,
    pub(super) for_min: u32,
    pub(super) for_forecast: u32,
    pub(super) forecast_reason: &'static str,
    /// Whether the function's previous record had an instance on this node.
    pub(super) wants_replacement: bool,
}

/// The limits on the idle instances of a pool.
#[derive(Debug, Default)]
pub(super) struct IdlePolicy {
    /// Instances that stay however long they are idle.
    pub(super) kept: u32,
    pub(super) max: u32,
    /// `scaling.idleSeconds`. Without a timeout, the forecast decides.
    pub(super) timeout: Option<Duration>,
    /// Instances that the forecast asks for.
    pub(super) forecast: u32,
    pub(super) is_superseded: bool,
}

/// The limits on the sleeping instances of a pool.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SleepPolicy {
    /// `scaling.sleep`.
    pub(super) is_enabled: bool,
    /// Instances that must be awake for others to sleep, because all of them count towards `scaling.min`.
    pub(super) awake_min: u32,
    /// `executor.sleep_max`.
    pub(super) idle_max: Duration,
    /// How long the oldest call has waited for a slot.
    pub(super) waited_for: Duration,
}

/// The replacement for a pool whose instances are all unhealthy. It may exceed `scaling.max`, because they serve until it is ready.
pub(super) fn for_health(status: &PoolStatus, coming: u32) -> Option<ScaleUp> {
    (status.failing > 0 && status.failing == status.open && coming == 0).then(|| ScaleUp {
        count: 1,
        reason: "all instances fail their health check".into(),
    })
}

/// The instances that waiting calls need in addition to those that are `open` or `coming`.
///
/// Calls that arrived together get a slot each. Calls that piled up during a start only show the rate of the traffic, so
/// they get twice the slots that this rate keeps busy.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the cast saturates, and the number is rounded before"
)]
pub(super) fn for_waiters(queue: Queue, open: u32, coming: u32, concurrency: u32) -> u32 {
    let waiters = u32::try_from(queue.waiters).unwrap_or(u32::MAX);
    let for_each_call = waiters
        .saturating_sub(coming.saturating_mul(concurrency))
        .div_ceil(concurrency);
    let call_time = queue.call_time.unwrap_or(UNKNOWN_CALL_TIME);
    let mut catch_up = queue.waited_for / 2;
    if open == 0 {
        catch_up = catch_up.max(COLD_CATCH_UP);
    }
    if call_time >= catch_up {
        return for_each_call;
    }
    let slots = f64::from(waiters.saturating_sub(1)) * call_time.div_duration_f64(catch_up);
    let total = (slots.ceil() as u32).div_ceil(concurrency).max(1);
    for_each_call.min(total.saturating_sub(open).saturating_sub(coming))
}

/// The instances to start in addition to the `local` ones, within the cluster-wide `max`.
pub(super) fn scale_up(causes: &Causes, local: u32, max: u32, plan: &Plan) -> ScaleUp {
    let on_peers = plan.on_peers;
    // Always allow a first local instance, because those that peers report may be gone.
    let headroom = match local {
        0 => max.saturating_sub(on_peers).max(1),
        local => max.saturating_sub(local).saturating_sub(on_peers),
    };
    // If a peer has instances, they serve the next invocations.
    let for_demand = if on_peers == 0 {
        causes.for_forecast
    } else {
        0
    };
    let for_replacement = causes.wants_replacement && local == 0 && on_peers < max;
    let ahead = for_demand.max(u32::from(for_replacement));
    let (for_peer, peer_reason) = plan.for_peer.unwrap_or_default();
    let wanted = causes
        .for_waiters
        .max(causes.for_min)
        .max(for_peer)
        .max(ahead);
    let reason = if wanted == causes.for_waiters {
        match plan.why_here {
            Some(why) => format!("calls wait for a slot; {why}").into(),
            None => "calls wait for a slot".into(),
        }
    } else if wanted == causes.for_min {
        "fewer instances than scaling.min".into()
    } else if wanted == for_peer {
        peer_reason.into()
    } else if for_replacement {
        "the function changed while it had an instance".into()
    } else {
        causes.forecast_reason.into()
    };
    ScaleUp {
        count: wanted.min(headroom),
        reason,
    }
}

impl IdlePolicy {
    /// Why an idle instance stops while the pool has `open` instances; `None` if it stays.
    pub(super) fn stop_reason(&self, open: u32, idle_for: Duration) -> Option<StopReason> {
        if open > self.max {
            return Some(StopReason::AboveMax);
        }
        let (is_due, reason) = if self.is_superseded {
            let timeout = self.timeout.unwrap_or(SUPERSEDED_IDLE).min(SUPERSEDED_IDLE);
            (idle_for >= timeout, StopReason::Superseded)
        } else if let Some(timeout) = self.timeout {
            (idle_for >= timeout, StopReason::Idle)
        } else {
            (open > self.forecast, StopReason::CallUnlikely)
        };
        (is_due && open > self.kept).then_some(reason)
    }
}

impl SleepPolicy {
    /// Why an instance cannot sleep beside `awake` others; `None` if it can.
    pub(super) fn stop_reason(&self, awake: u32, idle_for: Duration) -> Option<StopReason> {
        if !self.is_enabled {
            Some(StopReason::SleepTurnedOff)
        } else if awake < self.awake_min {
            Some(StopReason::SleepsBelowMin)
        } else if self.waited_for >= WAKE_TIMEOUT {
            Some(StopReason::CannotWake)
        } else {
            (idle_for >= self.idle_max).then_some(StopReason::SleptTooLong)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_calls_start_the_instances_that_their_traffic_needs() {
        for case @ (waiters, waited_ms, call_ms, open, coming, expected) in [
            // A burst gets a slot for each call.
            (8, 0, None, 0, 0, 8),
            (8, 1, Some(500), 1, 0, 8),
            (8, 5_000, Some(10_000), 0, 4, 4),
            // Two calls a second pile up during a start of 20 s.
            (2, 500, None, 0, 1, 0),
            (40, 20_000, None, 0, 1, 0),
            (40, 20_000, Some(1), 0, 1, 0),
            (39, 19_500, Some(1), 1, 0, 0),
            (40, 20_000, Some(1_000), 0, 1, 3),
            // One instance works off a burst of short calls before a second one would matter.
            (50, 1, Some(1), 0, 0, 1),
            // Clients that each wait for their response keep four instances saturated.
            (60, 1_500, Some(100), 4, 0, 4),
        ] {
            let queue = Queue {
                waiters,
                waited_for: Duration::from_millis(waited_ms),
                call_time: call_ms.map(Duration::from_millis),
            };
            assert_eq!(for_waiters(queue, open, coming, 1), expected, "{case:?}");
        }
    }

    #[test]
    fn largest_cause_decides_within_the_cluster_wide_max() {
        for case @ (for_waiters, for_min, for_forecast, local, on_peers, expected) in [
            (0, 0, 0, 0, 0, 0),
            (2, 3, 1, 0, 0, 3),
            (9, 0, 0, 1, 2, 2),
            (9, 0, 0, 0, 5, 1),
            (9, 0, 0, 1, 5, 0),
            (0, 0, 2, 0, 0, 2),
            (0, 0, 2, 0, 1, 0),
        ] {
            let causes = Causes {
                for_waiters,
                for_min,
                for_forecast,
                ..Causes::default()
            };
            let plan = Plan {
                on_peers,
                ..Plan::default()
            };
            assert_eq!(
                scale_up(&causes, local, 5, &plan).count,
                expected,
                "{case:?}"
            );
        }
    }

    #[test]
    fn idle_instance_stops_by_max_timeout_or_forecast() {
        for case @ (open, timeout, is_superseded, idle_seconds, stops) in [
            (4, Some(60), false, 0, true),
            (2, Some(60), false, 59, false),
            (2, Some(60), false, 60, true),
            (1, Some(60), false, 60, false),
            (2, None, false, 60, false),
            (3, None, false, 0, true),
            (3, None, true, 4, false),
            (2, Some(60), true, 5, true),
        ] {
            let policy = IdlePolicy {
                kept: 1,
                forecast: 2,
                max: 3,
                timeout: timeout.map(Duration::from_secs),
                is_superseded,
            };
            let reason = policy.stop_reason(open, Duration::from_secs(idle_seconds));
            assert_eq!(reason.is_some(), stops, "{case:?}");
        }
    }
}
