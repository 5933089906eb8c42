//! Records the runs of schedules, to skip slots while a run is unfinished and to report a run that has failed.
//!
//! If a schedule skips slots, its run is recorded in the store before it is queued, and the node that finishes its
//! delivery removes the record. A run that never reports back eventually counts as lost, so that it cannot block the
//! schedule. If a run starts a workflow, the record refers to that workflow instead, and the workflow's status decides.
//!
//! The failure of any schedule stays in the record until a later run succeeds, so that `hearth doctor` can report it.

use std::time::Duration;

use catalog::progress::{FailedRun, run_key};
use protocol::text::truncate_middle;
use protocol::time::duration_ms;
use protocol::{ExecutionId, Failure, ScheduleRecord, Space};
use queue::{Delivery, Origin};
use serde::{Deserialize, Serialize};
use store::retry::OUTAGE_BACKOFF;
use store::{Entry, Error as StoreError, Precondition, Store, unless_conflict};
use support::clock::now_ms;
use tokio::time::Instant;
use workflows::{Error as WorkflowError, Status};

use crate::callee::{Callee, alias_of, delivery_settings};
use crate::executions::JobContext;
use crate::node::loaded;
use crate::run_times::RunTimer;

/// How long a run may wait before it counts as lost, in a queue that loses its deliveries at every restart.
const VOLATILE_WAIT_MAX: Duration = Duration::from_hours(1);

/// Failed attempts replace the recorded failure at most this often, which limits the writes of quick retries.
const RETRY_RECORD_INTERVAL_MS: u64 = 60_000;

const ERROR_CHARS_MAX: usize = 600;

/// What the store knows about a schedule's runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastRun {
    /// When the unfinished run was queued, if it is recorded.
    pub running_since_ms: Option<u64>,
    /// The last failure, unless a run has succeeded since.
    pub failed: Option<FailedRun>,
    /// How long the run's workflow took, if it has succeeded.
    workflow_duration: Option<Duration>,
}

/// How a run, or one of its attempts, has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RunEnd<'a> {
    Succeeded,
    Failed(&'a Failure),
    /// The run has failed repeatedly, and will be tried again.
    Retrying(&'a Failure),
    /// The queue rejected the run, so its slot will be fired again.
    NotQueued,
}

/// The record at [`run_key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RunRecord {
    /// The ID of the unfinished run's delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery: Option<String>,
    /// When that delivery was queued, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    at_ms: Option<u64>,
    /// The workflow that the last run has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    workflow: Option<ExecutionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<FailedRun>,
}

/// The schedule that a delivery is a run of.
struct Run<'a> {
    delivery: &'a Delivery,
    schedule_id: &'a str,
    key: String,
    /// Whether the schedule skips slots, in which case only its recorded run may change the record.
    is_exclusive: bool,
}

/// Reads the record of a schedule's runs, and the status of the workflow that it names.
///
/// # Errors
/// Fails if the workflow cannot be read.
pub async fn last_run(jobs: &JobContext, space: &Space, entry: &Entry) -> Result<LastRun, Failure> {
    resolve(jobs, space, RunRecord::read(entry)).await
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
    let age_ms = |queued_at_ms| age_ms(jobs, delivery, queued_at_ms, now_ms);
    let store = jobs.executions().store();
    let schedule_id = schedule.schedule_id.as_str();
    let key = run_key(schedule.space.as_str(), schedule_id);
    let entry = store
        .get(&key)
        .await
        .map_err(|error| Failure::from(&error))?;
    let earlier = entry.as_ref().map(RunRecord::read).unwrap_or_default();
    let id = delivery.id.to_string();
    match earlier.delivery.as_ref().zip(earlier.at_ms) {
        // This is a retry of the same slot, after its node died or the queue did not respond.
        Some((last, _)) if *last == id => return Ok(true),
        Some((_, at_ms)) if age_ms(at_ms) < duration_ms(lost_after) => return Ok(false),
        Some((last, _)) => tracing::warn!(
            space = %schedule.space, schedule = %schedule.schedule_id, delivery = %last,
            "run of a schedule counts as lost: it has not ended within {lost_after:?}"
        ),
        None => {}
    }
    let has_workflow = earlier.workflow.is_some();
    let last = resolve(jobs, &schedule.space, earlier).await?;
    if has_workflow && last.running_since_ms.is_some() {
        return Ok(false);
    }
    if let Some(duration) = last.workflow_duration {
        jobs.run_times()
            .add_success((schedule.space.clone(), schedule_id.to_owned()), duration);
    }
    let run = RunRecord {
        delivery: Some(id),
        at_ms: Some(now_ms),
        workflow: None,
        failed: last.failed,
    };
    let value = protocol::stored::encode(&run);
    let stored = store
        .put(&key, value.into(), Some(unchanged(entry.as_ref())))
        .await;
    stored.map(|_| true).map_err(|error| Failure::from(&error))
}

