//! The last hour of calls, kept in two rings of 60 steps per function. Steps are numbered from the Unix epoch, so they
//! line up across nodes. Callers pass in the time.

use std::collections::{BTreeMap, HashMap, VecDeque};

use actors::calls::{FAILURES_MAX, FailedCall, FunctionKey, Sample};
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::api::{CallFailure, CallHistory, HistoryRange, MissingNode};
use crate::requests::NodeResponses;
use crate::{Monitor, Scope};

mod counts;
mod gaps;
mod restore;
mod saved;
#[cfg(test)]
mod tests;

pub(crate) use counts::{Counts, round};
pub(crate) use gaps::Gaps;
pub(crate) use saved::SavedCounts;

const STEPS: u64 = 60;
/// The number of finished short steps that current rates cover, in addition to the step in progress.
const STEPS_OF_NOW: u64 = 2;

/// The calls that entered the cluster at this node.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The time of the last sample.
    at_ms: u64,
    pub(crate) total: Series,
    pub(crate) functions: HashMap<FunctionKey, Series>,
}

/// The calls of one function, or of all.
#[derive(Debug, Default)]
pub(crate) struct Series {
    recent: Ring,
    hour: Ring,
    failures: VecDeque<CallFailure>,
}

/// The steps that had calls, by number.
#[derive(Debug, Default)]
struct Ring(BTreeMap<u64, Counts>);

/// One node's part of a history.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryPart {
    last_step: u64,
    /// Calls per second, by step.
    steps: BTreeMap<u64, Counts>,
    failures: Vec<CallFailure>,
    /// Why the steps are incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl History {
    /// Adds the counts of one second.
    pub(crate) fn add(&mut self, at_ms: u64, added: Vec<(Option<FunctionKey>, Counts)>) {
        self.at_ms = at_ms;
        for (key, counts) in added {
            self.total.add(at_ms, &counts);
            if let Some(key) = key {
                self.functions.entry(key).or_default().add(at_ms, &counts);
            }
        }
    }

    /// Keeps the last failed calls of each function.
    pub(crate) fn add_failures(&mut self, samples: &[(Option<FunctionKey>, Sample)]) {
        for (key, sample) in samples {
            if let Some(series) = key.as_ref().and_then(|key| self.functions.get_mut(key)) {
                series.add_failures(sample.details.failures.iter().map(to_api));
            }
        }
    }

    /// Adds a step that an earlier process saved for a function, or for the total.
    fn restore(
        &mut self,
        key: Option<FunctionKey>,
        range: HistoryRange,
        at_ms: u64,
        counts: &Counts,
    ) {
        let series = match key {
            Some(key) => self.functions.entry(key).or_default(),
            None => &mut self.total,
        };
        let ring = match range {
            HistoryRange::Recent => &mut series.recent,
            _ => &mut series.hour,
        };
        ring.0
            .entry(at_ms / range.step_ms())
            .or_default()
            .add(counts);
    }

    /// Puts the failed calls of an earlier process before the others.
    fn restore_failures(&mut self, key: &FunctionKey, earlier: VecDeque<CallFailure>) {
        if let Some(series) = self.functions.get_mut(key) {
            let later = std::mem::replace(&mut series.failures, earlier);
            series.add_failures(later);
        }
    }

    /// The functions that had errors in the last hour.
    fn failing(&self) -> Vec<FunctionKey> {
        let all = self.functions.iter();
        let failing = all.filter(|(_, series)| series.last_hour().1 > 0);
        failing.map(|(key, _)| key.clone()).collect()
    }

    /// Removes expired steps, and functions that were deleted or have no steps left.
    pub(crate) fn sweep(&mut self, is_registered: impl Fn(&FunctionKey) -> bool) {
        self.total.expire(self.at_ms);
        self.functions.retain(|key, series| {
            series.expire(self.at_ms);
            !series.hour.0.is_empty() && is_registered(key)
        });
    }

    pub(crate) fn has(&self, key: &FunctionKey) -> bool {
        self.functions.contains_key(key)
    }

    /// The calls per second of a series now.
    pub(crate) fn now(&self, series: &Series) -> Counts {
        let step_ms = HistoryRange::Recent.step_ms();
        let first = (self.at_ms / step_ms).saturating_sub(STEPS_OF_NOW);
        let mut sum = Counts::default();
        for (_, counts) in series.recent.0.range(first..) {
            sum.add_divided(counts, self.samples_since(first * step_ms) as f64);
        }
        sum
    }

    fn part(&self, scope: &Scope, range: HistoryRange) -> HistoryPart {
        let selected: Vec<_> = match scope {
            Scope::Cluster => vec![&self.total],
            _ => self
                .functions
                .iter()
                .filter_map(|(key, series)| scope.contains(key).then_some(series))
                .collect(),
        };
        let step_ms = range.step_ms();
        let mut part = HistoryPart {
            last_step: self.at_ms / step_ms,
            ..HistoryPart::default()
        };
        for series in selected {
            let ring = match range {
                HistoryRange::Recent => &series.recent,
                _ => &series.hour,
            };
            for (step, counts) in &ring.0 {
                let seconds = self.samples_since(step * step_ms).min(step_ms / 1_000);
                part.steps
                    .entry(*step)
                    .or_default()
                    .add_divided(counts, seconds as f64);
            }
            if matches!(scope, Scope::Function(..)) {
                part.failures.extend(series.failures.iter().cloned());
            }
        }
        part
    }

    fn samples_since(&self, start_ms: u64) -> u64 {
        self.at_ms.saturating_sub(start_ms) / 1_000 + 1
    }
}

