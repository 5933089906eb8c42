//! Runs a schedule on request. The run leaves the schedule's progress alone, so the next slot fires as usual.

use std::sync::Arc;

use protocol::api::ScheduleRun;
use protocol::{Component, Effect, ErrorCode, Failure, ScheduleRecord};
use sha2::{Digest, Sha256};
use support::clock::now_ms;
use tokio_util::task::TaskTracker;

use super::{Error, EventKey, failed, task_failed};
use crate::emit::Emitter;
use crate::scheduler::SlotOutcome;

impl Emitter {
    /// Queues a run of a schedule, even of a disabled one, unless a request with the same key has already done so.
    ///
    /// # Errors
    /// Fails with a conflict if the schedule skips overlapping runs and one is unfinished, or if its event has no
    /// subscriber. Also fails if the store or the queue does.
    ///
    /// # Cancel safety
    /// As for [`Emitter::emit_once`].
    pub async fn run_schedule(
        self: &Arc<Self>,
        schedule: Arc<ScheduleRecord>,
        key: Option<String>,
        tasks: &TaskTracker,
    ) -> Result<ScheduleRun, Error> {
        let key = key.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        let number = run_number(&key);
        let event_id = schedule.event_id(number);
        let event_key = EventKey {
            text: &key,
            space: Some(&schedule.space),
            // The path of a client's event starts with a slash, so their keys cannot collide.
            path: &format!("schedules/{}", schedule.schedule_id),
            event_type: "",
            body: &[],
        };
        let claim = self.claim_key(event_key).await?;
        let run = ScheduleRun {
            event_id,
            already_started: claim.is_none(),
        };
        let Some(claim) = claim else {
            return Ok(run);
        };
        let emitter = Arc::clone(self);
        let task = tasks.spawn(async move {
            let queued = Box::pin(queue(&emitter, &schedule, number)).await;
            match queued {
                Ok(()) => emitter.mark_key_queued(claim).await,
                Err(_) => emitter.release_key(claim).await,
            }
            queued
        });
        let queued = task.await.map_err(|error| task_failed(&error))?;
        queued.map(|()| run).map_err(failed)
    }
}

async fn queue(emitter: &Emitter, schedule: &ScheduleRecord, number: u64) -> Result<(), Failure> {
    let deliveries = emitter.run_deliveries(schedule, number, now_ms())?;
    let why = if deliveries.is_empty() {
        format!(
            "no function subscribes to its event {}",
            schedule.event_type()
        )
    } else {
        match emitter.queue_run(schedule, deliveries).await? {
            SlotOutcome::Queued => return Ok(()),
            SlotOutcome::Skipped => {
                r#"its previous run has not finished, and its overlap is "skip""#.to_owned()
            }
        }
    };
    let message = format!("schedule {} was not run: {why}", schedule.schedule_id);
    let code = ErrorCode::Conflict;
    Err(Failure::new(
        code,
        Component::Gateway,
        Effect::Refused,
        message,
    ))
}

/// The number from which a run's IDs are derived. Slots use their time, which never has the highest bit set.
fn run_number(key: &str) -> u64 {
    let mut start = [0; 8];
    start.copy_from_slice(&Sha256::digest(key)[..8]);
    u64::from_be_bytes(start) | (1 << 63)
}
