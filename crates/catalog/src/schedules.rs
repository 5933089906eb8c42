//! Rules for schedules. The function and alias must exist, and the interval must respect the configured minimum.
//! Deleting a schedule deletes its progress.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::schedule::Invalid;
use protocol::{Function, Record, ScheduleRecord};
use store::Error as StoreError;
use support::clock::now_ms;

use crate::progress::{Progress, progress_key, progress_prefix, run_key};
use crate::registry::Registry;
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, alias_targets, guards};

/// The number of slots to sample when looking for the shortest interval.
const SLOTS_CHECKED: usize = 64;

impl Guarded for ScheduleRecord {
    fn guards(&self) -> Vec<String> {
        let function = self.function_id.as_ref();
        let guard = function.map(|id| guards::fires(self.space.as_str(), id.as_str()));
        guard.into_iter().collect()
    }
}

impl Rules for ScheduleRecord {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    /// Changing a schedule's times or re-enabling it resets its progress, which drops any missed slots.
    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        check_schedule(catalog, self)?;
        let space = self.space.as_str();
        let id = self.schedule_id.as_str();
        if previous.is_none() {
            let limit = (catalog.schedules.per_space_max, "schedules.per_space_max");
            catalog
                .require_capacity::<Self>(&self.space, limit, change)
                .await?;
        }
        let keeps_progress = previous.and_then(Previous::record).is_some_and(|before| {
            before.has_same_plan_as(self) && (before.enabled || !self.enabled)
        });
        if !keeps_progress {
            change.delete(progress_key(space, id));
        }
        // An unfinished run must not block the schedule if it skips slots again later. Other edits keep the last failure.
        let before = previous.and_then(Previous::record);
        if !self.skips_overlap() && before.is_none_or(ScheduleRecord::skips_overlap) {
            change.delete(run_key(space, id));
        }
        if let Some(function_id) = &self.function_id {
            let unknown = Error::UnknownFunction(function_id.to_string());
            change.require(Function::key_of(space, function_id.as_str()), unknown);
            if let Some(alias) = &self.alias {
                let target = (function_id, alias);
                alias_targets::require_alias(catalog, space, target, "alias", change).await?;
            }
        }
        Ok(())
    }

    async fn check_delete(
        (space, id): (&str, &str),
        change: &mut Change,
        _catalog: &Catalog,
    ) -> Result<(), Error> {
        change.delete(progress_key(space, id));
        change.delete(run_key(space, id));
        Ok(())
    }
}

impl Catalog {
    /// Reads a schedule's progress. Returns `None` if no node has processed it yet, or if the store is unavailable.
    ///
    /// # Errors
    /// Fails on any other store error.
    pub async fn schedule_progress(
        &self,
        space: &str,
        id: &str,
    ) -> Result<Option<Progress>, Error> {
        match self.entry(&progress_key(space, id)).await {
            Ok(entry) => Ok(entry.and_then(|entry| entry.decode().ok())),
            Err(StoreError::Unavailable { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the progress of a space's schedules, by ID. The map is empty if the store is unavailable.
    ///
    /// # Errors
    /// Fails on any other store error.
    pub async fn progress_of_schedules(
        &self,
        space: &str,
    ) -> Result<BTreeMap<String, Progress>, Error> {
        let prefix = progress_prefix(space);
        let listing = match self.entries(&prefix).await {
            Ok(listing) => listing,
            Err(StoreError::Unavailable { .. }) => return Ok(BTreeMap::new()),
            Err(error) => return Err(error.into()),
        };
        let progress = listing.entries.iter().filter_map(|entry| {
            let id = entry.key.strip_prefix(&prefix)?;
            Some((id.to_owned(), entry.decode().ok()?))
        });
        Ok(progress.collect())
    }
}

/// Finds a schedule that is for a function, as of the revision of its guard or later.
pub(crate) async fn schedule_for(
    catalog: &Catalog,
    space: &str,
    function_id: &str,
    guard: store::Revision,
) -> Result<Option<String>, Error> {
    let naming = catalog.naming(space, function_id, guard, Registry::table::<ScheduleRecord>);
    let schedule = naming.await?.into_iter().next();
    Ok(schedule.map(|stored| stored.record.schedule_id.to_string()))
}

/// Checks what depends on this node's settings and clock.
fn check_schedule(catalog: &Catalog, schedule: &ScheduleRecord) -> Result<(), Error> {
    let refused = |why: Invalid| Error::ScheduleLimit(why.to_string());
    let data_max = catalog.schedules.data_max;
    if let Some(data) = &schedule.data
        && data.get().len() as u64 > data_max.as_u64()
    {
        let bytes = data.get().len();
        let max = data_max.as_u64();
        let why = format!("data has {bytes} bytes, expected at most {max} (schedules.data_max)");
        return Err(Error::ScheduleLimit(why));
    }
    let now_ms = now_ms();
    let plan = schedule.plan().map_err(refused)?;
    if plan.next_after(now_ms).is_none() {
        let why = Invalid::new(
            "cron",
            &schedule.cron,
            "an expression that matches a future time",
        );
        return Err(refused(why));
    }
    let min = catalog.schedules.interval_min;
    // Cron expressions and intervals have a resolution of a second.
    if min > Duration::from_secs(1)
        && let Some(gap) = plan.shortest_interval(now_ms, SLOTS_CHECKED)
        && gap < min
    {
        let expected = format!("at least {min:?} between runs (schedules.interval_min)");
        return Err(refused(match (&schedule.cron, schedule.every) {
            (Some(cron), _) => Invalid::new("cron", cron, expected),
            (None, every) => {
                let every = every.map(|every| format!("{every:?}"));
                Invalid::new("every", &every, expected)
            }
        }));
    }
    Ok(())
}
