//! Checks the recorded history against the guarantees. Times are milliseconds since the Unix epoch.

pub(super) mod databases;
pub(super) mod outages;

use std::collections::BTreeMap;
use std::ops::Range;

use protocol::time::unix_ms;

use crate::heavy_load;
use crate::order::{Counts, Groups, Job, Violation};

/// How long a fault may be felt after its repair: a takeover, an election, and a cold start.
const AFTERMATH_MS: u64 = 15_000;
/// The longest time between two slots of the schedule without a disturbance.
const SLOT_GAP_MS_MAX: u64 = 12_000;
/// How far the cluster time may be from the true time (`schedules.clock_skew_max`).
const CLOCK_SKEW_MS_MAX: u64 = 2_000;

/// A promise that the scenario checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    VisitSucceeds,
    HeavyLoad(heavy_load::Violation),
    BrokenSecretIsHarmless,
    WorkIsAccepted,
    WorkEnds,
    WaitLasts,
    JobRunsOnce,
    GroupKeepsOrder,
    PauseHolds,
    WorkflowResumes,
    FailureIsNotified,
    ScheduleFires,
    CommandSucceeds,
    CommandHasEffect,
    OldReleaseStops,
    WorkerRuns,
    ActionEnds,
    DoctorIsClean,
    DoctorNamesOutage,
    NothingIsLeft,
    InstancesRun,
    TokenIsRequired,
    RowsStay,
    OneWriter,
    SharedOnOneNode,
    WriteSucceeds,
    DatabaseKeepsRunning,
}

pub(super) const PROMISES: [(Check, &str); 29] = [
    (
        Check::TokenIsRequired,
        "the site serves nobody without a token, and a CI job stays in its space",
    ),
    (
        Check::VisitSucceeds,
        "visits fail only during a fault, and not in a pause of up to 4 s",
    ),
    (
        Check::HeavyLoad(heavy_load::Violation::CallFailed),
        "a call of a slow function fails only if a fault hits one of its nodes",
    ),
    (
        Check::HeavyLoad(heavy_load::Violation::CallWaited),
        "a call waits for a slow start only after a fault",
    ),
    (
        Check::HeavyLoad(heavy_load::Violation::BurstFailed),
        "a burst is served or rejected as overload, unless a fault hits one of its nodes",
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
        Check::GroupKeepsOrder,
        "the jobs of a group run one at a time and in order, and none is lost",
    ),
    (Check::PauseHolds, "a paused function starts no new job"),
    (
        Check::WorkflowResumes,
        "a failed workflow can be resumed, and repeats no stored step",
    ),
    (
        Check::FailureIsNotified,
        "onFailure is notified of a failed workflow",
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
        Check::DoctorNamesOutage,
        "hearth doctor names a part of the application that is down for 60 s",
    ),
    (
        Check::NothingIsLeft,
        "no process outlasts the nodes, and no container a node that stops in order",
    ),
    (
        Check::InstancesRun,
        "each runtime of the run starts instances",
    ),
    (
        Check::RowsStay,
        "PostgreSQL and SQLite keep each acknowledged row",
    ),
    (
        Check::OneWriter,
        "a function never has two instances on a volume",
    ),
    (
        Check::SharedOnOneNode,
        "a shared volume is never in use on two nodes",
    ),
    (
        Check::WriteSucceeds,
        "writes fail only during a fault, a drain, a move, or a release of PostgreSQL",
    ),
    (
        Check::DatabaseKeepsRunning,
        "a database restarts only for a fault, a drain, a move, or a release that changes it",
    ),
];

