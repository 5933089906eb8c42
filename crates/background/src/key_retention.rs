//! Enforces the age and count limits on idempotency keys of executions and events.
//!
//! Keys are not indexed, because that would add a write to every request. They are scanned only once 10% can be
//! removed, so each is read about ten times. An expired key has no effect while it waits to be removed.

use std::collections::BTreeSet;

use config::settings::ExecutionsSettings;
use protocol::retention;
use protocol::time::duration_ms;
use serde::{Deserialize, Serialize};
use store::{Entry, Error as StoreError, Precondition, Revision, Store, Transaction, Write};
use support::clock::now_ms;

/// The keys of executions.
pub(crate) const OF_EXECUTIONS: KeyKind = KeyKind {
    name: "executions",
    prefix: "idempotency/",
};

/// The keys of events.
pub(crate) const OF_EVENTS: KeyKind = KeyKind {
    name: "events",
    prefix: "eventkeys/",
};

/// Keys per page read from the store.
const PAGE: usize = 500;

/// Keys removed per transaction. etcd accepts 128 operations by default.
const DELETIONS_PER_TRANSACTION: usize = 40;

/// The maximum number of spaces that an eviction lists.
const NAMED_SPACES_MAX: usize = 20;

/// A family of idempotency keys, stored under `<prefix><space>/`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyKind {
    name: &'static str,
    pub(crate) prefix: &'static str,
}

/// The most recent eviction of idempotency keys that had not expired.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyEviction {
    /// What the keys belong to: `executions` or `events`.
    pub kind: &'static str,
    /// The time of the eviction, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The affected spaces. A long list is truncated.
    pub spaces: Vec<String>,
}

/// The stored result of the last sweep.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct State {
    /// When 10% of the remaining keys will have expired.
    due_at_ms: u64,
    evicted_at_ms: Option<u64>,
    evicted_spaces: Vec<String>,
}

/// Reads when a key was created. Returns `None` if it has expired.
type ReadCreationTime<'a> = dyn Fn(&Entry) -> Result<Option<u64>, StoreError> + Sync + 'a;

/// Removes keys if enough of them can go, but never a damaged one. Returns how many had expired, and how many were
/// removed early because they exceeded `executions.keys_max`.
pub(crate) async fn sweep(
    store: &dyn Store,
    settings: &ExecutionsSettings,
    kind: KeyKind,
    now: u64,
    created_at_ms: &ReadCreationTime<'_>,
) -> Result<(usize, usize), StoreError> {
    let window_ms = duration_ms(settings.key_window);
    let len_max = settings.keys_max;
    let len = store.count(kind.prefix).await?;
    let mut state = kind.state(store).await?;
    // A due time beyond the window means that the clock was set back.
    let is_due = now >= state.due_at_ms || state.due_at_ms > now.saturating_add(window_ms);
    if len == 0 || (!is_due && len <= len_max.saturating_add(len_max / 10)) {
        return Ok((0, 0));
    }
    let mut current = Vec::new();
    let mut removed = Vec::new();
    let mut after = None::<String>;
    loop {
        let entries = store.list_page(kind.prefix, after.as_deref(), PAGE).await?;
        let is_last = entries.len() < PAGE;
        after = entries.last().map(|last| last.key.clone());
        for entry in entries {
            match created_at_ms(&entry) {
                Ok(Some(at_ms)) => current.push((at_ms, entry.revision, entry.key)),
                Ok(None) => removed.push((entry.key, entry.revision)),
                Err(_) => {}
            }
        }
        if is_last {
            break;
        }
    }
    current.sort_unstable();
    let tenth_ms = current.get(current.len() / 10).map_or(now, |key| key.0);
    state.due_at_ms = tenth_ms.min(now).saturating_add(window_ms);
    let evicted = excess(current, len_max);
    let counts = (removed.len(), evicted.len());
    if !evicted.is_empty() {
        state.note_eviction(kind, &evicted, now);
    }
    removed.extend(evicted);
    for batch in removed.chunks(DELETIONS_PER_TRANSACTION) {
        // If a key was reused in the meantime, its batch is left for a later sweep.
        store.try_commit(deletion(batch)).await?;
    }
    let state = serde_json::to_vec(&state).expect("numbers and names can be serialized");
    store.put(&kind.state_key(), state.into(), None).await?;
    Ok(counts)
}

/// Reads the evictions within the last `executions.key_window`.
pub(crate) async fn evictions(
    store: &dyn Store,
    settings: &ExecutionsSettings,
) -> Result<Vec<KeyEviction>, StoreError> {
    let mut evictions = Vec::new();
    for kind in [OF_EXECUTIONS, OF_EVENTS] {
        let state = kind.state(store).await?;
        if let Some(at_ms) = state.evicted_at_ms
            && now_ms().abs_diff(at_ms) < duration_ms(settings.key_window)
        {
            evictions.push(KeyEviction {
                kind: kind.name,
                at_ms,
                spaces: state.evicted_spaces,
            });
        }
    }
    Ok(evictions)
}

impl KeyKind {
    fn state_key(self) -> String {
        format!("swept/keys/{}", self.name)
    }

    async fn state(self, store: &dyn Store) -> Result<State, StoreError> {
        let entry = store.get(&self.state_key()).await?;
        let state = entry.and_then(|entry| entry.decode().ok());
        Ok(state.unwrap_or_default())
    }
}

impl State {
    fn note_eviction(&mut self, kind: KeyKind, keys: &[(String, Revision)], now: u64) {
        let spaces: BTreeSet<_> = keys.iter().map(|(key, _)| space_of(key)).collect();
        let named = spaces.into_iter().take(NAMED_SPACES_MAX);
        self.evicted_spaces = named.map(str::to_owned).collect();
        self.evicted_at_ms = Some(now);
        let surplus = keys.len();
        metrics::counter!("hearth_idempotency_keys_dropped_total").increment(surplus as u64);
        tracing::warn!(
            surplus,
            kind = kind.name,
            "idempotency keys removed within executions.key_window: there are more than executions.keys_max"
        );
    }
}

/// Selects the keys to evict, starting with the space that has the most. `keys` must be sorted oldest first.
fn excess(keys: Vec<(u64, Revision, String)>, len_max: usize) -> Vec<(String, Revision)> {
    let by_space = keys
        .into_iter()
        .map(|(_, revision, key)| (space_of(&key).to_owned(), (key, revision), 0));
    retention::excess(by_space, len_max, u64::MAX)
}

fn space_of(key: &str) -> &str {
    key.split('/').nth(1).unwrap_or_default()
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
