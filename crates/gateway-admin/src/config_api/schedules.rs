//! Schedules: their records, and when they were and will be due.

use std::collections::BTreeMap;
use std::sync::Arc;

use catalog::progress::Progress;
use catalog::{Catalog, Versioned};
use gateway_core::Error;
use protocol::ScheduleRecord;
use protocol::api::{FiredSlot, Schedule, Schedules};
use protocol::event::rfc3339;
use serde_json::Value;
use support::clock::now_ms;

use super::records::{ApiRecord, Names};
use super::{record_warnings, refused};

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
