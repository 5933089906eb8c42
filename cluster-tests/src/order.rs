//! Checks the order of jobs and events within groups (`delivery.concurrentPerGroup = 1`), for `life` and the fault scenarios.
//!
//! A group's sender numbers its jobs, and retries each with its idempotency key until it receives 202 before sending
//! the next. The numbers therefore match the order of acceptance, even if a response is lost. An event takes a number
//! like a job, but is sent once, because a repeated event may run twice. Times are milliseconds since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use anyhow::bail;

/// A job or an event of a group. As text, it is `GROUP NUMBER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Job {
    /// The group.
    pub group: usize,
    /// The job's position in the group.
    pub number: usize,
}

/// A run that a function recorded just before its response. As text, it is `GROUP NUMBER BEGUN ENDED succeeded|failed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The job.
    pub job: Job,
    /// From the request to the response.
    pub span: Range<u64>,
    /// Whether the response was a success. The node may not have received it.
    pub is_success: bool,
}

/// What senders and functions recorded.
#[derive(Debug, Clone, Default)]
pub(crate) struct Groups {
    accepted: BTreeSet<Job>,
    /// The accepted ones that were sent as events.
    events: BTreeSet<Job>,
    runs: BTreeMap<Job, Vec<Run>>,
}

/// A violated guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The next job began before this one had succeeded, or before the end of a run that was not given up.
    OutOfOrder,
    /// An accepted job never succeeded.
    Lost,
    /// A job ran again during or after its successful run, with no fault to explain it.
    Repeated,
}

/// Counts for a report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Accepted jobs.
    pub jobs: usize,
    /// Accepted events.
    pub events: usize,
    /// Jobs and events that the next one of their group overtook or overlapped.
    pub out_of_order: usize,
    /// Accepted jobs and events that never succeeded.
    pub lost: usize,
}

impl Groups {
    /// Adds a job that got 202.
    pub(crate) fn add_accepted(&mut self, job: Job) {
        self.accepted.insert(job);
    }

    /// Adds an event that got 202.
    pub(crate) fn add_accepted_event(&mut self, event: Job) {
        self.accepted.insert(event);
        self.events.insert(event);
    }

    pub(crate) fn add_run(&mut self, run: Run) {
        self.runs.entry(run.job).or_default().push(run);
    }

    /// Finds at most one violation for each accepted job, once none is queued.
    ///
    /// `has_fault` says whether a fault in a period can have made a node give up a run, or forget its success. `may_be_lost` says
    /// whether a restore can have removed a job.
    pub(crate) fn evaluate(
        &self,
        has_fault: impl Fn(&Range<u64>) -> bool,
        may_be_lost: impl Fn(Job) -> bool,
    ) -> (Counts, Vec<(Violation, String)>) {
        let mut violations = Vec::new();
        for &job in &self.accepted {
            let runs = self.runs_of(job);
            let next = self.first_run_after(job);
            let violation = find_violation(runs, next, &has_fault);
            let violation = violation.filter(|kind| *kind != Violation::Lost || !may_be_lost(job));
            violations.extend(violation.map(|kind| (kind, describe(job, runs, next))));
        }
        let count = |kind: Violation| {
            violations
                .iter()
                .filter(|violation| violation.0 == kind)
                .count()
        };
        let counts = Counts {
            jobs: self.accepted.len() - self.events.len(),
            events: self.events.len(),
            out_of_order: count(Violation::OutOfOrder),
            lost: count(Violation::Lost),
        };
        (counts, violations)
    }

    fn runs_of(&self, job: Job) -> &[Run] {
        self.runs.get(&job).map_or(&[], Vec::as_slice)
    }

    /// The first run of the next accepted job of the group that has run.
    fn first_run_after(&self, job: Job) -> Option<&Run> {
        let later = self.accepted.range(job..).skip(1);
        later
            .take_while(|next| next.group == job.group)
            .find_map(|next| self.runs_of(*next).iter().min_by_key(|run| run.span.start))
    }
}

