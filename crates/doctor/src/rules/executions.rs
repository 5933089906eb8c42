//! Rules about stuck groups, and the storage limits for delayed and failed jobs, groups, idempotency keys and job blobs.

use std::time::Duration;

use background::backlog::GroupBacklog;
use background::executions::Usage;
use protocol::api::Severity::Warning;
use protocol::text::truncate_middle;

use super::functions::LISTED_MAX;
use super::{Outcome, Problem, format_time};
use crate::facts::Facts;

/// Warns before usage reaches 80%, at which a space's requests can be rejected.
const WARNING_PERCENT: u64 = 70;

/// Warns before one function has used its share of the storage for groups, which is 60%.
const GROUPS_WARNING_PERCENT: u64 = 50;

/// Warns well before one function has used its share of the storage for failed jobs, which is 60%.
const FAILED_WARNING_PERCENT: u64 = 40;

/// Work that has waited in a group for this long is reported, as by the alert `HearthQueueBehind`.
const WAIT_MAX: Duration = Duration::from_mins(15);

/// The length to which a group name is truncated.
const NAME_CHARS_MAX: usize = 128;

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
    let is_tight = facts
        .executions
        .as_ref()
        .map(|capacity| capacity.grouped_percent >= GROUPS_WARNING_PERCENT);
    let storage = is_tight.unwrap_or_default().then(|| {
        let text = format!(
            "jobs and events waiting in groups use over {GROUPS_WARNING_PERCENT}% of their storage limit; at 60%, \
             a single function cannot add more"
        );
        let remedy = "raise executions.grouped_bytes_max, or find the backlog on the console's Queues page and fix or cancel it";
        Problem::new(Warning, text, remedy)
    });
    let stuck = facts
        .groups
        .iter()
        .filter_map(|backlog| stuck_group(facts, backlog));
    let problems: Vec<_> = storage.into_iter().chain(stuck.take(LISTED_MAX)).collect();
    (is_tight.is_some() || !problems.is_empty()).then_some(problems)
}

fn stuck_group(facts: &Facts<'_>, backlog: &GroupBacklog) -> Option<Problem> {
    let space = &backlog.space;
    let id = &backlog.function_id;
    // The check of paused functions reports their backlog.
    let mut paused = facts.paused_functions.iter();
    if backlog.age(facts.now_ms) < WAIT_MAX
        || paused.any(|paused| paused.space == *space && paused.function_id == *id)
    {
        return None;
    }
    let waiting = backlog.waiting;
    let since = format_time(backlog.oldest_at_ms);
    let group = backlog.oldest_group.as_deref();
    let group = group
        .map(|name| format!(" in group {:?}", truncate_middle(name, NAME_CHARS_MAX)))
        .unwrap_or_default();
    let text = format!(
        "function {id} in space {space} has {waiting} waiting in its groups, the oldest{group} since {since}"
    );
    let remedy = format!(
        "find the work ahead of it with `hearth execution list --function {id} --space {space}`, also with --events, and retry or cancel that"
    );
    let problem = Problem::new(Warning, text, remedy);
    Some(problem.in_space(space).about(format!("function/{id}")))
}

pub(super) fn failed_jobs(facts: &Facts<'_>) -> Outcome {
    let usage = &facts.executions.as_ref()?.failed;
    let problem = (usage.percent >= FAILED_WARNING_PERCENT).then(|| {
        let text = format!(
            "failed jobs use over {FAILED_WARNING_PERCENT}% of their storage limit{}; at 60%, a single function's failed jobs \
             stay in the queue, until its new work is rejected",
            largest_space(usage)
        );
        let remedy = "run them again with `hearth execution retry --all`, delete them with `hearth execution delete --all`, \
                      or raise executions.payloads_bytes_max";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn idempotency_keys(facts: &Facts<'_>) -> Outcome {
    let usage = &facts.executions.as_ref()?.keys;
    let problem = (usage.percent >= WARNING_PERCENT).then(|| {
        let text = format!(
            "idempotency keys use over {WARNING_PERCENT}% of their limit{}; at 100%, the space with the most cannot add more",
            largest_space(usage)
        );
        let remedy = "raise executions.keys_max, or lower executions.key_window";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn job_blobs(facts: &Facts<'_>) -> Outcome {
    let usage = &facts.executions.as_ref()?.blobs;
    let problem = (usage.percent >= WARNING_PERCENT).then(|| {
        let text = format!(
            "large payloads and results of jobs use over {WARNING_PERCENT}% of their storage limit{}; at 80%, its new jobs \
             are rejected",
            largest_space(usage)
        );
        let remedy = "cancel waiting jobs, retry or delete failed jobs and dead letters, or raise executions.blobs_bytes_max; \
                      a node lowers that limit to half of its available disk space";
        Problem::new(Warning, text, remedy)
    });
    Some(problem.into_iter().collect())
}

fn largest_space(usage: &Usage) -> String {
    let space = usage.largest_space.as_ref();
    space.map_or_default(|space| format!(", and space {space} has the most"))
}
