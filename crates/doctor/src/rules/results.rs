//! The rules about calls and background work that keep failing, and functions that lack resources. See docs/adr/0091.

use std::time::Duration;

use actors::calls::FunctionKey;
use actors::results::{ResultCounts, STEP, WorkKind};
use protocol::api::Severity::{self, Error, Warning};

use super::{Problem, format_error, format_time};
use crate::facts::ResultFacts;
use crate::load::Shortages;

/// The defaults of `alerting`.
const FAILED_PERCENT: u32 = 50;
const CALL_FAILURES_MIN: u32 = 10;
const BACKGROUND_FAILURES_MIN: u32 = 3;

/// The share of failures is taken over at least this time, and over more if it has too few of them.
const SAMPLE_MIN: Duration = Duration::from_mins(1);
/// Older calls do not count.
const CALL_AGE_MAX: Duration = Duration::from_mins(15);
/// Failures must persist for this long, so that a restart of a dependency is not an outage.
const FAILING_MIN: Duration = Duration::from_secs(20);
/// Work has recovered after this time without a failure, if at least `failuresMin` results were successes.
const BUSY_RECOVERY: Duration = Duration::from_secs(15);
/// The same after a single success.
const QUIET_RECOVERY: Duration = Duration::from_mins(1);

/// The kinds of background work, and what a finding calls them.
const BACKGROUND_KINDS: [(WorkKind, &str); 5] = [
    (WorkKind::Job, "jobs"),
    (WorkKind::Event, "events"),
    (WorkKind::Workflow, "workflows"),
    (WorkKind::Notification, "notifications of destinations"),
    (WorkKind::Message, "SQS messages"),
];

/// The results of one kind of work on all nodes.
struct Timeline<'a> {
    kind: WorkKind,
    /// The steps with their ages, newest first.
    steps: Vec<(Duration, ResultCounts)>,
    last_error: &'a str,
    failed_percent: u64,
    failures_min: u64,
}

pub(super) fn calls(name: &FunctionKey, facts: &ResultFacts) -> Option<Problem> {
    let timeline = Timeline::of(facts, WorkKind::Call);
    let (failed, total) = timeline.failing_sample()?;
    let error = format_error(timeline.last_error);
    let state = format!("failed {failed} of its last {total} calls and requests: {error}");
    Some(problem(Error, name, facts, &state, ""))
}

/// All symptoms make one finding, because they usually have one cause.
pub(super) fn background_work(name: &FunctionKey, facts: &ResultFacts) -> Option<Problem> {
    let (space, id) = name;
    let mut symptoms = Vec::new();
    let mut next_steps = Vec::new();
    for (kind, noun) in BACKGROUND_KINDS {
        let timeline = Timeline::of(facts, kind);
        let dead_letters = timeline.growing_dead_letters();
        let symptom = match (timeline.failing_sample(), dead_letters) {
            (None, None) => continue,
            (None, Some(count)) => format!("has {count} new dead letters of {noun}"),
            (Some((failed, total)), None) => {
                format!("keeps failing its {noun} ({failed} of the last {total} results)")
            }
            (Some((failed, total)), Some(count)) => {
                format!(
                    "keeps failing its {noun} ({failed} of the last {total} results, {count} new dead letters)"
                )
            }
        };
        symptoms.push(format!("{symptom}: {}", format_error(timeline.last_error)));
        if dead_letters.is_some() {
            next_steps.push(
                format!(", then repeat the space's dead letters with `hearth dead-letter redrive --all --space {space}`"),
            );
        } else if matches!(kind, WorkKind::Job | WorkKind::Workflow) {
            next_steps.push(format!(", then see what has failed with `hearth execution list --function {id} --space {space} --status failed`"));
        }
    }
    if let Some(oldest_at_ms) = facts
        .backlogs
        .iter()
        .map(|backlog| backlog.oldest_at_ms)
        .min()
    {
        let waiting: usize = facts.backlogs.iter().map(|backlog| backlog.waiting).sum();
        let since = format_time(oldest_at_ms);
        symptoms.push(format!(
            "has a growing backlog of {waiting} events and jobs, the oldest since {since}"
        ));
        let next_step = "raise its scaling.max or limits.concurrency";
        if symptoms.len() == 1 {
            let remedy = format!(
                "{next_step}, or see how long the work takes with `hearth calls {id} --space {space}`"
            );
            return Some(about_function(Warning, name, facts, &symptoms[0], &remedy));
        }
        next_steps.push(format!(", or {next_step}"));
    }
    next_steps.dedup();
    let state = symptoms.join("; it ");
    (!state.is_empty()).then(|| problem(Warning, name, facts, &state, &next_steps.concat()))
}

/// All shortages make one finding, because one often causes another.
pub(super) fn resources(name: &FunctionKey, facts: &ResultFacts) -> Option<Problem> {
    let (space, id) = name;
    let limits = facts.limits?;
    let values = |of: fn(&Shortages) -> Option<f64>| facts.shortages.iter().filter_map(of);
    let mut symptoms = Vec::new();
    let mut remedies = Vec::new();
    if let Some(share) = values(|node| node.throttled_share).reduce(f64::max)
        && let Some(cpus) = limits.cpus
    {
        let percent = share * 100.0;
        symptoms.push(format!(
            "is throttled by its CPU limit {percent:.0}% of the time (limits.cpus is {cpus})"
        ));
        remedies.push("raise limits.cpus".to_owned());
    }
    if let Some(share) = values(|node| node.memory_share).reduce(f64::max) {
        let percent = share * 100.0;
        let memory_mb = limits.memory_mb;
        symptoms.push(format!(
            "has an instance that uses {percent:.0}% of its memory limit (limits.memoryMb is {memory_mb})"
        ));
        remedies.push("raise limits.memoryMb, or look for a leak".to_owned());
    }
    if let Some(count) = values(|node| node.waiting_calls).reduce(|left, right| left + right) {
        let max = limits.instances_max;
        let concurrency = limits.concurrency;
        symptoms.push(format!(
            "is overloaded: calls keep waiting for a slot, recently {count} at once (scaling.max is {max}, and limits.concurrency is {concurrency})"
        ));
        remedies.push(format!(
            "add slots, and see what limits them with `hearth function scaling {id} --space {space}`"
        ));
    }
    let state = symptoms.join("; it ");
    (!state.is_empty()).then(|| about_function(Warning, name, facts, &state, &remedies.join("; ")))
}