/// Checks the runs of one job against the first run of its successor.
fn find_violation(
    runs: &[Run],
    next: Option<&Run>,
    has_fault: &impl Fn(&Range<u64>) -> bool,
) -> Option<Violation> {
    let successes = runs.iter().filter(|run| run.is_success);
    let Some(success) = successes.min_by_key(|run| run.span.end) else {
        return Some(Violation::Lost);
    };
    let is_overtaken = |run: &Run| next.is_some_and(|next| next.span.start < run.span.end);
    // No fault excuses this: the group goes on only after a success, and this is the earliest.
    if is_overtaken(success) {
        return Some(Violation::OutOfOrder);
    }
    let unexplained: Vec<&Run> = runs
        .iter()
        .filter(|&run| !std::ptr::eq(run, success) && run.span.end > success.span.start)
        .filter(|run| {
            let both = run.span.start.min(success.span.start)..run.span.end.max(success.span.end);
            !has_fault(&both)
        })
        .collect();
    if unexplained.iter().copied().any(is_overtaken) {
        return Some(Violation::OutOfOrder);
    }
    (!unexplained.is_empty()).then_some(Violation::Repeated)
}

fn describe(job: Job, runs: &[Run], next: Option<&Run>) -> String {
    let runs: Vec<_> = runs.iter().map(Run::to_string).collect();
    let next = next.map(Run::to_string).unwrap_or_default();
    format!(
        "job {} of group {} has the runs {runs:?}, and the next job began with {next:?}",
        job.number, job.group
    )
}

impl Job {
    /// Its idempotency key.
    pub(crate) fn name(self) -> String {
        format!("group-{}-{}", self.group, self.number)
    }

    /// The name of its group.
    pub(crate) fn group_name(self) -> String {
        format!("customer-{}", self.group)
    }

    pub(crate) fn payload(self) -> serde_json::Value {
        serde_json::json!({ "group": self.group, "number": self.number })
    }

    /// The body of its asynchronous invocation.
    pub(crate) fn request(self, function: &str) -> serde_json::Value {
        serde_json::json!({
            "function_name": function,
            "async": true,
            "group": self.group_name(),
            "payload": self.payload(),
        })
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.group, self.number)
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.span;
        let result = if self.is_success {
            "succeeded"
        } else {
            "failed"
        };
        write!(f, "{} {start} {end} {result}", self.job)
    }
}

