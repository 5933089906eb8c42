//! Removes the idempotency keys of events by age and number. Beyond the number, the space that has most loses first.

use std::sync::Arc;

use config::settings::ExecutionsSettings;
use config::store::{Error as StoreError, Precondition, Transaction, Write};
use config::{Revision, Store};
use protocol::retention;
use protocol::time::duration_ms;
use support::clock::{now_ms, retention_lag_ms};
use support::failure_log::FailureLog;
use tokio::time::{Instant, MissedTickBehavior};

use super::{KeyRecord, PREFIX};
use crate::emit::Emitter;

/// The store key of the time at which a node last swept.
const LAST_SWEEP_KEY: &str = "swept/eventkeys";

/// Records per page read from the store.
const PAGE: usize = 200;

/// Records removed per transaction. etcd accepts 128 operations by default.
const DELETIONS_PER_TRANSACTION: usize = 40;

impl Emitter {
    /// Removes old idempotency keys of events, in turn with the other nodes. Never returns.
    ///
    /// # Cancel safety
    /// Safe: the next sweep completes the work.
    pub async fn sweep_event_keys(self: Arc<Self>) {
        let executions = self.executions();
        let (store, settings) = (executions.store(), executions.settings());
        let mut ticks = tokio::time::interval(settings.sweep_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = FailureLog::default();
        loop {
            ticks.tick().await;
            match sweep_if_due(store, settings).await {
                Ok(()) => {
                    failures.reset(Instant::now());
                }
                Err(error) => {
                    if let Some(due) = failures.record(Instant::now()) {
                        let seconds = due.seconds;
                        tracing::warn!(%error, seconds, "removing old idempotency keys of events failed");
                    }
                }
            }
        }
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
            let swept_at_ms: u64 = serde_json::from_slice(&last.value).unwrap_or_default();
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
    let (mut current, mut expired) = (Vec::new(), Vec::new());
    let mut after = None::<String>;
    loop {
        let entries = store.list_page(PREFIX, after.as_deref(), PAGE).await?;
        let is_last = entries.len() < PAGE;
        after = entries.last().map(|last| last.key.clone());
        for entry in entries {
            let read = |at_ms| KeyRecord::read_current(&entry, at_ms, settings.key_window);
            match read(now).or_else(|| read(now.saturating_sub(retention_lag_ms()))) {
                Some(record) => current.push((record.created_at_ms, entry.revision, entry.key)),
                None => expired.push((entry.key, entry.revision)),
            }
        }
        if is_last {
            break;
        }
    }
    expired.extend(surplus(current, settings.keys_max));
    for batch in expired.chunks(DELETIONS_PER_TRANSACTION) {
        match store.commit(deletion(batch)).await {
            // If a key was used again meanwhile, its batch is left for the next sweep.
            Ok(_) | Err(StoreError::Precondition { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Selects and counts the keys beyond `keys_max`. Each comes with the time at which it was stored.
fn surplus(mut current: Vec<(u64, Revision, String)>, keys_max: usize) -> Vec<(String, Revision)> {
    current.sort_unstable();
    let by_space = current.into_iter().map(|(_, revision, key)| {
        let space = key.split('/').nth(1).map(str::to_owned);
        (space, (key, revision), 0)
    });
    let dropped = retention::excess(by_space, keys_max, u64::MAX);
    if !dropped.is_empty() {
        let surplus = dropped.len();
        metrics::counter!("hearth_idempotency_keys_dropped_total").increment(surplus as u64);
        tracing::warn!(
            surplus,
            "idempotency keys removed within executions.key_window: events have more than executions.keys_max"
        );
    }
    dropped
}

fn deletion(keys: &[(String, Revision)]) -> Transaction {
    let unchanged = keys
        .iter()
        .map(|(key, revision)| (key.clone(), Precondition::At(*revision)));
    let writes = keys.iter().map(|(key, _)| Write::Delete(key.clone()));
    Transaction {
        preconditions: unchanged.collect(),
        writes: writes.collect(),
    }
}
