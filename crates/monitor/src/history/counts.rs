//! Call counts that, unlike percentiles, can be summed over functions, nodes and time.

use std::collections::BTreeMap;

use actors::calls::{Sample, buckets};
use serde::{Deserialize, Serialize};

use crate::api::CallRates;

/// Calls in a period or, once divided by its length, per second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub(crate) calls: f64,
    pub(crate) errors: f64,
    /// Forwarded calls, by peer name.
    pub(crate) forwards: BTreeMap<String, f64>,
    /// Calls, by duration bucket.
    durations: BTreeMap<u8, f64>,
    /// Workflows that failed or timed out. This is always a count, never a rate.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) failed_workflows: u64,
}

impl Counts {
    pub(crate) fn of(sample: &Sample) -> Self {
        let durations = sample
            .durations
            .iter()
            .map(|(bucket, count)| (*bucket, *count as f64));
        let forwards = sample.details.forwards.iter();
        Self {
            calls: durations.clone().map(|(_, count)| count).sum(),
            errors: sample.details.errors as f64,
            forwards: forwards
                .map(|(peer, count)| (peer.to_string(), *count as f64))
                .collect(),
            durations: durations.collect(),
            failed_workflows: 0,
        }
    }

    pub(crate) fn of_failed_workflows(failed_workflows: u64) -> Self {
        Self {
            failed_workflows,
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.add_divided(other, 1.0);
        self.failed_workflows += other.failed_workflows;
    }

    pub(crate) fn add_divided(&mut self, other: &Self, divisor: f64) {
        self.calls += other.calls / divisor;
        self.errors += other.errors / divisor;
        for (peer, count) in &other.forwards {
            *self.forwards.entry(peer.clone()).or_default() += count / divisor;
        }
        for (bucket, count) in &other.durations {
            *self.durations.entry(*bucket).or_default() += count / divisor;
        }
    }

    /// Summarizes counts per second.
    pub(crate) fn to_rates(&self) -> CallRates {
        CallRates {
            calls_per_second: round(self.calls),
            errors_per_second: round(self.errors),
            p50_ms: self.quantile_ms(0.5),
            p99_ms: self.quantile_ms(0.99),
        }
    }

    /// Interpolates within the bucket that has the quantile.
    fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let mut rank = self.calls * quantile;
        for (bucket, count) in &self.durations {
            if rank <= *count {
                let (start, end) = buckets::bounds(*bucket);
                return Some(round((start + (end - start) * rank / count) / 1e3));
            }
            rank -= count;
        }
        None
    }
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Rounds to three decimals, which keeps JSON short.
pub(crate) fn round(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
