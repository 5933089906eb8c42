//! Removes expired idempotency keys of events. If too many remain, the space with the most keys is evicted first.

use std::sync::Arc;

use config::settings::ExecutionsSettings;
use protocol::time::duration_ms;
use store::{Entry, Error as StoreError, Precondition, Store};
use support::Pace;
use support::clock::{now_ms, retention_lag_ms};
use support::failure_log::FailureSummary;
use support::maintenance::Task;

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
        let executions = self.executions();
        let store = executions.store();
        let settings = executions.settings();
        support::periodic(
            Task::EventKeySweep,
            Pace::Every(settings.sweep_interval),
            || sweep_if_due(store, settings),
            |error, FailureSummary { seconds, .. }| {
                tracing::warn!(%error, seconds, "removing old idempotency keys of events failed");
            },
        )
        .await;
    }
}

/// Sweeps, unless there are no keys, or another node did within `executions.sweep_interval`.
async fn sweep_if_due(store: &dyn Store, settings: &ExecutionsSettings) -> Result<(), StoreError> {
    if !support::clock::is_known() || store.list_page(PREFIX, None, 1).await?.is_empty() {
        return Ok(());
    }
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
    let created_at_ms = |entry: &Entry| {
        let record: KeyRecord = entry.decode()?;
        let is_current = |at_ms| record.is_current(at_ms, settings.key_window);
        let is_kept = is_current(now) || is_current(now.saturating_sub(retention_lag_ms()));
        Ok(is_kept.then_some(record.created_at_ms))
    };
    key_retention::sweep(store, settings, OF_EVENTS, now, &created_at_ms).await?;
    Ok(())
}
