//! Skips a schedule's slots while its previous run is unfinished.
//!
//! A run is recorded in the store before it is queued, and the node that finishes its delivery removes the record. A
//! run that never reports back eventually counts as lost, so that it cannot block the schedule. If a run starts a
//! workflow, the record refers to that workflow instead, and the workflow's status decides.
//!
//! A failure stays in the record until a later run succeeds, so that `hearth doctor` can report it.

use std::time::Duration;

use catalog::progress::{FailedRun, run_key};
use protocol::text::truncate_middle;
use protocol::time::duration_ms;
use protocol::{ExecutionId, Failure, ScheduleRecord, Space};
use queue::{Delivery, Origin};
use serde::{Deserialize, Serialize};
use store::retry::OUTAGE_BACKOFF;
use store::{Entry, Error as StoreError, Precondition, Store, unless_conflict};
use tokio::time::Instant;
use workflows::{Error as WorkflowError, Status};

use crate::callee::{Callee, alias_of, delivery_settings};
use crate::executions::JobContext;
use crate::node::loaded;

/// How long a run may wait and be retried before it counts as lost, if its function has no `delivery.maxAgeSeconds`.
const WAIT_MAX: Duration = Duration::from_secs(3600);

const ERROR_CHARS_MAX: usize = 600;

/// How a run has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RunEnd<'a> {
    Succeeded,
    Failed(&'a Failure),
    /// The queue rejected the run, so its slot will be fired again.
    NotQueued,
}

/// The stored record of a run that has not ended.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RunRecord {
    /// The id of its delivery.
    delivery: String,
    /// When the run was queued, in milliseconds since the Unix epoch.
    at_ms: u64,
    /// The failure of the run before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed: Option<FailedRun>,
}

/// The record after a failed run. Earlier versions cannot read it, and treat the run as finished.
#[derive(Debug, Serialize)]
struct FailureRecord {
    failed: FailedRun,
}

/// The record of a run that started a workflow. Earlier versions cannot read it, and treat the run as finished.
#[derive(Debug, Serialize, Deserialize)]
struct WorkflowRecord {
    workflow: ExecutionId,
}

/// Records a delivery as the run of its schedule. Returns `false`, and records nothing, while an earlier run has not ended.
///
/// # Errors
/// When the store fails, or another node has recorded a run meanwhile.
pub(crate) async fn begin_run(
    jobs: &JobContext,
    schedule: &ScheduleRecord,
    delivery: &Delivery,
    now_ms: u64,
) -> Result<bool, Failure> {
    let lost_after = lost_after(jobs, delivery)?;
    let store = jobs.executions().store();
    let key = run_key(schedule.space.as_str(), schedule.schedule_id.as_str());
    let entry = store
        .get(&key)
        .await
        .map_err(|error| Failure::from(&error))?;
    let run = RunRecord {
        delivery: delivery.id.to_string(),
        at_ms: now_ms,
        failed: entry.as_ref().and_then(FailedRun::read),
    };
    match entry.as_ref().and_then(read) {
        // This is a retry of the same slot, after its node died or the queue did not respond.
        Some(last) if last.delivery == run.delivery => return Ok(true),
        Some(last) if now_ms.abs_diff(last.at_ms) < duration_ms(lost_after) => return Ok(false),
        Some(last) => tracing::warn!(
            space = %schedule.space, schedule = %schedule.schedule_id, delivery = %last.delivery,
            "run of a schedule counts as lost: it has not ended within {lost_after:?}"
        ),
        None => {}
    }
    if let Some(entry) = &entry
        && let Ok(WorkflowRecord { workflow }) = serde_json::from_slice(&entry.value)
        && is_running(jobs, &schedule.space, workflow).await?
    {
        return Ok(false);
    }
    let unchanged = entry.map_or(Precondition::Absent, |entry| {
        Precondition::At(entry.revision)
    });
    let value = serde_json::to_vec(&run).expect("a record has string keys only");
    let stored = store.put(&key, value.into(), Some(unchanged)).await;
    stored.map(|_| true).map_err(|error| Failure::from(&error))
}

