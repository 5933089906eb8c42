//! Saves the reads of a loop that polls a prefix for work, while there is none.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::{Store, Watch};

/// How far ahead a range of timers is known to be empty. It is bounded, because etcd visits every key of a range.
const LOOKAHEAD_MS: u64 = 60_000;

/// The least time between two attempts to start a watch, which bounds their cost for a busy prefix.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A watch that has been silent for longer may be connected to a member of etcd that hangs.
const STALENESS_MAX: Duration = Duration::from_secs(3);

/// Remembers that a prefix has no records, until a watch reports a change under it. The watch then ends, so a busy prefix
/// sends its changes to nobody.
#[derive(Debug)]
pub struct EmptyRange {
    prefix: &'static str,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The key before which there was no record, and the changes since then.
    known: Option<(String, Watch)>,
    attempted_at: Option<Instant>,
}

impl EmptyRange {
    /// Creates a range of which nothing is known yet.
    pub fn new(prefix: &'static str) -> Self {
        Self {
            prefix,
            state: Mutex::default(),
        }
    }

    /// Whether the prefix has no records. If in doubt, returns `false`, and the caller reads the store.
    pub async fn is_empty(&self, store: &dyn Store) -> bool {
        let end = |_| format!("{}{}", self.prefix, char::MAX);
        self.is_empty_before(store, 0, end).await
    }

    /// Like [`Self::is_empty`], for the timers before `at_ms`. `key_at` returns the first possible key of a time.
    pub async fn is_empty_before(
        &self,
        store: &dyn Store,
        at_ms: u64,
        key_at: impl Fn(u64) -> String,
    ) -> bool {
        let mut state = self.state.lock().await;
        state
            .known
            .take_if(|(end, watch)| *end < key_at(at_ms) || !watch.is_empty() || watch.is_closed());
        let is_recent = |at: Instant| at.elapsed() < RETRY_INTERVAL;
        if state.known.is_none() && !state.attempted_at.is_some_and(is_recent) {
            state.attempted_at = Some(Instant::now());
            let end = key_at(at_ms + LOOKAHEAD_MS);
            state.known = self.watch_if_empty(store, end).await;
        }
        state.known.is_some() && store.staleness() < STALENESS_MAX
    }

    /// Forgets what is known. Call this after a write that must be noticed sooner than the watch may report it.
    pub async fn forget(&self) {
        self.state.lock().await.known = None;
    }

    /// Ignores errors, because the caller's own read reports them.
    async fn watch_if_empty(&self, store: &dyn Store, end: String) -> Option<(String, Watch)> {
        let revision = store.revision().await.ok()?;
        let first = store
            .list_range(self.prefix, (None, end.as_str()), 1)
            .await
            .ok()?;
        first
            .is_empty()
            .then(|| (end, store.watch(self.prefix, revision)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use tokio::time::sleep;

    use super::*;
    use crate::FaultyStore;

    fn key_at(at_ms: u64) -> String {
        format!("timers/{at_ms:08}")
    }

    #[tokio::test(start_paused = true)]
    async fn empty_prefix_is_not_read_again_until_it_changes() {
        let store = FaultyStore::default();
        let range = EmptyRange::new("timers/");
        assert!(range.is_empty(&store).await);
        store.put("other", "".into(), None).await.unwrap();
        sleep(RETRY_INTERVAL * 10).await;
        assert!(range.is_empty(&store).await);
        assert_eq!(store.listings.load(Ordering::SeqCst), 1);

        store.put("timers/~", "".into(), None).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(!range.is_empty(&store).await);
        store.delete("timers/~", None).await.unwrap();
        assert!(!range.is_empty(&store).await);
        sleep(RETRY_INTERVAL).await;
        assert!(range.is_empty(&store).await);
    }

    #[tokio::test(start_paused = true)]
    async fn later_timer_is_found_when_it_is_due_even_if_the_clock_jumps() {
        let store = FaultyStore::default();
        let due_ms = 10 * LOOKAHEAD_MS;
        store.put(&key_at(due_ms), "".into(), None).await.unwrap();
        let range = EmptyRange::new("timers/");
        assert!(range.is_empty_before(&store, 0, key_at).await);
        assert!(range.is_empty_before(&store, LOOKAHEAD_MS, key_at).await);
        assert!(!range.is_empty_before(&store, due_ms + 1, key_at).await);
        sleep(RETRY_INTERVAL).await;
        assert!(!range.is_empty_before(&store, due_ms + 1, key_at).await);
    }

    #[tokio::test(start_paused = true)]
    async fn unreadable_prefix_is_not_empty() {
        let store = FaultyStore::default();
        store.is_down.store(true, Ordering::SeqCst);
        assert!(!EmptyRange::new("timers/").is_empty(&store).await);
    }
}
