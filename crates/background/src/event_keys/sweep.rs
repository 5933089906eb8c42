//! Removes expired idempotency keys of events.

use std::sync::Arc;

use config::settings::ExecutionsSettings;
use protocol::time::duration_ms;
use store::{Entry, Error as StoreError, Precondition, Store};
use support::Pace;
use support::clock::{now_ms, retention_lag_ms};
use support::failure_log::FailureSummary;
use support::maintenance::Task;

use super::backlogs::{self, OldBacklogs};
use super::{KeyRecord, PREFIX};
use crate::emit::Emitter;
use crate::key_retention::{self, OF_EVENTS};

/// The store key of the time at which a node last swept.
const LAST_SWEEP_KEY: &str = "swept/eventkeys";

impl Emitter {
    /// Periodically removes old idempotency keys of events. Only one node sweeps per interval. Never returns.
    ///
    /// # Cancel safety
    /// Cancel safe: the next sweep completes the work.
    pub async fn sweep_event_keys(self: Arc<Self>) {
        let settings = self.executions().settings();
        support::periodic(
            Task::EventKeySweep,
            // A backlog must be reported before the keys of its events pass their window.
            Pace::Every(settings.sweep_interval.min(settings.key_window / 4)),
            || self.maintain_event_keys(),
            |error, FailureSummary { seconds, .. }| {
                tracing::warn!(%error, seconds, "removing old idempotency keys of events failed");
            },
        )
        .await;
    }

    async fn maintain_event_keys(&self) -> Result<(), StoreError> {
        let executions = self.executions();
        let store = executions.store();
        if !support::clock::is_known() || store.list_page(PREFIX, None, 1).await?.is_empty() {
            return Ok(());
        }
        let settings = executions.settings();
        let queued = self.queue().backlogs();
        backlogs::report(
            store,
            executions.node_name(),
            queued,
            settings.key_window,
            now_ms(),
        )
        .await?;
        sweep_if_due(store, settings).await
    }
}

/// Sweeps, unless another node did within `executions.sweep_interval`.
async fn sweep_if_due(store: &dyn Store, settings: &ExecutionsSettings) -> Result<(), StoreError> {
    let now = now_ms();
    let unchanged = match store.get(LAST_SWEEP_KEY).await? {
        None => Precondition::Absent,
        Some(last) => {
            let swept_at_ms: u64 = last.decode().unwrap_or_default();
            if now.abs_diff(swept_at_ms) < duration_ms(settings.sweep_interval) {
                return Ok(());
            }
            Precondition::At(last.revision)
        }
    };
    let mark = now.to_string().into();
    match store.put(LAST_SWEEP_KEY, mark, Some(unchanged)).await {
        Ok(_) => sweep(store, settings, now).await,
        Err(StoreError::Precondition { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) async fn sweep(
    store: &dyn Store,
    settings: &ExecutionsSettings,
    now: u64,
) -> Result<(), StoreError> {
    let backlogs = &OldBacklogs::read(store, now).await?;
    let kept_since_ms = |entry: Entry| async move {
        let record: KeyRecord = entry.decode()?;
        let is_current = |at_ms| record.is_current(at_ms, settings.key_window);
        let is_kept = is_current(now)
            || is_current(now.saturating_sub(retention_lag_ms()))
            || record.may_be_unfinished(backlogs);
        Ok(is_kept.then_some(record.created_at_ms))
    };
    key_retention::sweep(store, settings, OF_EVENTS, now, kept_since_ms).await?;
    Ok(())
}