/// Extends a run until the workflow that it started has finished.
///
/// # Errors
/// Fails if the store does. The delivery must then be retried.
pub(crate) async fn extend_run(
    jobs: &JobContext,
    delivery: &Delivery,
    workflow: ExecutionId,
) -> Result<(), StoreError> {
    let Some(key) = run_key_of(jobs, delivery) else {
        return Ok(());
    };
    let record = |_| Some(protocol::stored::encode(&WorkflowRecord { workflow }));
    replace(jobs.executions().store(), &key, delivery, record).await
}

/// Marks a run as finished, so that its schedule can fire again. Called for every finished delivery, but accesses the
/// store only for schedules that skip overlapping runs.
pub(crate) async fn end_run(jobs: &JobContext, delivery: &Delivery, end: RunEnd<'_>) {
    let Some(key) = run_key_of(jobs, delivery) else {
        return;
    };
    let executions = jobs.executions();
    let deadline = Instant::now() + executions.settings().record_timeout;
    let mut backoff = OUTAGE_BACKOFF;
    let record = |earlier: Option<FailedRun>| {
        let failed = match end {
            RunEnd::Succeeded => None,
            RunEnd::Failed(failure) => Some(FailedRun {
                at_ms: support::clock::now_ms(),
                error: truncate_middle(&failure.message, ERROR_CHARS_MAX),
            }),
            RunEnd::NotQueued => earlier,
        };
        failed.map(|failed| protocol::stored::encode(&FailureRecord { failed }))
    };
    while let Err(error) = replace(executions.store(), &key, delivery, record).await {
        if Instant::now() >= deadline {
            tracing::warn!(%key, %error, "end of a schedule's run not stored: slots are skipped until it counts as lost");
            return;
        }
        backoff.sleep().await;
    }
}

/// The key that may name this delivery as a run.
fn run_key_of(jobs: &JobContext, delivery: &Delivery) -> Option<String> {
    let Origin::Subscription(subscription_id) = &delivery.origin else {
        return None;
    };
    let space = delivery.space.as_str();
    let id = subscription_id.schedule_id()?;
    let registry = jobs.node().registry();
    // The node that fired may know a schedule that this one does not know yet.
    let known = registry.table::<ScheduleRecord>().get(space, id);
    let may_skip = known.is_none_or(|known| known.schedule.skips_overlap());
    may_skip.then(|| run_key(space, id))
}

async fn is_running(jobs: &JobContext, space: &Space, id: ExecutionId) -> Result<bool, Failure> {
    match jobs.workflows()?.head(space, id).await {
        Ok(head) => Ok(head.status == Status::Running),
        Err(WorkflowError::NotFound(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Replaces or removes the record of a run, unless another run is in progress. `record` gets the earlier failure.
async fn replace(
    store: &dyn Store,
    key: &str,
    delivery: &Delivery,
    record: impl FnOnce(Option<FailedRun>) -> Option<Vec<u8>>,
) -> Result<(), StoreError> {
    let Some(entry) = store.get(key).await? else {
        return Ok(());
    };
    let failed = FailedRun::read(&entry);
    // After a failure, the delivery can be its redriven dead letter.
    let is_current = match read(&entry) {
        Some(run) => run.delivery == delivery.id.to_string(),
        None => failed.is_some(),
    };
    if !is_current {
        return Ok(());
    }
    let unchanged = Some(Precondition::At(entry.revision));
    let written = match record(failed) {
        Some(record) => store.put(key, record.into(), unchanged).await.map(drop),
        None => store.delete(key, unchanged).await.map(drop),
    };
    unless_conflict(written).map(drop)
}

/// The age at which a run counts as lost: its maximum wait plus the function's timeout.
fn lost_after(jobs: &JobContext, delivery: &Delivery) -> Result<Duration, Failure> {
    let registry = loaded(jobs.node())?;
    let Ok(callee) = Callee::of(&registry, delivery) else {
        return Ok(WAIT_MAX);
    };
    let alias = alias_of(delivery);
    let settings = delivery_settings(&registry, &callee.current, alias.as_ref(), callee.version);
    let age_max = settings.and_then(|spec| spec.age_max());
    Ok(age_max.unwrap_or(WAIT_MAX) + callee.function.limits().timeout)
}

/// Returns `None` for the other records at a run's key. [`FailedRun::read`] accepts them all, and reports damage.
fn read(entry: &Entry) -> Option<RunRecord> {
    serde_json::from_slice(&entry.value).ok()
}
