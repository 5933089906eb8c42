//! The rule about schedules whose last run has failed.

use protocol::api::Severity::Warning;

use super::{Outcome, Problem, format_time};
use crate::facts::Facts;

/// The maximum number of schedules to report per space, so that one space cannot hide the failures of another.
const LISTED_MAX: usize = 20;

pub(super) fn failed_runs(facts: &Facts<'_>) -> Outcome {
    let spaces = facts
        .failed_runs
        .as_ref()?
        .chunk_by(|(left, _), (right, _)| left.space == right.space);
    let listed = spaces.flat_map(|runs| runs.iter().take(LISTED_MAX));
    let problems = listed.filter_map(|(schedule, run)| {
        let space = &schedule.space;
        let id = &schedule.schedule_id;
        let function = schedule.function_id.as_ref()?;
        let time = format_time(run.at_ms);
        let error = support::printable::line(&run.error);
        let text = format!("the last run of schedule {id} of function {function} in space {space} failed at {time}: {error}");
        let remedy = format!(
            "read `hearth logs {function} --space {space}` and fix the cause, then wait for the next run, or repeat this one \
             with `hearth dead-letter redrive`"
        );
        let problem = Problem::new(Warning, text, remedy);
        Some(problem.in_space(space).about(format!("schedule/{id}")))
    });
    Some(problems.collect())
}
