//! Decides how many instances to keep, as a pure function of demand and the price of memory.
//!
//! An idle instance costs memory, but saves a cold start if a call arrives. It is kept while the expected saving
//! exceeds the cost. The estimate is learned per instance and function; see `Level`.

use crate::Seconds;
use crate::demand::{Demand, Level, REGULAR_CALLS, count_at, narrow, ranges};

/// The probability of needing another instance above which it is prewarmed. Prewarming costs CPU time worth about a
/// tenth of a caller's wait.
const OVERFLOW_PROBABILITY_MIN: f32 = 0.1;

/// Allowed timing error of periodic calls. Nodes sample demand only once per second.
const REGULAR_TOLERANCE: Seconds = 1.5;
/// How early an instance is prewarmed for a periodic call, in addition to the tolerance.
const LEAD: Seconds = 1.0;
/// An instance is kept between periodic calls if that costs less than this fraction of a cold start.
const RESTART_COST: f64 = 0.2;

/// The smoothing weight of neighbouring histogram buckets, in idle periods.
const NEIGHBOURS_WEIGHT: f32 = 0.2;
/// The prior for a function without history: its weight in idle periods, and the assumed time until the next call.
const ASSUMED_WEIGHT: f32 = 1.0;
const ASSUMED_IDLE_SECONDS: f32 = 600.0;

/// With fewer than `TRIAL_CALLS` observed idle periods, an instance stays for at least `TRIAL_IDLE` regardless of
/// memory. People who try a function tend to call it again.
const TRIAL_CALLS: f32 = 10.0;
const TRIAL_IDLE: Seconds = 60.0;

/// How often a decision is made anew without a change of the demand, since the price of memory changes.
const REVIEW_INTERVAL: Seconds = 60.0;

/// The number of instances to have, and for how long.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Decision {
    /// Instances to have, busy ones included.
    pub instances: u32,
    /// When to decide again, unless a call begins or ends before.
    pub until: Seconds,
    /// Why the last of these instances is wanted.
    pub reason: Reason,
    /// When the next periodic call is expected.
    pub next_call: Option<Seconds>,
}

/// Why a [`Decision`] wants its last instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// No idle instance is worth its memory, so only busy ones are kept.
    NoSpare,
    /// Another call is likely enough.
    LikelyCall,
    /// A call at a regular time is due.
    RegularCall,
    /// The load usually rises further from its present level.
    RisingLoad,
}

/// Keeps instances while another call is likely, and starts one ahead of an expected call.
///
/// `up` is the number of instances now, and `cost` that of an instance's memory, in cold starts a second.
pub fn decide(demand: &Demand, up: u32, cost: f64, now: Seconds) -> Decision {
    let mut decision = Decision {
        instances: demand.busy_instances(),
        until: now + REVIEW_INTERVAL,
        reason: Reason::NoSpare,
        next_call: None,
    };
    for (index, level) in demand.idle_levels() {
        let is_up = count_at(index) < up;
        let regular = (index == 0).then(|| regular_call(demand, now)).flatten();
        let mut reason = Reason::LikelyCall;
        if let Some(due) = &regular {
            decision.next_call = Some(due.end - REGULAR_TOLERANCE);
            reason = Reason::RegularCall;
        }
        let worth_keeping = || is_up.then(|| worth_until(level, cost, now)).flatten();
        let kept_until = match regular {
            Some(due) if now >= due.start => Some(due.end),
            Some(due) => {
                decision.until = decision.until.min(due.start);
                let is_cheap = cost * (due.start - now) < RESTART_COST;
                if due.is_sure {
                    (is_up && is_cheap).then_some(due.end)
                } else {
                    worth_keeping()
                }
            }
            None => worth_keeping(),
        };
        let is_next = index == demand.busy_levels();
        let is_expected = is_next && demand.overflow_probability() >= OVERFLOW_PROBABILITY_MIN;
        match kept_until {
            Some(until) => decision.until = decision.until.min(until),
            None if is_expected => reason = Reason::RisingLoad,
            None => break,
        }
        decision.reason = reason;
        decision.instances = count_at(index + 1);
    }
    decision
}

/// The time window of the next expected periodic call.
struct RegularCall {
    /// When to prewarm an instance.
    start: Seconds,
    /// When to stop expecting the call.
    end: Seconds,
    /// Whether enough calls were regular to expect none in between.
    is_sure: bool,
}

