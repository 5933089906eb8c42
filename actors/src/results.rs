//! Keeps the recent successes and failures of each function's work on this node, for `hearth doctor`. See docs/adr/0091.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::text::truncate_middle;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::function_key::FunctionKey;

/// Results are summed over this time.
pub const STEP: Duration = Duration::from_secs(5);
/// Older results are dropped.
const KEPT_FOR: Duration = Duration::from_hours(1);
/// Only steps with results are stored, so this covers 15 minutes of a busy function, and more of a quiet one.
const STEPS_MAX: usize = 180;
/// The maximum number of series. A series is one kind of work of one function.
const SERIES_MAX: usize = 4_000;
const ERROR_CHARS_MAX: usize = 600;

/// The recent results on this node.
#[derive(Debug, Default)]
pub struct ResultLog(Mutex<HashMap<(FunctionKey, WorkKind), StoredSeries>>);

/// The kinds of work whose results are judged separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WorkKind {
    /// A synchronous call or an HTTP request.
    Call,
    Job,
    Event,
    Workflow,
    /// The notification of a destination.
    Notification,
    /// An SQS message, or a failure to receive any.
    Message,
    /// A kind that a later version of Hearth reports.
    #[serde(other)]
    Other,
}

/// The number of results of each sort.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResultCounts {
    pub succeeded: u64,
    pub failed: u64,
    /// The failures that became dead letters.
    pub dead_letters: u64,
}

/// One kind of work of one function, as a node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultSeries {
    pub function: FunctionKey,
    pub kind: WorkKind,
    /// The counts of each [`STEP`], with the age of its last result. Ages do not depend on the nodes' clocks.
    pub steps: Vec<(Duration, ResultCounts)>,
    /// The error of the last failure. It may contain the function's output.
    pub last_error: String,
}

#[derive(Debug, Default)]
struct StoredSeries {
    /// Oldest first.
    steps: VecDeque<StoredStep>,
    last_error: String,
}

#[derive(Debug)]
struct StoredStep {
    began_at: Instant,
    last_at: Instant,
    counts: ResultCounts,
}

impl ResultCounts {
    pub const SUCCESS: Self = Self {
        succeeded: 1,
        failed: 0,
        dead_letters: 0,
    };
    pub const FAILURE: Self = Self {
        succeeded: 0,
        failed: 1,
        dead_letters: 0,
    };
    pub const DEAD_LETTER: Self = Self {
        dead_letters: 1,
        ..Self::FAILURE
    };

    /// Adds other counts to these.
    pub fn add(&mut self, other: Self) {
        self.succeeded = self.succeeded.saturating_add(other.succeeded);
        self.failed = self.failed.saturating_add(other.failed);
        self.dead_letters = self.dead_letters.saturating_add(other.dead_letters);
    }
}

impl ResultLog {
    /// Adds results that have just occurred, with the error of the last failure if it is known.
    pub fn add(
        &self,
        function: FunctionKey,
        kind: WorkKind,
        counts: ResultCounts,
        error: Option<&str>,
    ) {
        if counts == ResultCounts::default() {
            return;
        }
        let now = Instant::now();
        let key = (function, kind);
        let mut all = self.0.lock();
        if all.len() >= SERIES_MAX && !all.contains_key(&key) {
            // Only a failure is worth the search for a series to evict.
            if counts.failed == 0 {
                return;
            }
            let least_failing = all.iter().min_by_key(|(_, series)| series.failures());
            if let Some(evicted) = least_failing.map(|(key, _)| key.clone()) {
                all.remove(&evicted);
            }
        }
        let series = all.entry(key).or_default();
        series.add(counts, now);
        if let Some(error) = error {
            series.last_error = truncate_middle(error, ERROR_CHARS_MAX);
        }
    }

    /// Drops expired results, and those of functions that no longer exist.
    pub fn sweep(&self, exists: impl Fn(&FunctionKey) -> bool) {
        self.0.lock().retain(|(function, _), series| {
            let expired = series
                .steps
                .partition_point(|step| step.last_at.elapsed() >= KEPT_FOR);
            series.steps.drain(..expired);
            !series.steps.is_empty() && exists(function)
        });
    }

    /// Lists the series that have failures, each with its function and their number.
    pub fn failures(&self) -> Vec<(FunctionKey, u64)> {
        let all = self.0.lock();
        let counted = all
            .iter()
            .map(|((function, _), series)| (function, series.failures()));
        let failing = counted.filter(|(_, failures)| *failures > 0);
        failing
            .map(|(function, failures)| (function.clone(), failures))
            .collect()
    }

    /// Returns the series of the selected functions.
    pub fn series(&self, is_selected: impl Fn(&FunctionKey) -> bool) -> Vec<ResultSeries> {
        let all = self.0.lock();
        let selected = all
            .iter()
            .filter(|((function, _), _)| is_selected(function));
        let reports = selected.map(|((function, kind), series)| ResultSeries {
            function: function.clone(),
            kind: *kind,
            steps: series
                .steps
                .iter()
                .map(|step| (step.last_at.elapsed(), step.counts))
                .collect(),
            last_error: series.last_error.clone(),
        });
        reports.collect()
    }
}

impl StoredSeries {
    fn add(&mut self, counts: ResultCounts, now: Instant) {
        if let Some(step) = self
            .steps
            .back_mut()
            .filter(|step| now < step.began_at + STEP)
        {
            step.last_at = now;
            step.counts.add(counts);
            return;
        }
        if self.steps.len() == STEPS_MAX {
            self.steps.pop_front();
        }
        self.steps.push_back(StoredStep {
            began_at: now,
            last_at: now,
            counts,
        });
    }

    fn failures(&self) -> u64 {
        self.steps.iter().map(|step| step.counts.failed).sum()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn key(number: usize) -> FunctionKey {
        (
            "shop".parse().unwrap(),
            format!("f{number}").parse().unwrap(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn results_are_summed_in_steps_and_expire() {
        let log = ResultLog::default();
        log.add(
            key(0),
            WorkKind::Event,
            ResultCounts::DEAD_LETTER,
            Some("refused"),
        );
        for _ in 0..6 {
            advance(Duration::from_secs(1)).await;
            log.add(key(0), WorkKind::Event, ResultCounts::SUCCESS, None);
        }
        let series = log.series(|_| true).remove(0);
        let first = ResultCounts {
            succeeded: 4,
            ..ResultCounts::DEAD_LETTER
        };
        let second = ResultCounts {
            succeeded: 2,
            ..ResultCounts::default()
        };
        assert_eq!(
            series.steps,
            [(Duration::from_secs(2), first), (Duration::ZERO, second)]
        );
        assert_eq!(series.last_error, "refused");
        assert_eq!(log.failures(), [(key(0), 1)]);
        advance(KEPT_FOR).await;
        log.sweep(|_| true);
        assert_eq!(log.series(|_| true), []);
    }

    #[tokio::test(start_paused = true)]
    async fn full_log_still_takes_failures() {
        let log = ResultLog::default();
        for number in 0..=SERIES_MAX {
            log.add(key(number), WorkKind::Call, ResultCounts::SUCCESS, None);
        }
        for _ in 0..=STEPS_MAX {
            log.add(key(SERIES_MAX), WorkKind::Call, ResultCounts::FAILURE, None);
            advance(STEP).await;
        }
        assert_eq!(log.series(|_| true).len(), SERIES_MAX);
        assert_eq!(log.failures(), [(key(SERIES_MAX), STEPS_MAX as u64)]);
        log.sweep(|function| *function != key(SERIES_MAX));
        assert_eq!(log.failures(), []);
    }
}