/// A problem whose cause is probably in the function's code.
fn problem(
    severity: Severity,
    name: &FunctionKey,
    facts: &ResultFacts,
    state: &str,
    next_steps: &str,
) -> Problem {
    let (space, id) = name;
    let application = facts.application.as_ref();
    let rollback = application
        .map(|name| format!("; to undo a release, run `hearth rollback {name} --space {space}`"));
    let remedy = format!(
        "run `hearth logs {id} --space {space}` and fix the cause{next_steps}{}",
        rollback.unwrap_or_default()
    );
    about_function(severity, name, facts, state, &remedy)
}

fn about_function(
    severity: Severity,
    (space, id): &FunctionKey,
    facts: &ResultFacts,
    state: &str,
    remedy: &str,
) -> Problem {
    let application = facts.application.as_ref();
    let owner = application.map_or_default(|name| format!(" of application {name}"));
    let text = format!("function {id}{owner} in space {space} {state}");
    let remedy = format!("{remedy}; if this is expected, set the function's `alerting`");
    Problem::new(severity, text, remedy)
        .in_space(space)
        .about(format!("function/{id}"))
}

impl<'a> Timeline<'a> {
    fn of(facts: &'a ResultFacts, kind: WorkKind) -> Self {
        let series = || facts.series.iter().filter(|series| series.kind == kind);
        let mut steps = Vec::from_iter(series().flat_map(|series| series.steps.iter().copied()));
        steps.retain(|(age, _)| kind != WorkKind::Call || *age <= CALL_AGE_MAX);
        steps.sort_by_key(|(age, _)| *age);
        let errors = series().filter_map(|series| {
            let failures = series.steps.iter().filter(|(_, counts)| counts.failed > 0);
            Some((
                failures.map(|(age, _)| *age).min()?,
                series.last_error.as_str(),
            ))
        });
        let default_min = if kind == WorkKind::Call {
            CALL_FAILURES_MIN
        } else {
            BACKGROUND_FAILURES_MIN
        };
        Self {
            kind,
            steps,
            last_error: errors.min().map(|(_, error)| error).unwrap_or_default(),
            failed_percent: facts
                .alerting
                .failed_percent
                .unwrap_or(FAILED_PERCENT)
                .into(),
            failures_min: facts.alerting.failures_min.unwrap_or(default_min).into(),
        }
    }

    /// Returns the failures and all results of the latest sample, if the work is failing.
    fn failing_sample(&self) -> Option<(u64, u64)> {
        // The sample ends at the newest result rather than now, because silence does not show a recovery.
        let (newest, _) = *self.steps.first()?;
        let mut sum = ResultCounts::default();
        let mut failure_ages = Vec::new();
        for &(age, counts) in &self.steps {
            if age > newest + SAMPLE_MIN && sum.failed >= self.failures_min {
                break;
            }
            sum.add(counts);
            failure_ages.extend((counts.failed > 0).then_some(age));
        }
        let last = *failure_ages.first()?;
        let first = *failure_ages.last()?;
        let total = sum.failed.saturating_add(sum.succeeded);
        let is_frequent = sum.failed >= self.failures_min
            && sum.failed.saturating_mul(100) >= total.saturating_mul(self.failed_percent);
        // A burst of failed calls is over once it stops, but failed background work stays undone.
        let lasted = if self.kind == WorkKind::Call && self.failures_min > 1 {
            first.saturating_sub(last)
        } else {
            first
        };
        let successes = self.successes_since(last);
        let has_recovered = (successes >= self.failures_min && last >= BUSY_RECOVERY)
            || (successes > 0 && last >= QUIET_RECOVERY);
        (is_frequent && lasted >= FAILING_MIN && !has_recovered).then_some((sum.failed, total))
    }

    /// Counts the recent dead letters, unless they are few or have stopped. Their share does not matter, as each is lost work.
    fn growing_dead_letters(&self) -> Option<u64> {
        let mut count: u64 = 0;
        let mut last = None;
        let mut reached_min_at = None;
        for (age, counts) in self
            .steps
            .iter()
            .filter(|(_, counts)| counts.dead_letters > 0)
        {
            count = count.saturating_add(counts.dead_letters);
            last.get_or_insert(*age);
            if count >= self.failures_min {
                reached_min_at.get_or_insert(*age);
            }
        }
        let last = last?;
        // Rare dead letters need a longer pause to count as stopped, so that the finding does not flap.
        let pause = QUIET_RECOVERY.max(reached_min_at?.saturating_sub(last));
        (last < pause || self.successes_since(last) == 0).then_some(count)
    }

    /// Counts the successes in the steps that began after this age.
    fn successes_since(&self, since: Duration) -> u64 {
        let later = self
            .steps
            .iter()
            .take_while(|(age, _)| *age + STEP <= since);
        later
            .map(|(_, counts)| counts.succeeded)
            .fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests;