/// The promises that Hearth does not keep yet. They are reported, and fail no run.
pub(super) const KNOWN_FAILURES: [Check; 0] = [];

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) windows: Vec<Window>,
    /// The windows that can explain a failure or a wait of the heavy load, with their nodes.
    pub(super) faults: Vec<heavy_load::Fault>,
    pub(super) failed_commands: Vec<(Range<u64>, String)>,
    /// What the actions have found themselves.
    pub(super) broken: Vec<(Check, String)>,
    /// When the nodes were stopped.
    pub(super) ended_ms: u64,
    pub(super) work: Vec<Work>,
    pub(super) visits: Vec<Visit>,
    /// The accepted jobs of groups, each with the time of its 202. They are in `work` too.
    pub(super) grouped: Vec<(Job, u64)>,
    /// When all nodes should have known that the function for jobs is paused.
    pub(super) pauses: Vec<Range<u64>>,
    pub(super) resumed: Vec<Resumed>,
    pub(super) databases: databases::DatabaseHistory,
    pub(super) outages: outages::OutageHistory,
}

/// A workflow that has failed in its second step. It is in `work` too.
#[derive(Debug)]
pub(super) struct Resumed {
    pub(super) name: String,
    pub(super) execution: String,
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) disturbance: Disturbance,
    pub(super) span: Range<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// A machine is killed, partitioned, or paused for a long time.
    Fault,
    /// A restore, counted from the start of its backup. Changes in this window are lost.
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
    pub(super) sent_ms: u64,
    pub(super) accepted_ms: u64,
    pub(super) delay_ms: u64,
    pub(super) expected: &'static str,
    /// At the end of the run, with its error.
    pub(super) status: String,
}

impl Check {
    pub(super) fn needs_containers(self) -> bool {
        matches!(
            self,
            Self::RowsStay
                | Self::OneWriter
                | Self::SharedOnOneNode
                | Self::WriteSucceeds
                | Self::DatabaseKeepsRunning
        )
    }
}

