//! The load of a scenario.

use std::time::Duration;

use super::scenario::Scenario;
use super::subscriber::Behaviour;
use crate::heavy_load::Scale;

/// The shortest time over which a full run emits its events.
const PACE_MIN: Duration = Duration::from_secs(20);

/// The most jobs in groups per second: less than the groups can run, so that no backlog outlasts the events.
const GROUPED_JOBS_PER_SECOND: usize = 200;

/// The number of events in a run, and its duration.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The number of events to accept.
    pub events: usize,
    /// The number of concurrent clients.
    pub writers: usize,
    /// The time needed to emit all events without faults.
    pub pace: Duration,
    /// The maximum number of fault injections while events are emitted.
    pub rounds: usize,
    /// The timeout for deliveries to finish after the last event is emitted.
    pub settled: Duration,
    /// Whether the run also sends jobs to a single-attempt function.
    pub has_jobs: bool,
    /// The number of grouped jobs to send.
    pub grouped_jobs: usize,
    /// Whether clients also call functions. Faults that the cluster must route around always include calls.
    pub has_calls: bool,
    /// The long calls, the slow start and the bursts of a run with calls or drains.
    pub heavy_load: Scale,
    /// Whether one event gets a type without subscribers, so that a node accepts and drops it. This tests the checker.
    pub drops_event: bool,
}

impl Size {
    /// The size used by `make test-system`.
    pub const SHORT: Self = Self {
        events: 300,
        writers: 12,
        pace: Duration::from_secs(3),
        rounds: 2,
        settled: Duration::from_mins(1),
        has_jobs: false,
        grouped_jobs: 0,
        has_calls: false,
        heavy_load: Scale::SHORT,
        drops_event: false,
    };

    /// The sizes of scenarios for `make chaos`: 10,000 events each, or at least `total` together, divided so that all emit for
    /// the same time. Each gets an equal part of at least `grouped_total` jobs in groups.
    pub fn full(scenarios: &[Scenario], total: Option<usize>, grouped_total: usize) -> Vec<Self> {
        let grouped_jobs = grouped_total.div_ceil(scenarios.len().max(1));
        let rates: usize = scenarios.iter().map(rate_max).sum();
        let sizes = scenarios.iter().map(rate_max).map(|rate| {
            let events = total.map_or(10_000, |total| (total * rate).div_ceil(rates));
            let seconds = (events / rate).max(grouped_jobs / GROUPED_JOBS_PER_SECOND);
            let seconds = u64::try_from(seconds).expect("usize has 64 bits at most");
            let pace = Duration::from_secs(seconds).max(PACE_MIN);
            Self {
                events: events.max(Self::SHORT.events),
                writers: (events / 500).clamp(32, 64),
                pace,
                rounds: 6,
                settled: Duration::from_secs(40) + pace * 4,
                has_jobs: true,
                grouped_jobs,
                has_calls: true,
                heavy_load: Scale::FULL,
                drops_event: false,
            }
        });
        sizes.collect()
    }
}

/// The events per second that a scenario emits at most. The calls of a moody function that hang occupy its permits.
fn rate_max(scenario: &Scenario) -> usize {
    match scenario.behaviour {
        Behaviour::Moody => 500,
        Behaviour::Steady | Behaviour::Picky | Behaviour::Once | Behaviour::Ordered => 1_500,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::scenario::ALL;

    #[test]
    fn total_of_events_is_divided_between_scenarios() {
        let sizes = Size::full(ALL, Some(1_000_000), 0);
        let total: usize = sizes.iter().map(|size| size.events).sum();
        assert!((1_000_000..1_000_000 + ALL.len()).contains(&total));
        assert!(sizes.iter().all(|size| size.pace == sizes[0].pace));
        let alone = Size::full(&ALL[..1], Some(1_000_000), 0)[0];
        assert_eq!((alone.events, alone.pace.as_secs()), (1_000_000, 2_000));
        for size in Size::full(ALL, None, 0) {
            assert_eq!((size.events, size.pace), (10_000, PACE_MIN));
        }
    }

    #[test]
    fn total_of_grouped_jobs_is_divided_and_slows_a_run() {
        let sizes = Size::full(ALL, None, 100_000);
        let total: usize = sizes.iter().map(|size| size.grouped_jobs).sum();
        assert!((100_000..100_000 + ALL.len()).contains(&total));
        let alone = Size::full(&ALL[..1], None, 100_000)[0];
        assert_eq!((alone.grouped_jobs, alone.pace.as_secs()), (100_000, 500));
    }
}