impl Series {
    /// The calls and the errors of the last hour.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the counts of steps are whole numbers"
    )]
    pub(crate) fn last_hour(&self) -> (u64, u64) {
        let steps = self.hour.0.values();
        steps.fold((0, 0), |(calls, errors), step| {
            (calls + step.calls as u64, errors + step.errors as u64)
        })
    }

    /// The workflows that failed in the last hour.
    pub(crate) fn failed_workflows(&self) -> u64 {
        self.hour.0.values().map(|step| step.failed_workflows).sum()
    }

    fn add_failures(&mut self, failures: impl IntoIterator<Item = CallFailure>) {
        self.failures.extend(failures);
        let excess = self.failures.len().saturating_sub(FAILURES_MAX);
        self.failures.drain(..excess);
    }

    fn add(&mut self, at_ms: u64, counts: &Counts) {
        for (ring, step) in self.rings(at_ms) {
            ring.0.entry(step).or_default().add(counts);
        }
    }

    /// Removes expired steps, and future steps left over after the clock was set back.
    fn expire(&mut self, at_ms: u64) {
        for (ring, last) in self.rings(at_ms) {
            ring.0
                .retain(|step, _| (*step..step + STEPS).contains(&last));
        }
    }

    fn rings(&mut self, at_ms: u64) -> [(&mut Ring, u64); 2] {
        [
            (&mut self.recent, at_ms / HistoryRange::Recent.step_ms()),
            (&mut self.hour, at_ms / HistoryRange::Hour.step_ms()),
        ]
    }
}

impl HistoryRange {
    fn step_ms(self) -> u64 {
        match self {
            Self::Recent => 5_000,
            Self::Hour => 60_000,
            Self::Day => 900_000,
            Self::Week => 3_600_000,
        }
    }

    fn steps(self) -> u64 {
        match self {
            Self::Recent | Self::Hour => STEPS,
            Self::Day => 96,
            Self::Week => 168,
        }
    }

    /// When the first step of the range began.
    fn start_ms(self, now_ms: u64) -> u64 {
        (now_ms / self.step_ms() + 1).saturating_sub(self.steps()) * self.step_ms()
    }

    /// Returns whether this range is read from the log store.
    pub(crate) fn is_saved(self) -> bool {
        matches!(self, Self::Day | Self::Week)
    }
}

impl Monitor {
    pub(crate) async fn history_here(&self, scope: &Scope, range: HistoryRange) -> HistoryPart {
        if range.is_saved() {
            return self.saved_history(scope, range).await;
        }
        let sampled = self.sampled.lock();
        HistoryPart {
            error: sampled.gaps.own(range, now_ms()),
            ..sampled.history.part(scope, range)
        }
    }

    /// The nodes that have left the cluster within the last hour.
    pub(crate) fn departed_nodes(&self) -> Vec<MissingNode> {
        let members = self.members.borrow().clone();
        self.sampled.lock().gaps.departed(&members)
    }
}

/// Sums the nodes' histories. The first part must be this node's.
pub(crate) fn merge(parts: NodeResponses<HistoryPart>, range: HistoryRange) -> CallHistory {
    // Nodes sample at different moments. A step that only some have begun would look like a drop.
    let last_steps = || parts.answers.iter().map(|(_, part)| part.last_step);
    let own = last_steps().next().unwrap_or_default();
    let last = last_steps()
        .min()
        .unwrap_or_default()
        .max(own.saturating_sub(1));
    let first = last.saturating_sub(range.steps() - 1);
    let sum = |step| {
        let mut sum = Counts::default();
        let counts = parts
            .answers
            .iter()
            .filter_map(|(_, part)| part.steps.get(&step));
        counts.for_each(|counts| sum.add(counts));
        sum.to_rates()
    };
    let steps = (first..=last).map(sum).collect();
    let mut missing = parts.missing();
    for (node, part) in &parts.answers {
        if let Some(error) = part.error.clone() {
            let node = node.clone();
            missing.push(MissingNode { node, error });
        }
    }
    let mut failures: Vec<_> = parts
        .answers
        .into_iter()
        .flat_map(|(_, part)| part.failures)
        .collect();
    failures.sort_by_key(|failure| std::cmp::Reverse(failure.at_ms));
    failures.truncate(FAILURES_MAX);
    CallHistory {
        start_ms: first * range.step_ms(),
        step_ms: range.step_ms(),
        steps,
        failures,
        missing,
    }
}

fn to_api(call: &FailedCall) -> CallFailure {
    CallFailure {
        at_ms: call.at_ms,
        invocation: call.invocation.to_string(),
        version: call.version,
        node: call.node.clone(),
        code: call.code.to_string(),
        message: call.message.clone(),
    }
}
