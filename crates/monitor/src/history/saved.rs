//! Saves counts to the log store every second, so that they survive `kill -9`, and reads the last day or week from there.

use std::collections::{BTreeMap, HashMap};

use actors::calls::FunctionKey;
use log_store::{CountSeries, LogStore};
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use super::{Counts, HistoryPart};
use crate::api::HistoryRange;
use crate::{Monitor, Scope};

/// The current period of each saved series.
#[derive(Debug)]
pub(crate) struct SavedCounts {
    five_seconds: Period,
    minute: Period,
    five_minutes: Period,
    /// The time of the first sample.
    process_ms: Option<u64>,
}

/// Saved once a minute, and when the node stops. An idle node saves it too, since it can get calls just before a crash.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    /// Identifies the process by the time of its first sample.
    pub(super) process_ms: u64,
    /// Whether the process has saved all its counts and stopped.
    pub(super) is_final: bool,
}

#[derive(Debug)]
struct Period {
    series: CountSeries,
    len_ms: u64,
    /// The time of the period's first sample. If the clock is set back, a repeated period thus gets a record of its own.
    opened_ms: u64,
    /// The counts so far, by function. The key `None` holds the total.
    counts: HashMap<Option<FunctionKey>, Counts>,
}

impl Default for SavedCounts {
    fn default() -> Self {
        let period = |series, len_ms| Period {
            series,
            len_ms,
            opened_ms: 0,
            counts: HashMap::new(),
        };
        Self {
            five_seconds: period(CountSeries::FiveSeconds, HistoryRange::Recent.step_ms()),
            minute: period(CountSeries::Minutes, HistoryRange::Hour.step_ms()),
            five_minutes: period(CountSeries::FiveMinutes, 300_000),
            process_ms: None,
        }
    }
}

impl SavedCounts {
    /// Adds the counts of one second, and saves the sums that have changed.
    pub(crate) fn add(
        &mut self,
        disk: &LogStore,
        at_ms: u64,
        added: &[(Option<FunctionKey>, Counts)],
    ) {
        let minute_ms = self.minute.opened_ms;
        for period in self.periods() {
            period.add(disk, at_ms, added);
        }
        if self.minute.opened_ms != minute_ms {
            self.save_heartbeat(disk, false);
        }
    }

    pub(crate) fn save_heartbeat(&mut self, disk: &LogStore, is_final: bool) {
        let at_ms = self.minute.opened_ms;
        let heartbeat = Heartbeat {
            process_ms: *self.process_ms.get_or_insert(at_ms),
            is_final,
        };
        disk.set_counts(CountSeries::Heartbeats, None, at_ms, &heartbeat);
    }

    pub(crate) fn retain(&mut self, is_registered: impl Fn(&FunctionKey) -> bool) {
        for period in self.periods() {
            let counts = &mut period.counts;
            counts.retain(|key, _| key.as_ref().is_none_or(&is_registered));
        }
    }

    fn periods(&mut self) -> [&mut Period; 3] {
        [
            &mut self.five_seconds,
            &mut self.minute,
            &mut self.five_minutes,
        ]
    }
}

impl Period {
    fn add(&mut self, disk: &LogStore, at_ms: u64, added: &[(Option<FunctionKey>, Counts)]) {
        if at_ms / self.len_ms != self.opened_ms / self.len_ms {
            self.opened_ms = at_ms;
            self.counts.clear();
        }
        for (key, counts) in added {
            self.counts.entry(None).or_default().add(counts);
            if key.is_some() {
                self.counts.entry(key.clone()).or_default().add(counts);
                self.save(disk, key.clone());
            }
        }
        if !added.is_empty() {
            self.save(disk, None);
        }
    }

    fn save(&mut self, disk: &LogStore, key: Option<FunctionKey>) {
        let counts = self.counts.entry(key.clone()).or_default();
        if self.series == CountSeries::FiveMinutes {
            // The charts of a day or a week use neither, and version 0.2 cannot read failed workflows.
            counts.forwards.clear();
            counts.failed_workflows = 0;
        }
        disk.set_counts(self.series, key, self.opened_ms, &*counts);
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
        let sums = saved.unwrap_or_default();
        let sampled = self.sampled.lock();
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