/// Times an attempt of a scheduled run. Returns `None` for other deliveries, and for those that only start a workflow.
pub(crate) fn time_run<'a>(jobs: &'a JobContext, delivery: &Delivery) -> Option<RunTimer<'a>> {
    let run = Run::of(jobs, delivery).filter(|_| !starts_workflow(jobs, delivery))?;
    Some(
        jobs.run_times()
            .begin((delivery.space.clone(), run.schedule_id.to_owned())),
    )
}

/// Extends a run until the workflow that it started has finished.
///
/// # Errors
/// Fails if the store does, and the schedule skips slots. The delivery must then be retried.
pub(crate) async fn extend_run(
    jobs: &JobContext,
    delivery: &Delivery,
    workflow: ExecutionId,
) -> Result<(), StoreError> {
    let Some(run) = Run::of(jobs, delivery) else {
        return Ok(());
    };
    let store = jobs.executions().store();
    let extend = async {
        let entry = store.get(&run.key).await?;
        let Some(earlier) = run.changeable(entry.as_ref()) else {
            return Ok(());
        };
        let last = resolve(jobs, &delivery.space, earlier.clone()).await.ok();
        if let Some(duration) = last.as_ref().and_then(|last| last.workflow_duration) {
            jobs.run_times().add_success(
                (delivery.space.clone(), run.schedule_id.to_owned()),
                duration,
            );
        }
        let record = RunRecord {
            workflow: Some(workflow),
            failed: last.map_or(earlier.failed, |last| last.failed),
            ..RunRecord::default()
        };
        run.write(store, entry.as_ref(), &record).await
    };
    match Box::pin(extend).await {
        Err(error) if !run.is_exclusive => {
            run.log_unrecorded(&error);
            Ok(())
        }
        result => result,
    }
}

/// Records the end of a run, so that its schedule can fire again. Called for every finished delivery, but accesses the
/// store only for those of schedules.
pub(crate) async fn end_run(jobs: &JobContext, delivery: &Delivery, end: RunEnd<'_>) {
    let Some(run) = Run::of(jobs, delivery) else {
        return;
    };
    let executions = jobs.executions();
    let store = executions.store();
    let deadline = Instant::now() + executions.settings().record_timeout;
    let mut backoff = OUTAGE_BACKOFF;
    let record = || async {
        let entry = store.get(&run.key).await?;
        let Some(earlier) = run.changeable(entry.as_ref()) else {
            return Ok(());
        };
        if matches!(end, RunEnd::Succeeded)
            && earlier.workflow.is_some()
            && starts_workflow(jobs, delivery)
        {
            return Ok(());
        }
        let record = earlier.clone().after(end);
        if record == earlier {
            return Ok(());
        }
        run.write(store, entry.as_ref(), &record).await
    };
    while let Err(error) = Box::pin(record()).await {
        if !run.is_exclusive || matches!(end, RunEnd::Retrying(_)) {
            return run.log_unrecorded(&error);
        }
        if Instant::now() >= deadline {
            tracing::warn!(key = %run.key, %error, "end of a schedule's run not stored: slots are skipped until it counts as lost");
            return;
        }
        backoff.sleep().await;
    }
}

impl RunRecord {
    /// A damaged record is reported, and counts as empty.
    fn read(entry: &Entry) -> Self {
        entry.decode().unwrap_or_default()
    }

    fn after(self, end: RunEnd<'_>) -> Self {
        let failed_run = |failure: &Failure| FailedRun {
            at_ms: now_ms(),
            error: truncate_middle(&failure.message, ERROR_CHARS_MAX),
        };
        let failed = match end {
            RunEnd::Succeeded => None,
            RunEnd::Failed(failure) => Some(failed_run(failure)),
            RunEnd::NotQueued => self.failed,
            RunEnd::Retrying(failure) => {
                let recent = self
                    .failed
                    .filter(|run| now_ms().abs_diff(run.at_ms) < RETRY_RECORD_INTERVAL_MS);
                let failed = recent.or_else(|| Some(failed_run(failure)));
                return Self { failed, ..self };
            }
        };
        Self {
            failed,
            ..Self::default()
        }
    }
}

