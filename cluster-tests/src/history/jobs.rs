//! Checks jobs with `attempts = 1`: a job never runs twice, and may fail without running only if it held a slot during
//! a fault.

use std::collections::{BTreeMap, BTreeSet};

use super::{Broken, Cause, Findings};

/// The slots of the function on each node. They are few, so that most jobs wait at a fault.
pub(super) const SLOTS: u16 = 2;

/// The error code of a job that was started, and whose end is not known.
const INTERRUPTED: &str = "interrupted";

/// What the record says about the jobs.
#[derive(Debug, Clone, Default)]
pub(super) struct Jobs {
    pub(super) accepted: BTreeSet<String>,
    /// The number of runs by job.
    pub(super) runs: BTreeMap<String, usize>,
    /// The error code by job.
    pub(super) failures: BTreeMap<String, String>,
    /// The slots of the nodes that injected faults affected, summed over the faults.
    pub(super) slots_at_faults: usize,
}

impl Jobs {
    /// Adds the counts and violations of the jobs to `findings`.
    pub(super) fn evaluate(&self, troubles: &[(u64, u64, Cause)], findings: &mut Findings) {
        for (id, runs) in &self.runs {
            if *runs > 1 {
                findings.broken.push((Broken::RanTwice, id.clone()));
            }
        }
        for id in &self.accepted {
            if self.runs.contains_key(id) {
                continue;
            }
            let violation = match self.failures.get(id).map(String::as_str) {
                Some(INTERRUPTED) => continue,
                Some(code) => (Broken::FailedWithoutRun, format!("{id} with {code}")),
                None => (Broken::Lost, id.clone()),
            };
            findings.broken.push(violation);
        }
        // Also jobs whose writer got no response: they held slots like the others.
        let interrupted = self
            .failures
            .iter()
            .filter(|(id, code)| code.as_str() == INTERRUPTED && !self.runs.contains_key(*id))
            .count();
        let slots = self.slots_at_faults + usize::from(SLOTS) * unprovoked_losses(troubles);
        if interrupted > slots {
            let counts = format!("{interrupted} jobs, {slots} slots");
            findings.broken.push((Broken::TooManyInterrupted, counts));
        }
        findings.jobs = self.accepted.len();
        findings.interrupted_without_run = interrupted;
        findings.slots_at_faults = slots;
    }
}

/// How often a node lost its session or its leases while no fault was injected.
fn unprovoked_losses(troubles: &[(u64, u64, Cause)]) -> usize {
    let is_provoked = |from_ms: u64, until_ms: u64| {
        troubles.iter().any(|&(begun_ms, ended_ms, cause)| {
            cause != Cause::Session && begun_ms <= until_ms && from_ms <= ended_ms
        })
    };
    // An injected fault overlaps with itself.
    let losses = troubles
        .iter()
        .filter(|trouble| !is_provoked(trouble.0, trouble.1));
    losses.count()
}

#[cfg(test)]
mod tests {
    use crate::history::{Broken, History};

    /// Checks the violations of a record whose lines are separated by commas.
    #[track_caller]
    fn check(record: &str, expected: &[Broken]) {
        let mut history = History::default();
        for line in record.split(", ") {
            history.add(line.parse().unwrap());
        }
        let findings = history.evaluate();
        let broken: Vec<_> = findings.broken.iter().map(|(what, _)| *what).collect();
        assert_eq!(broken, expected, "{record}");
    }

    #[test]
    fn no_fault_explains_a_second_run() {
        check("job a, ran a, ran b", &[]);
        check("job a, ran a, ran a", &[Broken::RanTwice]);
        check(
            "ran a, ran a, trouble 1 2 killed, slots 2",
            &[Broken::RanTwice],
        );
    }

    #[test]
    fn accepted_job_runs_unless_it_is_interrupted() {
        check("job a", &[Broken::Lost]);
        check(
            "job a, failed a expired, slots 2",
            &[Broken::FailedWithoutRun],
        );
        check("job a, failed a interrupted, slots 2", &[]);
        check("job a, ran a, failed a deadline_exceeded", &[]);
        check("failed a expired", &[]);
    }

    #[test]
    fn interruptions_without_a_run_are_bounded_by_slots() {
        let too_many = [Broken::TooManyInterrupted];
        let two = "job a, failed a interrupted, failed b interrupted";
        let with = |lines: &str| format!("{two}, {lines}");
        check(two, &too_many);
        check(&with("slots 1"), &too_many);
        check(&with("slots 1, slots 1"), &[]);
        check(&with("slots 1, ran b"), &[]);
        check(&with("trouble 1 2 killed, trouble 3 4 session"), &[]);
        check(&with("trouble 1 3 killed, trouble 3 4 session"), &too_many);
    }
}
