//! Compares what clients and functions recorded with the promises. Times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::ops::Range;

use protocol::time::unix_ms;

/// How long a fault may be felt after its repair: a takeover, an election, and a cold start.
const AFTERMATH_MS: u64 = 15_000;
/// The longest time between two slots of the schedule without a disturbance.
const SLOT_GAP_MS_MAX: u64 = 12_000;

/// A promise that the scenario checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    VisitSucceeds,
    BrokenSecretIsHarmless,
    WorkIsAccepted,
    WorkEnds,
    WaitLasts,
    JobRunsOnce,
    ScheduleFires,
    CommandSucceeds,
    CommandHasEffect,
    OldReleaseStops,
    WorkerRuns,
    ActionEnds,
    DoctorIsClean,
    NothingIsLeft,
    InstancesRun,
}

pub(super) const PROMISES: [(Check, &str); 15] = [
    (
        Check::VisitSucceeds,
        "visits fail only during a fault, and not in a pause of up to 4 s",
    ),
    (
        Check::BrokenSecretIsHarmless,
        "a secret with which the site does not start is refused, and leaves it in service",
    ),
    (
        Check::WorkIsAccepted,
        "some node accepts each job and workflow",
    ),
    (
        Check::WorkEnds,
        "accepted work succeeds or is cancelled, and its result stays",
    ),
    (Check::WaitLasts, "waits and delays last their time"),
    (
        Check::JobRunsOnce,
        "a job runs again only after a fault, and a cancelled one never",
    ),
    (
        Check::ScheduleFires,
        "the schedule fires each slot once, and none early",
    ),
    (Check::CommandSucceeds, "commands fail only during a fault"),
    (
        Check::CommandHasEffect,
        "a command that succeeds has had its effect",
    ),
    (
        Check::OldReleaseStops,
        "the web server and the worker of an old release stop",
    ),
    (
        Check::WorkerRuns,
        "the worker has its copies after the last repair",
    ),
    (Check::ActionEnds, "every action and repair ends"),
    (
        Check::DoctorIsClean,
        "hearth doctor finds nothing after the last repair",
    ),
    (
        Check::NothingIsLeft,
        "no process outlasts the nodes, and no container a node that stops in order",
    ),
    (
        Check::InstancesRun,
        "each runtime of the run starts instances",
    ),
];

/// The promises that Hearth does not keep yet. They are reported, and fail no run.
pub(super) const KNOWN_FAILURES: [Check; 0] = [];

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) windows: Vec<Window>,
    pub(super) failed_commands: Vec<(Range<u64>, String)>,
    /// What the actions have found themselves.
    pub(super) broken: Vec<(Check, String)>,
    /// When the nodes were stopped.
    pub(super) ended_ms: u64,
    pub(super) work: Vec<Work>,
    pub(super) visits: Vec<Visit>,
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) disturbance: Disturbance,
    pub(super) span: Range<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// A machine is killed, cut off, or paused for long.
    Fault,
    /// From the begin of the backup. What changed meanwhile is lost.
    Restore,
    /// Only new writes may fail.
    ShortPause,
    /// The machine with this index is removed, joins again, and becomes a voter.
    Absent(usize),
    BrokenSecret,
}

#[derive(Debug)]
pub(super) struct Visit {
    pub(super) machine: usize,
    pub(super) span: Range<u64>,
    pub(super) page: Result<String, String>,
}

/// An accepted job or workflow.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) accepted_ms: u64,
    pub(super) expected: &'static str,
    /// At the end of the run, with its error.
    pub(super) status: String,
}