impl FromStr for Run {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let words: Vec<_> = text.split(' ').collect();
        let [
            group,
            number,
            begun_ms,
            ended_ms,
            result @ ("succeeded" | "failed"),
        ] = words[..]
        else {
            bail!("invalid run of a job: {text:?}");
        };
        Ok(Self {
            job: Job {
                group: group.parse()?,
                number: number.parse()?,
            },
            span: begun_ms.parse()?..ended_ms.parse()?,
            is_success: result == "succeeded",
        })
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} jobs", self.jobs)?;
        if self.events > 0 {
            write!(f, " and {} events", self.events)?;
        }
        write!(
            f,
            " in groups, {} out of order, {} lost",
            self.out_of_order, self.lost
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Violation::{Lost, OutOfOrder, Repeated};
    use super::*;

    /// The accepted jobs 0 to 2 of group 0. Each run is `NUMBER BEGUN ENDED RESULT`, and `ok` is a success.
    fn groups(runs: &str) -> Groups {
        let mut groups = Groups::default();
        (0..3).for_each(|number| groups.add_accepted(Job { group: 0, number }));
        for run in runs.replace("ok", "succeeded").split(", ") {
            groups.add_run(format!("0 {run}").parse().unwrap());
        }
        groups
    }

    /// Checks the violations without a fault, and with one throughout.
    #[track_caller]
    fn check(runs: &str, without_fault: &[Violation], with_fault: &[Violation]) {
        for (has_fault, expected) in [(false, without_fault), (true, with_fault)] {
            let (_, found) = groups(runs).evaluate(|_| has_fault, |_| false);
            let kinds: Vec<_> = found.iter().map(|violation| violation.0).collect();
            assert_eq!(kinds, expected, "fault: {has_fault}; {found:?}");
        }
    }

    #[test]
    fn runs_in_order_pass_with_their_retries() {
        check("0 10 20 ok, 1 20 30 ok, 2 40 50 ok", &[], &[]);
        check(
            "2 40 50 ok, 1 20 30 ok, 1 20 20 failed, 0 10 20 ok",
            &[],
            &[],
        );
    }

    #[test]
    fn swap_is_found_even_during_a_fault() {
        for runs in [
            "1 10 20 ok, 0 30 40 ok, 2 50 60 ok",
            "0 10 20 ok, 2 30 40 ok, 1 50 60 ok",
            "0 10 20 failed, 1 30 40 ok, 0 50 60 ok, 2 70 80 ok",
            "1 10 20 failed, 0 30 40 ok, 1 50 60 ok, 2 70 80 ok",
        ] {
            check(runs, &[OutOfOrder], &[OutOfOrder]);
        }
    }

    #[test]
    fn overlap_is_found_even_during_a_fault() {
        let runs = "0 10 20 ok, 1 19 30 ok, 2 40 50 ok";
        check(runs, &[OutOfOrder], &[OutOfOrder]);
    }

    #[test]
    fn only_a_fault_excuses_a_run_that_was_given_up_or_repeated() {
        let rest = "0 10 20 ok, 1 30 40 ok, 2 50 60 ok";
        check(&format!("0 5 35 ok, {rest}"), &[OutOfOrder], &[]);
        check(&format!("0 70 80 failed, {rest}"), &[OutOfOrder], &[]);
        check(&format!("0 22 28 ok, {rest}"), &[Repeated], &[]);
        let groups = groups(&format!("0 22 28 ok, {rest}"));
        let (_, found) = groups.evaluate(|span| span.contains(&55), |_| false);
        assert_eq!(found.len(), 1, "a fault at another time excuses nothing");
    }

    #[test]
    fn loss_is_found_unless_a_restore_removed_the_job() {
        check("0 10 20 ok, 2 40 50 ok", &[Lost], &[Lost]);
        check("0 10 20 ok, 1 20 30 ok, 2 40 50 failed", &[Lost], &[Lost]);
        let swapped = groups("2 10 20 ok, 0 30 40 ok");
        let counts = |restored: usize| swapped.evaluate(|_| true, |job| job.number == restored).0;
        assert_eq!(
            counts(0).to_string(),
            "3 jobs in groups, 1 out of order, 1 lost"
        );
        assert_eq!(
            counts(1).to_string(),
            "3 jobs in groups, 1 out of order, 0 lost"
        );
    }

    #[test]
    fn event_that_overtakes_a_job_is_found() {
        let mut groups = groups("0 10 20 ok, 1 20 30 ok, 3 30 40 ok, 2 40 50 ok");
        groups.add_accepted_event(Job {
            group: 0,
            number: 3,
        });
        let (counts, _) = groups.evaluate(|_| true, |_| false);
        assert_eq!(
            counts.to_string(),
            "3 jobs and 1 events in groups, 1 out of order, 0 lost"
        );
    }

    #[test]
    fn other_groups_and_jobs_without_a_202_have_no_place_in_the_order() {
        let mut groups = groups("0 10 20 ok, 1 20 30 ok, 2 40 50 ok, 3 1 2 ok");
        groups.add_accepted(Job {
            group: 1,
            number: 0,
        });
        groups.add_run("1 0 5 45 succeeded".parse().unwrap());
        let (counts, found) = groups.evaluate(|_| false, |_| false);
        assert_eq!((counts.jobs, found.len()), (4, 0), "{found:?}");
    }
}
