//! The rule about the queue of events and jobs: whether it delivers work, and whether it rejects work or soon will.

use bytesize::ByteSize;
use config::settings::QueueBackend;
use protocol::api::Severity::{Error, Warning};
use queue::backend::etcd::storage_limit;

use super::{Outcome, Problem};
use crate::facts::{Etcd, Facts};

/// The part of a limit at which the queue is reported as nearly full.
const WARNING_SHARE: f64 = 0.8;
/// The part at which it counts as full. A full queue dips below its limit whenever it delivers an event.
const ERROR_SHARE: f64 = 0.98;
/// The part of a function's share of the dead letters at which it is reported. Repairing a function takes time.
const DEAD_WARNING_SHARE: f64 = 0.5;

pub(super) fn limits(facts: &Facts<'_>) -> Outcome {
    let problems = [
        overflow(facts),
        backlog(facts),
        dead_letters(facts),
        etcd_storage(facts),
        stall(facts),
    ];
    Some(problems.into_iter().flatten().collect())
}

fn stall(facts: &Facts<'_>) -> Option<Problem> {
    let why = facts.delivery_problem.as_ref()?;
    let text = format!("the node cannot deliver events and jobs: {why}");
    let remedy = "read the node's log, and check its disk or its connection to the queue's backend";
    Some(
        Problem::new(Error, text, remedy)
            .here(facts)
            .about("delivery"),
    )
}

fn overflow(facts: &Facts<'_>) -> Option<Problem> {
    let why = facts.queue_overflow.as_ref()?;
    let text = format!("events and jobs were rejected in the last few minutes: {why}");
    let remedy = "find the functions with a backlog in the console's overview and fix them, or raise both queue limits \
                  on all nodes and give NATS enough disk space";
    Some(Problem::new(Error, text, remedy).about("stream"))
}

/// Compares the node's queue with the share of one function, which is the first limit that a backlog reaches.
fn backlog(facts: &Facts<'_>) -> Option<Problem> {
    let settings = &facts.settings.queue;
    let stats = &facts.queue_stats;
    let largest = facts.largest_backlog.as_ref()?;
    let by_len = stats.waiting as f64 / settings.len_max as f64;
    let by_bytes = stats.waiting_bytes as f64 / settings.bytes_max.as_u64() as f64;
    let used = by_len.max(by_bytes);
    if used < WARNING_SHARE * settings.function_share {
        return None;
    }
    // The queue does not report bytes by function, so assume that all events have the same size.
    let of_largest = used * largest.waiting as f64 / stats.waiting as f64;
    let is_full = used >= ERROR_SHARE * settings.space_share.max(settings.function_share)
        || of_largest >= ERROR_SHARE * settings.function_share;
    let (severity, consequence) = if is_full {
        (Error, "are being rejected")
    } else {
        (Warning, "may soon be rejected")
    };
    let id = &largest.function_id;
    let space = &largest.space;
    let text = format!(
        "the node's queue is {:.0}% full, and one function may use {:.0}%, so events and jobs {consequence}; function {id} in \
         space {space} has the largest backlog, with {} waiting",
        used * 100.0,
        settings.function_share * 100.0,
        largest.waiting,
    );
    let remedy = format!(
        "check `hearth logs {id} --space {space}`, resume the function if it is paused, or raise its scaling.max; otherwise \
         raise queue.len_max and queue.bytes_max"
    );
    let problem = Problem::new(severity, text, remedy);
    Some(problem.here(facts).about("backlog"))
}

fn dead_letters(facts: &Facts<'_>) -> Option<Problem> {
    let share = facts.fullest_dead_letter_share.as_ref()?;
    let (severity, consequence) = if share.used >= 1.0 {
        (Error, "further ones count")
    } else if share.used >= DEAD_WARNING_SHARE {
        (Warning, "above 100%, they count")
    } else {
        return None;
    };
    let id = &share.function_id;
    let space = &share.space;
    let text = format!(
        "function {id} in space {space} has {} dead letters, and its capacity for them is {:.0}% used; {consequence} toward \
         its backlog, and its events and jobs are rejected once that is full",
        share.len,
        share.used * 100.0,
    );
    let remedy = format!(
        "fix the function and run `hearth dead-letter redrive --all --space {space}`, delete dead letters with `hearth \
         dead-letter purge`, or raise queue.dead_len_max and queue.dead_bytes_max"
    );
    let problem = Problem::new(severity, text, remedy).about("dead_letters");
    let settings = facts.settings;
    let is_local = settings.queue.backend_for(&settings.store) == QueueBackend::Embedded;
    Some(if is_local {
        problem.here(facts)
    } else {
        problem
    })
}

/// A queue in etcd rejects events long before etcd is full, to leave space for the cluster's records.
fn etcd_storage(facts: &Facts<'_>) -> Option<Problem> {
    let settings = facts.settings;
    let Etcd::Members(members) = &facts.etcd else {
        return None;
    };
    if settings.queue.backend_for(&settings.store) != QueueBackend::Etcd {
        return None;
    }
    let quota = settings.queue.storage_max.as_u64();
    let statuses = || members.iter().filter_map(|member| member.0.status.as_ref());
    let used = statuses().map(|status| status.used).max()?;
    let size = statuses().map(|status| status.size).max()?;
    let (severity, state) = if used > storage_limit(quota) {
        (Error, "are rejected, because etcd's data takes over 75%")
    } else if size > quota - quota / 10 {
        (Error, "are rejected, because etcd's files take over 90%")
    } else if used > quota / 10 * 6 {
        let state = "will be rejected at 75%, and etcd's data takes over 60%";
        (Warning, state)
    } else {
        return None;
    };
    let quota = ByteSize::b(quota);
    let text = format!("events and jobs {state} of its quota of {quota} (queue.storage_max)");
    let remedy = "fix the functions with a backlog, delete dead letters with `hearth dead-letter purge --all`, cancel \
                  delayed or grouped work with `hearth execution cancel --all`, defragment etcd, or raise both etcd's quota and queue.storage_max";
    Some(Problem::new(severity, text, remedy).about("etcd"))
}
