//! The rule about paused functions.

use protocol::api::Severity::Warning;

use super::{Outcome, Problem, format_time};
use crate::doctor::facts::Facts;

/// The most functions that are listed.
const LISTED_MAX: usize = 20;

pub(super) fn paused(facts: &Facts<'_>) -> Outcome {
    let listed = facts.paused_functions.iter().take(LISTED_MAX);
    let problems = listed.map(|paused| {
        let (space, id, queued) = (&paused.space, &paused.function_id, paused.queued);
        let since = format_time(paused.paused_at_ms);
        let text = format!("function {id} of space {space} has been paused since {since}, with {queued} waiting in the node's queue");
        let remedy = format!("run `hearth function resume {id} --space {space}`");
        Problem::new(Warning, text, remedy).here(facts)
    });
    Some(problems.collect())
}
