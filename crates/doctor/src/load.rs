//! Tracks the resources that this node and its functions have been short of for minutes. See docs/adr/0091.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::calls::FunctionKey;
use monitor::api::ResourceUsage;
use serde::{Deserialize, Serialize};

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The share of the machine's CPU time that is in use. It is measured in steps of 0.1.
const MACHINE_CPU: Threshold = Threshold {
    begins_at: 0.9,
    ends_below: 0.7,
    period: Duration::from_mins(5),
};
const WAITING_CALLS: Threshold = Threshold::of_function(1.0, 1.0);
const THROTTLED_SHARE: Threshold = Threshold::of_function(0.25, 0.15);
const MEMORY_SHARE: Threshold = Threshold::of_function(0.9, 0.85);

/// The load of this node over the last minutes.
#[derive(Debug, Default)]
pub(crate) struct LoadTracker {
    machine_cpu: Sustained,
    /// Only the functions that were recently above a threshold.
    functions: BTreeMap<FunctionKey, FunctionLoad>,
}

/// The load of a function on this node at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FunctionSample {
    pub(crate) waiting_calls: usize,
    pub(crate) usage: ResourceUsage,
}

/// The lasting shortages of a function, each with its last value above the threshold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortages {
    pub(crate) waiting_calls: Option<f64>,
    pub(crate) throttled_share: Option<f64>,
    pub(crate) memory_share: Option<f64>,
}

#[derive(Debug, Default)]
struct FunctionLoad {
    waiting_calls: Sustained,
    throttled_share: Sustained,
    memory_share: Sustained,
}

#[derive(Debug, Clone, Copy)]
struct Threshold {
    begins_at: f64,
    /// Lower than `begins_at`, so that a value near the threshold does not flap.
    ends_below: f64,
    period: Duration,
}

/// Detects that a value stays high. Time above the threshold counts up, and time below it counts down. The condition
/// begins when the count reaches the period, and ends when it is back at zero.
#[derive(Debug, Default)]
struct Sustained {
    count: Duration,
    /// The last high value, while the condition holds.
    value: Option<f64>,
}

impl LoadTracker {
    /// Adds the samples of one [`SAMPLE_INTERVAL`]. A function without a sample is idle.
    pub(crate) fn add(
        &mut self,
        machine_cpu: f64,
        samples: &BTreeMap<FunctionKey, FunctionSample>,
    ) {
        self.machine_cpu.add(machine_cpu, MACHINE_CPU);
        for key in samples.keys() {
            self.functions.entry(key.clone()).or_default();
        }
        self.functions.retain(|key, load| {
            load.add(samples.get(key).copied().unwrap_or_default());
            !load.is_idle()
        });
    }

    /// The share of the machine's CPU time that is in use, if it has been high for minutes.
    pub(crate) fn cpu_pressure(&self) -> Option<f64> {
        self.machine_cpu.value
    }

    /// The functions with a lasting shortage.
    pub(crate) fn shortages(&self) -> Vec<(FunctionKey, Shortages)> {
        let short = self.functions.iter().filter_map(|(key, load)| {
            let shortages = Shortages {
                waiting_calls: load.waiting_calls.value,
                throttled_share: load.throttled_share.value,
                memory_share: load.memory_share.value,
            };
            (shortages != Shortages::default()).then(|| (key.clone(), shortages))
        });
        short.collect()
    }
}

impl FunctionLoad {
    fn add(&mut self, sample: FunctionSample) {
        let throttled_share = sample.usage.throttled_share.unwrap_or_default();
        let memory_share = sample.usage.memory_share.unwrap_or_default();
        self.waiting_calls
            .add(sample.waiting_calls as f64, WAITING_CALLS);
        self.throttled_share.add(throttled_share, THROTTLED_SHARE);
        self.memory_share.add(memory_share, MEMORY_SHARE);
    }

    fn is_idle(&self) -> bool {
        let all = [
            &self.waiting_calls,
            &self.throttled_share,
            &self.memory_share,
        ];
        all.iter().all(|sustained| sustained.count.is_zero())
    }
}

impl Threshold {
    const fn of_function(begins_at: f64, ends_below: f64) -> Self {
        Self {
            begins_at,
            ends_below,
            period: Duration::from_mins(2),
        }
    }
}

impl Sustained {
    fn add(&mut self, value: f64, threshold: Threshold) {
        let holds = self.value.is_some();
        let limit = if holds {
            threshold.ends_below
        } else {
            threshold.begins_at
        };
        if value >= limit {
            self.count = (self.count + SAMPLE_INTERVAL).min(threshold.period);
            self.value = (holds || self.count == threshold.period).then_some(value);
        } else {
            self.count = self.count.saturating_sub(SAMPLE_INTERVAL);
            self.value = self.value.filter(|_| !self.count.is_zero());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holds each value for some seconds, and returns the times at which the condition began or ended.
    fn changes(threshold: Threshold, phases: &[(u64, f64)]) -> Vec<u64> {
        let step = SAMPLE_INTERVAL.as_secs();
        let mut sustained = Sustained::default();
        let mut changes = Vec::new();
        let mut now = 0;
        for &(seconds, value) in phases {
            for _ in 0..seconds / step {
                let held = sustained.value.is_some();
                sustained.add(value, threshold);
                now += step;
                changes.extend((held != sustained.value.is_some()).then_some(now));
            }
        }
        changes
    }

    #[test]
    #[rustfmt::skip]
    fn only_a_lasting_shortage_is_reported_and_it_does_not_flap() {
        let check = |case: &str, threshold, phases: &[(u64, f64)], expected: &[u64]| {
            assert_eq!(changes(threshold, phases), expected, "{case}");
        };
        check("one burst", THROTTLED_SHARE, &[(90, 1.0), (600, 0.0)], &[]);
        check("a burst every minute", THROTTLED_SHARE, &[(20, 1.0), (40, 0.0)].repeat(60), &[]);
        check("lasting, then fixed", THROTTLED_SHARE, &[(600, 0.5), (600, 0.0)], &[120, 720]);
        check("short dips", WAITING_CALLS, &[(50, 9.0), (10, 0.0)].repeat(60), &[160]);
        check("near the threshold", MEMORY_SHARE, &[(300, 0.91), (300, 0.88)].repeat(9), &[120]);
        check("a build on the machine", MACHINE_CPU, &[(240, 1.0), (600, 0.2)], &[]);
        check("a busy machine", MACHINE_CPU, &[(400, 0.9), (400, 0.7), (400, 0.6)], &[300, 1100]);
    }

    #[test]
    fn function_is_forgotten_after_its_last_instance_has_stopped() {
        let key: FunctionKey = ("shop".parse().unwrap(), "web".parse().unwrap());
        let sample = FunctionSample {
            waiting_calls: 3,
            ..FunctionSample::default()
        };
        let mut tracker = LoadTracker::default();
        for _ in 0..24 {
            tracker.add(0.0, &BTreeMap::from([(key.clone(), sample)]));
        }
        let expected = Shortages {
            waiting_calls: Some(3.0),
            ..Shortages::default()
        };
        assert_eq!(tracker.shortages(), [(key, expected)]);
        for _ in 0..24 {
            tracker.add(0.0, &BTreeMap::new());
        }
        assert!(tracker.functions.is_empty(), "{tracker:?}");
    }
}
