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
            "delayed executions use over {WARNING_PERCENT}% of their storage limit; at 80%, the spaces that use the most cannot add more"
        );
        let remedy = "raise executions.delayed_bytes_max, or cancel some of the executions listed by `hearth execution list --status queued`";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn groups(facts: &Facts<'_>) -> Outcome {
    let is_tight = facts.executions.as_ref()?.grouped_percent >= WARNING_PERCENT;
    let problem = is_tight.then(|| {
        let text = format!(
            "jobs and events waiting in groups use over {WARNING_PERCENT}% of their storage limit; at 80%, the \
             spaces that use the most have their jobs rejected and their events delivered out of order"
        );
        let remedy = "raise executions.grouped_bytes_max, or run `hearth execution list --status queued` to find what is blocking the groups";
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
            "idempotency keys of {kind} were evicted before they expired, so a retried request may run twice; \
             the last eviction was at {time}, in: {spaces}"
        );
        let remedy = "raise executions.keys_max, or lower executions.key_window";
        Problem::new(Warning, text, remedy).about(kind)
    });
    Some(problems.collect())
}
