//! The last week of calls. Counts are saved to the log store every five minutes, and the current period is kept in
//! memory.

use std::collections::{BTreeMap, HashMap};

use actors::calls::{FunctionKey, Sample};
use log_store::LogStore;
use support::clock::now_ms;

use super::{Counts, HistoryPart};
use crate::api::HistoryRange;
use crate::{Monitor, Scope};

const PERIOD_MS: u64 = 300_000;

/// The counts of the current period, by function. The key `None` holds the total.
#[derive(Debug, Default)]
pub(crate) struct UnsavedCounts {
    start_ms: u64,
    counts: HashMap<Option<FunctionKey>, Counts>,
}

impl UnsavedCounts {
    /// Adds the samples of one second. Saves the previous period first, if it has ended.
    pub(crate) fn add(
        &mut self,
        disk: &LogStore,
        at_ms: u64,
        samples: &[(Option<FunctionKey>, Sample)],
    ) {
        let start_ms = at_ms - at_ms % PERIOD_MS;
        if start_ms != self.start_ms {
            self.save(disk);
            self.start_ms = start_ms;
        }
        for (key, sample) in samples {
            let mut counts = Counts::of(sample);
            counts.forwards.clear();
            self.counts.entry(None).or_default().add(&counts);
            if key.is_some() {
                self.counts.entry(key.clone()).or_default().add(&counts);
            }
        }
    }

    pub(crate) fn save(&mut self, disk: &LogStore) {
        for (key, counts) in self.counts.drain() {
            disk.add_counts(key, self.start_ms, &counts);
        }
    }

    pub(crate) fn retain(&mut self, is_registered: impl Fn(&FunctionKey) -> bool) {
        let counts = &mut self.counts;
        counts.retain(|key, _| key.as_ref().is_none_or(&is_registered));
    }

    fn sum(&self, scope: &Scope) -> Counts {
        let mut sum = Counts::default();
        for (key, counts) in &self.counts {
            let is_selected = match (scope, key) {
                (Scope::Cluster, _) => key.is_none(),
                (_, key) => key.as_ref().is_some_and(|key| scope.contains(key)),
            };
            if is_selected {
                sum.add(counts);
            }
        }
        sum
    }
}

impl Monitor {
    /// This node's part of a history that is longer than an hour.
    pub(super) async fn saved_history(&self, scope: &Scope, range: HistoryRange) -> HistoryPart {
        let now_ms = now_ms();
        let step_ms = range.step_ms();
        let last_step = now_ms / step_ms;
        let names = match scope.clone() {
            Scope::Cluster => (None, None),
            Scope::Space(space) => (Some(space), None),
            Scope::Function(space, id) => (Some(space), Some(id)),
        };
        let add = move |steps: &mut BTreeMap<u64, Counts>, at_ms: u64, counts: Counts| {
            steps.entry(at_ms / step_ms).or_default().add(&counts);
        };
        let since_ms = last_step.saturating_sub(range.steps()) * step_ms;
        let disk = self.control.output.disk();
        let saved = disk.sum_counts(names, since_ms, add).await;
        let error = saved.as_ref().err().map(ToString::to_string);
        let mut sums = saved.unwrap_or_default();
        let sampled = self.sampled.lock();
        add(
            &mut sums,
            sampled.unsaved.start_ms,
            sampled.unsaved.sum(scope),
        );
        let mut steps = BTreeMap::<u64, Counts>::new();
        for (step, counts) in &sums {
            let seconds = (now_ms.saturating_sub(step * step_ms) / 1_000 + 1).min(step_ms / 1_000);
            let rates = steps.entry(*step).or_default();
            rates.add_divided(counts, seconds as f64);
        }
        HistoryPart {
            last_step,
            steps,
            failures: sampled.history.part(scope, HistoryRange::Hour).failures,
            error,
        }
    }
}
