//! The loads, and how the outcomes of their calls become results.

use std::time::Duration;

use futures_util::future::join_all;

use super::clients::{Call, Outcome, arrivals};
use super::servers::{HANGING, PROFILES, Profile, Servers, Side};

/// How long a client waits for each attempt.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of the clients that cause the trouble: those of slow calls and of the hanging function.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(40);

/// An overload is measured between these times. Before that, its queue still grows.
const OVERLOAD_SETTLED: Duration = Duration::from_secs(10);
const OVERLOAD_END: Duration = Duration::from_secs(28);

/// A retry storm begins with one call of this length in every slot.
const SLOW_CALL: Duration = Duration::from_secs(8);
/// The other clients arrive once the slow calls have their slots.
const STORM_BEGIN: Duration = Duration::from_millis(500);
const STORM_LOAD: f64 = 0.7;
const STORM_ATTEMPTS: u32 = 3;

/// How long the clients that arrive after the slow calls are observed.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(20);

/// At this rate, the hanging function has more calls than the default of `limits.in_flight_max` after [`NODE_FULL`].
const HANGING_PER_SECOND: f64 = 160.0;
const NODE_FULL: Duration = Duration::from_secs(13);
const NEIGHBOUR_END: Duration = Duration::from_secs(20);
const NEIGHBOUR_LOAD: f64 = 0.3;

#[derive(Debug, Clone, Copy)]
pub(super) enum Scenario {
    /// This many times the capacity arrives.
    Overload(u32),
    RetryStorm,
    /// Healthy functions share a node with one that hangs.
    HangingNeighbour,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Measurement {
    /// The calls that succeed at this many times the capacity, as a share of the capacity.
    UsefulShare(u32),
    /// The seconds until every new client succeeds.
    Recovery,
    /// The seconds until every new client succeeds in its first attempt.
    RetriesEnd,
    /// The failed calls of a healthy function, in percent.
    NeighbourFailures,
}

/// One result of one side.
#[derive(Debug, Clone, Copy)]
pub(super) struct Figure {
    pub(super) measurement: Measurement,
    pub(super) side: Side,
    pub(super) slots: u32,
    pub(super) value: f64,
}

impl Scenario {
    pub(super) const ALL: [Self; 4] = [
        Self::Overload(2),
        Self::Overload(10),
        Self::RetryStorm,
        Self::HangingNeighbour,
    ];

    /// The groups of sides that can run at once without competing for CPU time, or for the limits of a node.
    pub(super) fn groups(self) -> &'static [&'static [Side]] {
        match self {
            Self::Overload(..=2) | Self::RetryStorm => &[&Side::ALL],
            Self::Overload(_) | Self::HangingNeighbour => &[
                &[Side::Invoke, Side::HaproxyDefaults],
                &[Side::Domain, Side::HaproxyTuned],
            ],
        }
    }

    /// What the scenario measures. The first has the target.
    pub(super) fn measurements(self) -> Vec<Measurement> {
        match self {
            Self::Overload(factor) => vec![Measurement::UsefulShare(factor)],
            Self::RetryStorm => vec![Measurement::Recovery, Measurement::RetriesEnd],
            Self::HangingNeighbour => vec![Measurement::NeighbourFailures],
        }
    }

    /// Loads the functions of one side at the same time.
    pub(super) async fn run(self, side: Side, servers: &Servers) -> Vec<Figure> {
        let loads = PROFILES.map(|profile| self.measure(side, profile, servers));
        let hanging = async {
            if matches!(self, Self::HangingNeighbour) {
                let mut endpoint = servers.endpoint(side, HANGING);
                endpoint.addresses.truncate(1);
                endpoint.load(hanging_calls()).await;
            }
        };
        let (figures, ()) = tokio::join!(join_all(loads), Box::pin(hanging));
        figures.into_iter().flatten().collect()
    }

    async fn measure(self, side: Side, profile: Profile, servers: &Servers) -> Vec<Figure> {
        let mut endpoint = servers.endpoint(side, profile);
        let values = match self {
            Self::Overload(factor) => {
                let calls = steady_calls(profile, f64::from(factor), OVERLOAD_END);
                vec![useful_share(profile, &endpoint.load(calls).await)]
            }
            Self::RetryStorm => {
                let outcomes = endpoint.load(storm_calls(profile)).await;
                vec![
                    recovery_seconds(&outcomes, STORM_ATTEMPTS),
                    recovery_seconds(&outcomes, 1),
                ]
            }
            Self::HangingNeighbour => {
                endpoint.addresses.truncate(1);
                let calls = steady_calls(profile, NEIGHBOUR_LOAD, NEIGHBOUR_END);
                vec![failed_percent(&endpoint.load(calls).await)]
            }
        };
        let figure = |(measurement, value)| Figure {
            measurement,
            side,
            slots: profile.slots,
            value,
        };
        let measured = self.measurements().into_iter().zip(values);
        measured.map(figure).collect()
    }
}

impl Measurement {
    pub(super) fn title(self) -> String {
        match self {
            Self::UsefulShare(factor) => format!("Useful responses at {factor} times the capacity"),
            Self::Recovery => "Retry storm: time until clients succeed".to_owned(),
            Self::RetriesEnd => "Retry storm: time until they need no retry".to_owned(),
            Self::NeighbourFailures => "Failed calls beside a hanging function".to_owned(),
        }
    }

    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::UsefulShare(_) => "of the capacity",
            Self::Recovery | Self::RetriesEnd => "s",
            Self::NeighbourFailures => "%",
        }
    }
}

