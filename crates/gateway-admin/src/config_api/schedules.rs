//! Schedules: their records, when they were and will be due, and runs on request.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use background::{emit, event_keys};
use catalog::progress::Progress;
use catalog::{Catalog, Versioned};
use gateway_core::executions::idempotency_key;
use gateway_core::{AuditNote, Error, GatewayState, PathParams};
use http::{HeaderMap, StatusCode};
use protocol::api::{Errors, FiredSlot, Schedule, ScheduleRun, Schedules};
use protocol::event::rfc3339;
use protocol::{ScheduleRecord, Space};
use serde_json::Value;
use support::clock::now_ms;

use super::records::{ApiRecord, Names};
use super::{JsonLine, record_warnings, refused};

impl ApiRecord for ScheduleRecord {
    const NAMES: Names = Names {
        path: "schedules",
        operation: "schedule",
        list: "schedules",
        one: "a schedule",
        several: "schedules",
        id: "id",
        is_id_raw: false,
    };
    type View = Schedule;
    type List = Schedules;

    fn read(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        Self::parse(space, id, body).map_err(|why| {
            let error = catalog::Error::ScheduleLimit(why.to_string());
            refused(error.into(), body)
        })
    }

    fn warnings(&self, sent: &Value) -> Vec<String> {
        Vec::from_iter(record_warnings::overridden(
            sent,
            "scheduleId",
            self.schedule_id.as_str(),
        ))
    }

    fn metadata(&self) -> Option<&BTreeMap<String, String>> {
        self.metadata.as_ref()
    }

    async fn show(catalog: &Catalog, stored: Vec<Versioned<Self>>) -> Result<Vec<Schedule>, Error> {
        let Some(Versioned { record: first, .. }) = stored.first() else {
            return Ok(Vec::new());
        };
        let space = first.space.as_str();
        let id = first.schedule_id.as_str();
        let mut progress = match stored.len() {
            1 => {
                let progress = catalog.schedule_progress(space, id).await?;
                progress
                    .map(|progress| (id.to_owned(), progress))
                    .into_iter()
                    .collect()
            }
            _ => catalog.progress_of_schedules(space).await?,
        };
        let shown = stored.into_iter().map(|stored| {
            let progress = progress.remove(stored.record.schedule_id.as_str());
            with_slots(stored.record, progress)
        });
        Ok(shown.collect())
    }
}

/// Run a schedule now, even if it is disabled. Its next run is not affected.
#[utoipa::path(
    post,
    operation_id = "run_schedule",
    path = "/v1/spaces/{space}/schedules/{id}/run",
    tag = "config",
    params(
        ("space" = Space, Path, description = "The space"),
        ("id" = String, Path, description = "The schedule's id"),
        ("idempotency-key" = Option<String>, Header, description = "Requests with the same key share one run"),
    ),
    responses(
        (status = 202, description = "The run is queued", body = ScheduleRun),
        (status = 404, description = "There is no such schedule", body = Errors),
        (status = 409, description = "The schedule skips overlapping runs and one is unfinished, or its event has no subscriber", body = Errors),
    ),
)]
pub(super) async fn run(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    fields: HeaderMap,
    note: AuditNote,
) -> Result<(StatusCode, JsonLine<ScheduleRun>), Error> {
    let key = idempotency_key(&fields)?;
    if shared.closing.is_cancelled() {
        return Err(Error::draining());
    }
    let catalog = shared.catalog();
    let stored = catalog.get_applied::<ScheduleRecord>(&space, &id).await?;
    let emitter = &shared.emitter;
    let started = Box::pin(emitter.run_schedule(stored.record, key, &shared.tasks)).await;
    let started = started.map_err(|error| match error {
        event_keys::Error::NotEmitted(emit::Error::Failed(failure)) => Error::from(failure),
        other => Error::key_reused(&other),
    })?;
    note.detail("event", &started.event_id);
    note.detail("alreadyStarted", started.already_started.then_some(true));
    Ok((StatusCode::ACCEPTED, JsonLine(started)))
}

/// A schedule with its next and its last slot, as far as they are known.
fn with_slots(schedule: Arc<ScheduleRecord>, progress: Option<Progress>) -> Schedule {
    let until_ms = progress.as_ref().map_or(0, |progress| progress.until_ms);
    let plan = schedule.enabled.then(|| schedule.plan().ok()).flatten();
    let next = plan.and_then(|plan| plan.next_after(now_ms().max(until_ms)));
    let fired = progress.and_then(|progress| progress.fired);
    Schedule {
        schedule: Arc::unwrap_or_clone(schedule),
        next: next.map(rfc3339),
        last: fired.map(|fired| FiredSlot {
            slot: rfc3339(fired.slot_ms),
            at: rfc3339(fired.at_ms),
            node: fired.node,
        }),
    }
}
