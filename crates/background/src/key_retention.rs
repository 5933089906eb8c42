//! Limits the number of idempotency keys of jobs and events, and removes expired ones. No key is evicted.
//!
//! Keys are not indexed, because that would add a write to every request. They are scanned only once 10% can be
//! removed, so each is read about ten times. An expired key has no effect while it waits to be removed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use config::settings::ExecutionsSettings;
use futures_util::future::{join_all, try_join};
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use store::{Entry, Error as StoreError, Precondition, Revision, Store, Transaction, Write};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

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

/// Keys per page read from the store. Pages are long, because etcd visits all remaining keys for each.
const PAGE: usize = 5_000;

/// Keys that are examined at once, and removed in one transaction. etcd accepts 128 operations by default.
const BATCH_LEN: usize = 40;

/// How long counts are cached, and how long while usage is below 80% and this node has added little. Other nodes' keys
/// can exceed the limit during this time.
const COUNTS_AGE_MAX: Duration = Duration::from_secs(1);
const LOW_COUNTS_AGE_MAX: Duration = Duration::from_secs(10);

/// The timeout for admitting a key, including the wait for other requests' counts.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// A family of idempotency keys, stored under `<prefix><space>/`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyKind {
    name: &'static str,
    pub(crate) prefix: &'static str,
}

/// Admits new keys of both kinds, up to `executions.keys_max`.
#[derive(Debug)]
pub(crate) struct KeyQuota {
    store: Arc<dyn Store>,
    len_max: usize,
    /// Locked while the store counts, so that concurrent requests share the result.
    counts: Mutex<Option<Counts>>,
}

/// The number of keys at one time, with those that this node has admitted since.
#[derive(Debug)]
struct Counts {
    read_at: Instant,
    total: usize,
    /// The part of the total that this node has admitted.
    added: usize,
    /// Counted only once the total has reached the limit.
    spaces: HashMap<String, usize>,
}

/// The stored result of the last sweep.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct State {
    /// When 10% of the remaining keys will have expired.
    due_at_ms: u64,
}

impl KeyQuota {
    pub(crate) fn new(store: Arc<dyn Store>, len_max: usize) -> Self {
        Self {
            store,
            len_max,
            counts: Mutex::default(),
        }
    }

    /// Counts a new key of a space, or rejects it.
    pub(crate) async fn admit(&self, space: &str) -> Result<(), Failure> {
        let (code, why) = match timeout(COUNT_TIMEOUT, self.try_admit(space)).await {
            Ok(Ok(true)) => return Ok(()),
            Ok(Ok(false)) => (
                ErrorCode::Overloaded,
                format!(
                    "the storage for idempotency keys is full, and space {space} holds too many of them: retry when \
                     older keys have expired, raise executions.keys_max ({}), or lower executions.key_window",
                    self.len_max
                ),
            ),
            Ok(Err(error)) => (error.code(), error.to_string()),
            Err(_) => (
                ErrorCode::StoreUnavailable,
                "timed out counting the idempotency keys".to_owned(),
            ),
        };
        Err(Failure::new(code, Component::Store, Effect::Refused, why))
    }

    /// The keys of all spaces, in percent of the limit.
    pub(crate) async fn used_percent(&self) -> Result<u64, StoreError> {
        Ok((self.count("").await? * 100 / self.len_max) as u64)
    }

    async fn try_admit(&self, space: &str) -> Result<bool, StoreError> {
        let mut known = self.counts.lock().await;
        let counts = match known.take().filter(|counts| self.is_fresh(counts)) {
            Some(counts) => counts,
            None => Counts {
                total: self.count("").await?,
                read_at: Instant::now(),
                added: 0,
                spaces: HashMap::new(),
            },
        };
        let counts = known.insert(counts);
        if counts.total >= self.len_max {
            if !counts.spaces.contains_key(space) {
                let own = self.count(&format!("{space}/")).await?;
                counts.spaces.insert(space.to_owned(), own);
            }
            // Another 25% is kept for smaller spaces. The more of that is used, the smaller a space must be.
            let own = counts.spaces.entry(space.to_owned()).or_default();
            if *own + 4 * counts.total >= self.len_max.saturating_mul(5) {
                return Ok(false);
            }
            *own += 1;
        }
        counts.total += 1;
        counts.added += 1;
        Ok(true)
    }

    fn is_fresh(&self, counts: &Counts) -> bool {
        let is_low = counts.total < self.len_max / 5 * 4 && counts.added < self.len_max / 100;
        let age_max = if is_low {
            LOW_COUNTS_AGE_MAX
        } else {
            COUNTS_AGE_MAX
        };
        counts.read_at.elapsed() < age_max
    }

    async fn count(&self, path: &str) -> Result<usize, StoreError> {
        let [jobs, events] =
            [OF_EXECUTIONS, OF_EVENTS].map(|kind| format!("{}{path}", kind.prefix));
        let (jobs, events) = try_join(self.store.count(&jobs), self.store.count(&events)).await?;
        Ok(jobs + events)
    }
}

/// Removes expired keys if enough of them can go, but never a damaged one. Returns how many had expired.
///
/// `kept_since_ms` returns when a key was created, or `None` if it has expired.
pub(crate) async fn sweep<F: Future<Output = Result<Option<u64>, StoreError>>>(
    store: &dyn Store,
    settings: &ExecutionsSettings,
    kind: KeyKind,
    now: u64,
    kept_since_ms: impl Fn(Entry) -> F,
) -> Result<usize, StoreError> {
    let window_ms = duration_ms(settings.key_window);
    let state_key = format!("swept/keys/{}", kind.name);
    let state = store.get(&state_key).await?;
    let State { due_at_ms } = state
        .and_then(|entry| entry.decode().ok())
        .unwrap_or_default();
    // A due time beyond the window means that the clock was set back.
    if now < due_at_ms && due_at_ms <= now.saturating_add(window_ms) {
        return Ok(0);
    }
    let mut expiries_ms = Vec::new();
    let mut removed = 0;
    let mut after = None::<String>;
    loop {
        let entries = store.list_page(kind.prefix, after.as_deref(), PAGE).await?;
        for batch in entries.chunks(BATCH_LEN) {
            let examined = join_all(batch.iter().cloned().map(&kept_since_ms)).await;
            let mut expired = Vec::new();
            for (entry, kept) in batch.iter().zip(examined) {
                match kept.map(|at_ms| at_ms.map(|at_ms| at_ms.saturating_add(window_ms))) {
                    Ok(Some(expiry_ms)) if expiry_ms > now => expiries_ms.push(expiry_ms),
                    // Its work has not finished, which can take weeks.
                    Ok(Some(_)) => expiries_ms.push(now + window_ms / 10),
                    Ok(None) => expired.push((entry.key.clone(), entry.revision)),
                    Err(StoreError::Damaged { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            // If a key was reused in the meantime, its batch is left for a later sweep.
            if !expired.is_empty() && store.try_commit(deletion(&expired)).await? {
                removed += expired.len();
            }
        }
        match entries.last() {
            Some(last) if entries.len() == PAGE => after = Some(last.key.clone()),
            _ => break,
        }
    }
    expiries_ms.sort_unstable();
    if let Some(tenth_ms) = expiries_ms.get(expiries_ms.len() / 10) {
        let due_at_ms = now.saturating_add(window_ms).min(*tenth_ms);
        let state = serde_json::to_vec(&State { due_at_ms }).expect("a number can be serialized");
        store.put(&state_key, state.into(), None).await?;
    }
    Ok(removed)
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