/// Calls at `load` times the capacity, from clients that do not retry.
fn steady_calls(profile: Profile, load: f64, length: Duration) -> impl Iterator<Item = Call> {
    arrivals(load * profile.calls_per_second(), length).map(move |due| Call {
        due,
        work: profile.work,
        timeout: CLIENT_TIMEOUT,
        attempts_max: 1,
    })
}

/// The load lasts until the last observed client has begun its last attempt, which would otherwise find idle instances.
fn storm_calls(profile: Profile) -> impl Iterator<Item = Call> {
    let slow_calls = (0..profile.total_slots()).map(|_| Call {
        due: Duration::ZERO,
        work: SLOW_CALL,
        timeout: PATIENT_TIMEOUT,
        attempts_max: 1,
    });
    let length = SLOW_CALL + RECOVERY_MAX + CLIENT_TIMEOUT * (STORM_ATTEMPTS - 1);
    let others = steady_calls(profile, STORM_LOAD, length).map(|call| Call {
        due: STORM_BEGIN + call.due,
        attempts_max: STORM_ATTEMPTS,
        ..call
    });
    slow_calls.chain(others)
}

/// Calls that all hang until the neighbours' last client has given up.
fn hanging_calls() -> impl Iterator<Item = Call> {
    arrivals(HANGING_PER_SECOND, NEIGHBOUR_END).map(|due| Call {
        due,
        work: (NEIGHBOUR_END + CLIENT_TIMEOUT).saturating_sub(due),
        timeout: PATIENT_TIMEOUT,
        attempts_max: 1,
    })
}

/// The successful calls of the measured period, as a share of the capacity. A call that ran across the beginning or end of
/// the period counts in part, because the slots tend to finish their calls in waves.
fn useful_share(profile: Profile, outcomes: &[Outcome]) -> f64 {
    let ends = outcomes
        .iter()
        .filter_map(|outcome| outcome.result.as_ref().ok().copied());
    let useful: Duration = ends
        .map(|end| {
            let begin = end.saturating_sub(profile.work).max(OVERLOAD_SETTLED);
            end.min(OVERLOAD_END).saturating_sub(begin)
        })
        .sum();
    let period = OVERLOAD_END.saturating_sub(OVERLOAD_SETTLED);
    useful.div_duration_f64(period * profile.total_slots())
}

/// The time from the end of the slow calls until the arrival of the last client that did not succeed within `attempts_max`.
/// It is [`RECOVERY_MAX`] if clients still failed in the last seconds of the observation.
fn recovery_seconds(outcomes: &[Outcome], attempts_max: u32) -> f64 {
    let last_failure = outcomes
        .iter()
        .filter(|outcome| outcome.result.is_err() || outcome.attempts > attempts_max)
        .map(|outcome| outcome.due.saturating_sub(SLOW_CALL))
        .filter(|arrival| *arrival < RECOVERY_MAX)
        .max()
        .unwrap_or_default();
    if last_failure + CLIENT_TIMEOUT > RECOVERY_MAX {
        RECOVERY_MAX.as_secs_f64()
    } else {
        last_failure.as_secs_f64()
    }
}

/// The failed share of the calls that arrived while the node was full.
fn failed_percent(outcomes: &[Outcome]) -> f64 {
    let measured = outcomes.iter().filter(|outcome| outcome.due >= NODE_FULL);
    let failed = measured.clone().filter(|outcome| outcome.result.is_err());
    100.0 * failed.count() as f64 / measured.count() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(due_seconds: u64, attempts: u32, end_seconds: Option<u64>) -> Outcome {
        let end = end_seconds.map(Duration::from_secs);
        Outcome {
            due: Duration::from_secs(due_seconds),
            attempts,
            result: end.ok_or_else(|| "timeout".to_owned()),
        }
    }

    #[test]
    fn useful_share_counts_successful_work_within_the_period() {
        let profile = Profile {
            slots: 1,
            work: Duration::from_secs(2),
        };
        // Before the period, half within it twice, within it, and failed.
        let ends = [Some(10), Some(11), Some(29), Some(14), None];
        let share = useful_share(profile, &ends.map(|end| outcome(0, 1, end)));
        assert!((share - 4.0 / 54.0).abs() < 1e-9, "{share}");
    }

    #[test]
    fn recovery_ends_with_the_last_observed_failure() {
        let recovered = [
            outcome(2, 3, None),
            outcome(10, 3, None),
            outcome(12, 2, Some(16)),
            outcome(20, 1, Some(21)),
            outcome(30, 3, None),
        ];
        for (outcomes, attempts_max, expected) in [
            (&recovered[..1], 3, 0.0),
            (&recovered[..], 3, 2.0),
            (&recovered[..], 1, 4.0),
            (&[outcome(27, 3, None)][..], 3, 20.0),
        ] {
            let seconds = recovery_seconds(outcomes, attempts_max);
            assert!((seconds - expected).abs() < 1e-9, "{seconds} {outcomes:?}");
        }
    }
}