fn regular_call(demand: &Demand, now: Seconds) -> Option<RegularCall> {
    let due = |count| demand.next_regular_call(count, REGULAR_TOLERANCE);
    let (due, is_sure) = match due(REGULAR_CALLS) {
        Some(due) => (due, true),
        None => (due(REGULAR_CALLS - 1)?, false),
    };
    let call = RegularCall {
        start: due - REGULAR_TOLERANCE - LEAD,
        end: due + REGULAR_TOLERANCE,
        is_sure,
    };
    (now < call.end).then_some(call)
}

/// Keeps each instance for the same time after its last call.
pub fn decide_fixed(demand: &Demand, idle: Seconds, now: Seconds) -> Decision {
    let mut decision = Decision {
        instances: demand.busy_instances(),
        until: Seconds::INFINITY,
        reason: Reason::NoSpare,
        next_call: None,
    };
    for (index, level) in demand.idle_levels() {
        if now < level.idle_since + idle {
            decision.reason = Reason::LikelyCall;
            decision.instances = count_at(index + 1);
            decision.until = decision.until.min(level.idle_since + idle);
        }
    }
    decision
}

/// The expected calls per second for the instance that would stop first, out of `up`. Under memory pressure, the
/// function with the lowest rate loses an instance.
pub fn call_rate(demand: &Demand, up: u32, now: Seconds) -> f64 {
    let mut idle = demand.idle_levels();
    let last = idle.rfind(|(index, _)| count_at(*index) < up);
    let Some((_, level)) = last else {
        return 1.0 / f64::from(ASSUMED_IDLE_SECONDS);
    };
    let mut rates = call_rates(level, now - level.idle_since);
    rates.next().map_or(0.0, |(_, rate)| rate)
}

/// Until when an idle instance is worth its memory; `None` if it is not.
///
/// For each later moment, this compares the probability of a call until then with the memory until then, and takes the best one.
fn worth_until(level: &Level, cost: f64, now: Seconds) -> Option<Seconds> {
    let idle = now - level.idle_since;
    let mut no_call = 1.0;
    let mut value = 0.0;
    let mut best = 0.0;
    let trial = if level.ended.iter().sum::<f32>() < TRIAL_CALLS {
        TRIAL_IDLE
    } else {
        0.0
    };
    let mut until = (idle < trial).then_some(level.idle_since + trial);
    let mut from = idle;
    for (end, rate) in call_rates(level, idle) {
        let no_call_in_range = (-rate * (end - from)).exp();
        value += no_call * (1.0 - no_call_in_range) * (1.0 - cost / rate);
        no_call *= no_call_in_range;
        if value > best {
            best = value;
            until = Some(level.idle_since + end.max(trial));
        }
        from = end;
    }
    until
}

