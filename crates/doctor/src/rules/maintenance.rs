//! The rules about periodic tasks that keep failing, and records that cannot be read.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::api::Severity::{Error, Warning};
use support::maintenance::{FailingTask, Task};

use super::{Outcome, Problem, format_error};
use crate::facts::Facts;

/// A task is reported once its consecutive failures span this time, so never after a single one.
const FAILING_MIN: Duration = Duration::from_secs(45);
/// The same for the backup destination, which is probed again 10 s after a failure.
const DESTINATION_FAILING_MIN: Duration = Duration::from_secs(5);
/// How many damaged keys a finding names.
const KEYS_NAMED_MAX: usize = 5;

pub(super) fn tasks(facts: &Facts<'_>) -> Outcome {
    let lasting = facts
        .failing_tasks
        .as_ref()?
        .iter()
        .filter(|failing| failing.lasted >= FAILING_MIN);
    // Several loops can report as one task.
    let by_task = BTreeMap::from_iter(lasting.map(|failing| (failing.task, failing)));
    let problems = by_task.into_values().filter_map(describe);
    Some(problems.map(|problem| problem.here(facts)).collect())
}

/// The problem of the check `backup`, if this node cannot read the destination.
pub(super) fn backup_destination(facts: &Facts<'_>, destination: &str) -> Option<Problem> {
    let tasks = facts.failing_tasks.as_ref()?;
    let failing = [Task::BackupProbe, Task::BackupAudit]
        .into_iter()
        .find_map(|task| {
            tasks
                .iter()
                .find(|failing| failing.task == task && failing.lasted >= DESTINATION_FAILING_MIN)
        })?;
    let error = format_error(&failing.error);
    let text = format!(
        "the backups in {destination} cannot be read, so they can be neither restored nor taken: {error}"
    );
    let remedy = "mount the destination again, or check the bucket and the node's credentials; to use another destination, \
                  run `hearth cluster backup schedule DESTINATION`";
    Some(
        Problem::new(Warning, text, remedy)
            .here(facts)
            .about("destination"),
    )
}

pub(super) fn records(facts: &Facts<'_>) -> Outcome {
    let keys = &facts.damaged_keys;
    let problem = (!keys.is_empty()).then(|| {
        let mut named = format_error(&keys[..keys.len().min(KEYS_NAMED_MAX)].join(", "));
        if keys.len() > KEYS_NAMED_MAX {
            named = format!("{named} and {} more", keys.len() - KEYS_NAMED_MAX);
        }
        let text = format!("records in the store could not be read in the last 10 minutes: {named}");
        let remedy = "upgrade the node if a later version has written them; otherwise store them again or delete them. The \
                      node's log has the cause";
        Problem::new(Warning, text, remedy).here(facts)
    });
    Some(problem.into_iter().collect())
}

/// Returns `None` for the tasks that another check reports.
fn describe(failing: &FailingTask) -> Option<Problem> {
    let error = format_error(&failing.error);
    let (subject, activity) = match failing.task {
        Task::BackupProbe | Task::BackupAudit => return None,
        Task::QueueDrift => {
            let text = format!("the queue differs from its counts: {error}");
            let remedy = "search the node's log for `queue drift detected`, and check whether something else changes the queue's storage";
            return Some(Problem::new(Error, text, remedy).about("queue_drift"));
        }
        Task::JobBlobRead => {
            let text = format!(
                "jobs or notifications wait because their large payloads cannot be read: {error}"
            );
            let remedy = "start the nodes that are down; if their disks are lost, cancel the jobs and submit them again";
            return Some(Problem::new(Error, text, remedy).about("job_blob_reads"));
        }
        Task::AccountSweep => ("accounts", "maintaining signing keys and sessions"),
        Task::ArchiveSweep => ("archives", "copying and removing code archives"),
        Task::DeadLetterSweep => ("dead_letters", "removing old dead letters"),
        Task::EventKeySweep => ("event_keys", "removing old idempotency keys of events"),
        Task::ExecutionSweep => ("executions", "removing old executions"),
        Task::ImageSweep => ("images", "copying and removing stored images"),
        Task::JobBlobSweep => (
            "job_blobs",
            "copying and removing large payloads and results",
        ),
        Task::QueueAudit => ("queue_audit", "auditing the queue"),
        Task::Volumes => ("volumes", "maintaining volumes"),
        Task::Workflows => ("workflows", "maintaining workflows"),
    };
    let text = format!("{activity} keeps failing: {error}");
    let remedy = "fix the cause, which the node's log shows too; the node retries by itself";
    Some(Problem::new(Warning, text, remedy).about(subject))
}
