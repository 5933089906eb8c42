//! Rules about the storage limits for delayed executions, groups and idempotency keys.

use protocol::api::Severity::Warning;

use super::{Outcome, Problem, format_time};
use crate::doctor::facts::Facts;

/// Warns before usage reaches 80%, at which a space's requests can be rejected.
const WARNING_PERCENT: u64 = 70;

pub(super) fn delayed(facts: &Facts<'_>) -> Outcome {
    let is_tight = facts.executions.as_ref()?.delayed_percent >= WARNING_PERCENT;
    let problem = is_tight.then(|| {
        let text = format!(
            "delayed executions use over {WARNING_PERCENT}% of their room in the store; from 80%, the largest spaces cannot add more"
        );
        let remedy = "raise executions.delayed_bytes_max, or cancel executions of `hearth execution list --status queued`";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn groups(facts: &Facts<'_>) -> Outcome {
    let is_tight = facts.executions.as_ref()?.grouped_percent >= WARNING_PERCENT;
    let problem = is_tight.then(|| {
        let text = format!(
            "work in groups uses over {WARNING_PERCENT}% of its room in the store; from 80%, jobs of the largest spaces are refused, and their events lose their order"
        );
        let remedy = "raise executions.grouped_bytes_max, or find what holds up the groups with `hearth execution list --status queued`";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn idempotency_keys(facts: &Facts<'_>) -> Outcome {
    let problems = facts.executions.as_ref()?.evictions.iter().map(|eviction| {
        let kind = eviction.kind;
        let time = format_time(eviction.at_ms);
        let spaces = eviction.spaces.join(", ");
        let text = format!(
            "idempotency keys of {kind} were removed before the end of their window, so a repeated request may run again; last at {time}, in: {spaces}"
        );
        let remedy = "raise executions.keys_max, or lower executions.key_window";
        Problem::new(Warning, text, remedy)
    });
    Some(problems.collect())
}