/// The expected calls a second for an instance that has been idle for some time: for each later range, its end and the rate.
fn call_rates(level: &Level, idle: Seconds) -> impl Iterator<Item = (Seconds, f64)> {
    let mut calls: f32 = level.ended.iter().sum();
    let mut seconds = level.idle.iter().sum::<f32>() + level.before + narrow(idle);
    let mut usual_rate = 1.0 / ASSUMED_IDLE_SECONDS;
    let rates = ranges().enumerate().map(move |(range, (start, end))| {
        // The idle time that has not ended yet counts, too.
        let idle_here = level.idle[range] + (narrow(idle).min(end) - start).max(0.0);
        // Estimate the rate over this and all later buckets, then use it as the prior for this bucket.
        usual_rate = (calls + ASSUMED_WEIGHT) / (seconds + ASSUMED_WEIGHT / usual_rate);
        let rate =
            (level.ended[range] + NEIGHBOURS_WEIGHT) / (idle_here + NEIGHBOURS_WEIGHT / usual_rate);
        calls = (calls - level.ended[range]).max(0.0);
        seconds = (seconds - idle_here).max(0.0);
        (f64::from(end), f64::from(rate))
    });
    rates.filter(move |(end, _)| *end > idle)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The cost of an instance with 128 MiB at the price with which nodes start.
    const COST: f64 = 1.0 / 4800.0;

    /// The demand after calls that ran for a second each, one at a time.
    fn demand(calls: impl IntoIterator<Item = Seconds>) -> Demand {
        let mut demand = Demand::default();
        for start in calls {
            demand.observe(start, 0.0, 1, 1);
            demand.observe(start + 1.0, 0.0, 1, 0);
        }
        demand
    }

    fn instances(demand: &Demand, up: u32, now: Seconds) -> u32 {
        decide(demand, up, COST, now).instances
    }

    #[test]
    fn function_that_was_called_once_stays_for_a_while() {
        let once = demand([100.0]);
        assert_eq!(instances(&once, 1, 101.0), 1);
        assert_eq!(instances(&once, 0, 101.0), 0, "it is not started again");
        assert_eq!(decide(&once, 1, 1.0, 160.0).instances, 1, "it is tried out");
        assert_eq!(decide(&once, 1, 1.0, 162.0).instances, 0, "memory is dear");
        assert_eq!(instances(&once, 1, 101.0 + 200_000.0), 0);
    }

    #[test]
    fn rare_calls_are_not_worth_the_memory_between_them() {
        let seconds = [0.0, 9_000.0, 21_000.0, 26_000.0, 40_000.0];
        assert_eq!(instances(&demand(seconds), 1, 40_100.0), 0);
        let often = demand((0..30).map(|call| f64::from(call * call % 7 + call * 100)));
        assert_eq!(instances(&often, 1, 2_902.0), 1);
    }

    #[test]
    fn instance_starts_shortly_before_regular_call() {
        let hourly = demand([0.0, 3600.0, 7200.0, 10_800.0]);
        let idle = decide(&hourly, 1, COST, 10_801.0);
        assert_eq!(idle.instances, 0);
        assert_eq!(idle.next_call, Some(14_400.0));
        assert_eq!(
            decide(&hourly, 0, COST, 14_399.0).reason,
            Reason::RegularCall
        );
        assert!((14_390.0..14_400.0).contains(&decide(&hourly, 0, COST, 14_390.0).until));
        assert_eq!(instances(&hourly, 0, 14_399.0), 1);
        assert_eq!(instances(&hourly, 1, 18_000.0), 0, "the call did not come");
    }

    #[test]
    fn next_instance_starts_when_load_usually_rises() {
        let mut bursts = Demand::default();
        for burst in 0..8 {
            let start = f64::from(burst) * 5_000.0;
            for busy in [1, 2, 3, 0] {
                bursts.observe(start + f64::from(busy) * 10.0, 0.0, busy, busy);
            }
        }
        bursts.observe(50_000.0, 0.0, 1, 1);
        assert_eq!(instances(&bursts, 1, 50_000.0), 2);
        assert_eq!(
            decide(&bursts, 1, COST, 50_000.0).reason,
            Reason::RisingLoad
        );
        assert_eq!(instances(&demand([0.0, 1.0, 2.0]), 1, 3.0), 1);
    }

    #[test]
    fn function_that_is_called_more_often_loses_its_instance_later() {
        let often = demand((0..20).map(|call| f64::from(call) * 60.0));
        let rarely = demand(
            (0..20)
                .map(|call| f64::from(call) * 60.0 - f64::from(call % 2) * 30.0)
                .step_by(7),
        );
        let now = 1_200.0;
        assert!(call_rate(&often, 1, now) > call_rate(&rarely, 1, now));
        assert!(call_rate(&rarely, 1, now) > call_rate(&rarely, 1, now + 10_000.0));
        assert!(call_rate(&Demand::default(), 1, now) > 0.0);
    }

    #[test]
    fn fixed_time_counts_from_the_last_call() {
        let one = demand([0.0]);
        let decision = decide_fixed(&one, 600.0, 300.0);
        assert_eq!((decision.instances, decision.until), (1, 601.0));
        assert_eq!(decide_fixed(&one, 600.0, 601.0).instances, 0);
    }

    proptest! {
        /// Whatever the calls were, the busy instances stay, dearer memory never keeps more, and there is always a next decision.
        #[test]
        fn decisions_are_sound(
            steps in prop::collection::vec((0.1..5_000.0_f64, 0_u32..40, 0_u32..40), 1..60),
            (up, cost, idle) in (0_u32..50, 1e-6..0.1_f64, 0.0..100_000.0_f64),
        ) {
            let mut demand = Demand::default();
            let mut now = 0.0;
            let mut busy = 0;
            for (passed, peak, next) in steps {
                now += passed;
                busy = next;
                demand.observe(now, 0.0, peak, busy);
            }
            now += idle;
            let decision = decide(&demand, up, cost, now);
            prop_assert!(decision.instances >= busy);
            prop_assert!(decision.until > now && decision.until <= now + REVIEW_INTERVAL);
            prop_assert!(decide(&demand, up, cost * 3.0, now).instances <= decision.instances);
        }
    }
}