impl<'a> Run<'a> {
    fn of(jobs: &JobContext, delivery: &'a Delivery) -> Option<Self> {
        let Origin::Subscription(subscription_id) = &delivery.origin else {
            return None;
        };
        let space = delivery.space.as_str();
        let schedule_id = subscription_id.schedule_id()?;
        let registry = jobs.node().registry();
        // The node that fired may know a schedule that this one does not know yet.
        let known = registry.table::<ScheduleRecord>().get(space, schedule_id);
        Some(Self {
            delivery,
            schedule_id,
            key: run_key(space, schedule_id),
            is_exclusive: known.is_none_or(|known| known.schedule.skips_overlap()),
        })
    }

    /// Returns the stored record, unless it belongs to another run.
    fn changeable(&self, entry: Option<&Entry>) -> Option<RunRecord> {
        let record = entry.map(RunRecord::read).unwrap_or_default();
        let is_current = match &record.delivery {
            Some(id) => *id == self.delivery.id.to_string(),
            // After a failure, the delivery can be its redriven dead letter.
            None => record.failed.is_some() && record.workflow.is_none(),
        };
        (is_current || !self.is_exclusive).then_some(record)
    }

    /// Replaces the record that was read, unless it has changed since. An empty record is removed.
    async fn write(
        &self,
        store: &dyn Store,
        read: Option<&Entry>,
        record: &RunRecord,
    ) -> Result<(), StoreError> {
        let unchanged = Some(unchanged(read));
        let written = if *record == RunRecord::default() {
            store.delete(&self.key, unchanged).await.map(drop)
        } else {
            let value = protocol::stored::encode(record);
            store
                .put(&self.key, value.into(), unchanged)
                .await
                .map(drop)
        };
        unless_conflict(written).map(drop)
    }

    fn log_unrecorded(&self, error: &StoreError) {
        tracing::debug!(key = %self.key, %error, "result of a schedule's run not stored, the next run replaces it");
    }
}

/// Applies the status of the record's workflow, if it names one.
async fn resolve(jobs: &JobContext, space: &Space, record: RunRecord) -> Result<LastRun, Failure> {
    let mut last = LastRun {
        running_since_ms: record.at_ms,
        failed: record.failed,
        workflow_duration: None,
    };
    let Some(id) = record.workflow else {
        return Ok(last);
    };
    let head = match jobs.workflows()?.head(space, id).await {
        Ok(head) => head,
        Err(WorkflowError::NotFound(_)) => return Ok(last),
        Err(error) => return Err(error.into()),
    };
    let (started_at_ms, ended_at_ms) = head.period_ms();
    let ended_at_ms = ended_at_ms.unwrap_or(started_at_ms);
    if head.status == Status::Running {
        last.running_since_ms = Some(started_at_ms);
    } else if head.status == Status::Succeeded {
        last.failed = None;
        last.workflow_duration = Some(Duration::from_millis(
            ended_at_ms.saturating_sub(started_at_ms),
        ));
    } else if head.status.is_failure() {
        let error = truncate_middle(&head.failure_text(), ERROR_CHARS_MAX);
        last.failed = Some(FailedRun {
            at_ms: ended_at_ms,
            error,
        });
    }
    Ok(last)
}

fn starts_workflow(jobs: &JobContext, delivery: &Delivery) -> bool {
    let callee = Callee::of(&jobs.node().registry(), delivery);
    callee.is_ok_and(|callee| callee.function.is_durable())
}

fn unchanged(read: Option<&Entry>) -> Precondition {
    read.map_or(Precondition::Absent, |entry| {
        Precondition::At(entry.revision)
    })
}

/// The age of a run. As in the queue, it restarts when a pause of the function ends.
fn age_ms(jobs: &JobContext, delivery: &Delivery, queued_at_ms: u64, now_ms: u64) -> u64 {
    let registry = jobs.node().registry();
    let registered = registry.function(&delivery.space, &delivery.function_id);
    let restart_ms = registered.and_then(|registered| registered.function.age_start_ms(now_ms));
    now_ms.abs_diff(queued_at_ms.max(restart_ms.unwrap_or_default()))
}

/// The age at which a run counts as lost: its maximum wait plus the function's timeout.
fn lost_after(jobs: &JobContext, delivery: &Delivery) -> Result<Duration, Failure> {
    let registry = loaded(jobs.node())?;
    let wait_max = jobs.durable_age_max().unwrap_or(VOLATILE_WAIT_MAX);
    let Ok(callee) = Callee::of(&registry, delivery) else {
        return Ok(wait_max);
    };
    let alias = alias_of(delivery);
    let settings = delivery_settings(&registry, &callee.current, alias.as_ref(), callee.version);
    let age_max = settings.and_then(|spec| spec.age_max());
    Ok(age_max.unwrap_or(wait_max) + callee.function.limits().timeout)
}