impl History {
    /// All violations. `record` has the lines of `src/bin/shop.rs`.
    pub(super) fn evaluate(&self, record: &str) -> Vec<(Check, String)> {
        let mut starts = BTreeMap::<(&str, &str), Vec<u64>>::new();
        for line in record.lines() {
            let [at_ms, kind, name] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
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
        broken.extend(self.check_groups(record).1);
        broken.extend(self.check_databases());
        broken.extend(self.check_outages());
        for Resumed { name, .. } in &self.resumed {
            let step = format!("{name}/step-0");
            let runs = starts.get(&("step", step.as_str()));
            if runs.is_none_or(|runs| self.is_repeated(runs)) {
                broken.push((Check::WorkflowResumes, format!("{step} began at {runs:?}")));
            }
        }
        let slots = starts.iter().filter(|((kind, _), _)| *kind == "slot");
        broken.extend(self.check_slots(slots.map(|((_, slot), runs)| (*slot, runs.as_slice()))));
        for (span, failure) in &self.failed_commands {
            if !self.is_disturbed(span, |kind| kind != Disturbance::BrokenSecret) {
                broken.push((
                    Check::CommandSucceeds,
                    format!("at {}: {failure}", span.start),
                ));
            }
        }
        broken
    }

    pub(super) fn summary(&self, record: &str) -> String {
        let failed = self
            .visits
            .iter()
            .filter(|visit| visit.page.is_err())
            .count();
        let visits = self.visits.len();
        let work = self.work.len();
        let order = self.check_groups(record).0;
        let pauses = self.pauses.len();
        let resumed = self.resumed.len();
        format!(
            "{visits} visits, of which {failed} failed; {work} jobs and workflows; {order}; {pauses} pauses of functions; {resumed} resumed workflows{}",
            self.databases.summary()
        )
    }

    /// Names a failed workflow whose notification is not in the record.
    pub(super) fn find_unnotified(&self, record: &str) -> Option<String> {
        let mut resumed = self.resumed.iter();
        let found = resumed
            .find(|workflow| !record.contains(&format!(" notice {}\n", workflow.execution)))?;
        Some(format!(
            "no notification for {}, which is {}",
            found.name, found.execution
        ))
    }

    fn check_groups(&self, record: &str) -> (Counts, Vec<(Check, String)>) {
        let mut groups = Groups::default();
        let mut restored = Vec::new();
        for &(job, accepted_ms) in &self.grouped {
            groups.add_accepted(job);
            restored.extend(self.may_be_undone(accepted_ms).then_some(job));
        }
        for (_, run) in record.lines().filter_map(|line| line.split_once(" run ")) {
            groups.add_run(run.parse().expect("a function records valid runs"));
        }
        let (counts, violations) = groups.evaluate(
            |span| self.is_disturbed(span, Disturbance::loses_work),
            |job| restored.contains(&job),
        );
        let broken = violations
            .into_iter()
            .map(|(violation, what)| match violation {
                Violation::OutOfOrder => (Check::GroupKeepsOrder, format!("out of order: {what}")),
                Violation::Lost => (Check::GroupKeepsOrder, format!("lost: {what}")),
                Violation::Repeated => (Check::JobRunsOnce, what),
            });
        (counts, broken.collect())
    }

    fn check_visit(&self, visit: &Visit) -> Option<(Check, String)> {
        let error = visit.page.as_ref().err()?;
        if self.is_disturbed(&visit.span, |kind| {
            kind.loses_work() || kind == Disturbance::Absent(visit.machine)
        }) {
            return None;
        }
        let check = if self.is_disturbed(&visit.span, |kind| kind == Disturbance::BrokenSecret) {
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
        // A cancellation follows the acceptance at once.
        if self.may_be_undone(work.accepted_ms) || self.may_be_undone(work.accepted_ms + 1000) {
            return None;
        }
        let due_ms = work.sent_ms + work.delay_ms;
        let is_waiting = ["queued", "running"].contains(&work.expected);
        let check = match runs {
            _ if !work.status.starts_with(work.expected) && is_waiting => Check::WaitLasts,
            _ if !work.status.starts_with(work.expected) => Check::WorkEnds,
            [_, ..] if work.expected != "succeeded" => Check::JobRunsOnce,
            _ if self.is_repeated(runs) => Check::JobRunsOnce,
            [first, ..] if first + CLOCK_SKEW_MS_MAX < due_ms => Check::WaitLasts,
            [first, ..] if self.is_paused(&(due_ms..*first)) => Check::PauseHolds,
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
        let mut faults = Vec::new();
        let mut times_ms = Vec::new();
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
            if is_long && !self.is_disturbed(&gap, |kind| kind != Disturbance::BrokenSecret) {
                faults.push(format!("no slot has fired in {gap:?}"));
            }
        }
        faults
            .into_iter()
            .map(|fault| (Check::ScheduleFires, fault))
            .collect()
    }

    /// Whether a restore can have undone a change at this time.
    fn may_be_undone(&self, at_ms: u64) -> bool {
        let mut windows = self.windows.iter();
        windows.any(|window| {
            window.disturbance == Disturbance::Restore
                && window.span.start <= at_ms
                && at_ms <= window.span.end
        })
    }

    /// Whether a period lies within one pause, and nothing kept a node from learning of that.
    fn is_paused(&self, span: &Range<u64>) -> bool {
        self.pauses.iter().any(|pause| {
            pause.contains(&span.start)
                && pause.contains(&span.end)
                && !self.is_disturbed(&(pause.start..span.end), |kind| {
                    kind != Disturbance::BrokenSecret
                })
        })
    }

    /// Whether a run follows another without a fault between them.
    fn is_repeated(&self, runs: &[u64]) -> bool {
        runs.windows(2)
            .any(|pair| !self.is_disturbed(&(pair[0]..pair[1]), Disturbance::loses_work))
    }

    fn is_disturbed(&self, span: &Range<u64>, counts: impl Fn(Disturbance) -> bool) -> bool {
        let mut windows = self
            .windows
            .iter()
            .filter(|window| counts(window.disturbance));
        windows.any(|window| {
            window.span.start <= span.end && span.start <= window.span.end + AFTERMATH_MS
        })
    }
}

impl Disturbance {
    fn loses_work(self) -> bool {
        matches!(self, Self::Fault | Self::Restore)
    }
}

#[cfg(test)]
mod tests;