impl History {
    /// All violations. `record` has the lines of `src/bin/shop.rs`.
    pub(super) fn evaluate(&self, record: &str) -> Vec<(Check, String)> {
        let mut starts = BTreeMap::<(&str, &str), Vec<u64>>::new();
        for line in record.lines() {
            let [at_ms, kind, name] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("invalid line {line:?}");
            };
            starts
                .entry((kind, name))
                .or_default()
                .push(at_ms.parse().expect("a line begins with its time"));
        }
        let mut broken = self.broken.clone();
        broken.extend(
            self.visits
                .iter()
                .filter_map(|visit| self.check_visit(visit)),
        );
        for work in &self.work {
            let runs = starts.get(&("job", work.name.as_str()));
            broken.extend(self.check_work(work, runs.map_or(&[], Vec::as_slice)));
        }
        let slots = starts.iter().filter(|((kind, _), _)| *kind == "slot");
        broken.extend(self.check_slots(slots.map(|((_, slot), runs)| (*slot, runs.as_slice()))));
        for (span, failure) in &self.failed_commands {
            if !self.is_disturbed(span, |it| it != Disturbance::BrokenSecret) {
                broken.push((
                    Check::CommandSucceeds,
                    format!("at {}: {failure}", span.start),
                ));
            }
        }
        broken
    }

    pub(super) fn summary(&self) -> String {
        let failed = self
            .visits
            .iter()
            .filter(|visit| visit.page.is_err())
            .count();
        let (visits, work) = (self.visits.len(), self.work.len());
        format!("{visits} visits, of which {failed} failed; {work} jobs and workflows")
    }

    fn check_visit(&self, visit: &Visit) -> Option<(Check, String)> {
        let error = visit.page.as_ref().err()?;
        if self.is_disturbed(&visit.span, |it| {
            it.loses_work() || it == Disturbance::Absent(visit.machine)
        }) {
            return None;
        }
        let check = if self.is_disturbed(&visit.span, |it| it == Disturbance::BrokenSecret) {
            Check::BrokenSecretIsHarmless
        } else {
            Check::VisitSucceeds
        };
        Some((
            check,
            format!(
                "at {:?} through n{}: {error}",
                visit.span,
                visit.machine + 1
            ),
        ))
    }

    fn check_work(&self, work: &Work, runs: &[u64]) -> Option<(Check, String)> {
        let mut restores = self
            .windows
            .iter()
            .filter(|it| it.disturbance == Disturbance::Restore);
        // A cancellation follows the acceptance at once.
        if restores
            .any(|it| it.span.start < work.accepted_ms + 1000 && work.accepted_ms <= it.span.end)
        {
            return None;
        }
        let is_waiting = ["queued", "running"].contains(&work.expected);
        let check = match runs {
            _ if !work.status.starts_with(work.expected) && is_waiting => Check::WaitLasts,
            _ if !work.status.starts_with(work.expected) => Check::WorkEnds,
            [_, ..] if work.expected != "succeeded" => Check::JobRunsOnce,
            _ if self.is_repeated(runs) => Check::JobRunsOnce,
            _ => return None,
        };
        let Work {
            name,
            expected,
            status,
            ..
        } = work;
        Some((
            check,
            format!("{name}, expected {expected}, is {status}, and began at {runs:?}"),
        ))
    }

    /// `slots` are in the order of their time.
    fn check_slots<'a>(
        &self,
        slots: impl Iterator<Item = (&'a str, &'a [u64])>,
    ) -> Vec<(Check, String)> {
        let (mut faults, mut times_ms) = (Vec::new(), Vec::new());
        for (slot, runs) in slots {
            let slot_ms = unix_ms(humantime::parse_rfc3339(slot).expect("a slot is a time"));
            if runs[0] < slot_ms || self.is_repeated(runs) {
                faults.push(format!("the slot at {slot_ms} ran at {runs:?}"));
            }
            times_ms.push(slot_ms);
        }
        if times_ms.is_empty() {
            faults.push("no slot has fired".to_owned());
        }
        times_ms.push(self.ended_ms);
        for gap in times_ms.windows(2).map(|pair| pair[0]..pair[1]) {
            let is_long = gap.end.saturating_sub(gap.start) > SLOT_GAP_MS_MAX;
            if is_long && !self.is_disturbed(&gap, |it| it != Disturbance::BrokenSecret) {
                faults.push(format!("no slot has fired in {gap:?}"));
            }
        }
        faults
            .into_iter()
            .map(|fault| (Check::ScheduleFires, fault))
            .collect()
    }

    /// Whether a run follows another without a fault between them.
    fn is_repeated(&self, runs: &[u64]) -> bool {
        runs.windows(2)
            .any(|pair| !self.is_disturbed(&(pair[0]..pair[1]), Disturbance::loses_work))
    }

    fn is_disturbed(&self, span: &Range<u64>, counts: impl Fn(Disturbance) -> bool) -> bool {
        let mut windows = self.windows.iter().filter(|it| counts(it.disturbance));
        windows.any(|it| it.span.start <= span.end && span.start <= it.span.end + AFTERMATH_MS)
    }
}

impl Disturbance {
    fn loses_work(self) -> bool {
        matches!(self, Self::Fault | Self::Restore)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: &str = "100000 slot 1970-01-01T00:01:40Z\n";

    /// The checks that a failed visit and a job that began twice, all at second 100, break during a disturbance.
    fn broken(disturbance: Disturbance, expected: &'static str) -> Vec<Check> {
        let history = History {
            windows: vec![Window {
                disturbance,
                span: 99_000..101_000,
            }],
            ended_ms: 101_000,
            work: vec![Work {
                name: "a".to_owned(),
                path: String::new(),
                accepted_ms: 50_000,
                expected,
                status: "succeeded null".to_owned(),
            }],
            visits: vec![Visit {
                machine: 0,
                span: 100_000..100_100,
                page: Err(String::new()),
            }],
            ..History::default()
        };
        let found = history.evaluate(&format!("{SLOT}100000 job a\n100500 job a\n"));
        found.into_iter().map(|(check, _)| check).collect()
    }

    #[test]
    fn only_faults_excuse_failed_visits_and_repeated_jobs() {
        use {Check::*, Disturbance::*};
        assert_eq!(broken(Fault, "succeeded"), []);
        assert_eq!(
            broken(ShortPause, "succeeded"),
            [VisitSucceeds, JobRunsOnce]
        );
        assert_eq!(broken(Absent(0), "succeeded"), [JobRunsOnce]);
        assert_eq!(broken(Absent(1), "succeeded"), [VisitSucceeds, JobRunsOnce]);
        assert_eq!(broken(Fault, "queued"), [WaitLasts]);
        assert_eq!(broken(Fault, "cancelled"), [WorkEnds]);
    }

    #[test]
    fn early_repeated_and_missing_slots_are_found() {
        let count = |record: &str, ended_ms| {
            History {
                ended_ms,
                ..History::default()
            }
            .evaluate(record)
            .len()
        };
        assert_eq!(count(SLOT, 101_000), 0);
        assert_eq!(count(SLOT, 120_000), 1);
        assert_eq!(count(&SLOT.repeat(2), 101_000), 1);
        assert_eq!(count(&SLOT.replace("100000", "99000"), 101_000), 1);
        assert_eq!(count("", 101_000), 1);
    }
}
