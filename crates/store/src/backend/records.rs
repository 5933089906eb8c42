//! The in-memory records of the embedded and memory stores, with transactions and watches.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::{
    Change, Entry, Error, Listing, Precondition, Revision, Transaction, WATCH_BUFFER, Watch,
    WatchEvent, Write,
};

/// Maximum number of commits kept for lagging watches. A watch that is further behind is reset.
const RECENT_COMMITS_MAX: usize = 1024;
/// Maximum total size of the keys and values in the retained commits.
const RECENT_BYTES_MAX: usize = 16 << 20;
/// Maximum commits replayed to a watch at once, so that the lock is held only briefly.
const REPLAY_MAX: usize = 64;
/// Counts are cached only for prefixes with at least this many records.
const KEPT_COUNT_MIN: usize = 64;

/// The changes of one transaction.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) revision: Revision,
    /// Sorted by key.
    pub(super) changes: Vec<Change>,
}

impl Commit {
    fn bytes(&self) -> usize {
        let size = |change: &Change| match change {
            Change::Put(entry) => entry.key.len() + entry.value.len(),
            Change::Deleted(key) => key.len(),
        };
        self.changes.iter().map(size).sum()
    }
}

/// All records, their revision, and the most recent commits.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// The value and the revision of each key.
    entries: BTreeMap<Box<str>, (Bytes, Revision)>,
    /// Cached entry counts by prefix. Each prefix ends with a slash.
    counts: HashMap<String, usize>,
    revision: Revision,
    recent: VecDeque<Commit>,
    recent_bytes: usize,
    /// Every commit after this revision is among the recent ones.
    forgotten: Revision,
}

impl Records {
    /// Records that were read from disk.
    pub(super) fn new(entries: impl IntoIterator<Item = Entry>, revision: Revision) -> Self {
        Self {
            entries: entries
                .into_iter()
                .map(|entry| (entry.key.into(), (entry.value, entry.revision)))
                .collect(),
            revision,
            forgotten: revision,
            ..Self::default()
        }
    }

    /// The revision of the last commit.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    fn get(&self, key: &str) -> Option<Entry> {
        self.entries.get(key).map(|stored| entry(key, stored))
    }

    fn list(&self, prefix: &str) -> Listing {
        Listing {
            entries: self.list_page(prefix, None, usize::MAX),
            revision: self.revision,
        }
    }

    fn list_page(&self, prefix: &str, after: Option<&str>, max: usize) -> Vec<Entry> {
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let found = self.entries.range::<str, _>((start, Bound::Unbounded));
        found
            .take_while(|(key, _)| key.starts_with(prefix))
            .take(max)
            .map(|(key, stored)| entry(key, stored))
            .collect()
    }

    fn count(&self, prefix: &str) -> usize {
        if let Some(count) = self.counts.get(prefix) {
            return *count;
        }
        // A bounded range avoids comparing every key with the prefix.
        let end = format!("{prefix}{}", char::MAX);
        let range = (Bound::Included(prefix), Bound::Excluded(end.as_str()));
        self.entries.range::<str, _>(range).count()
    }

    /// Counts records and caches large counts, so that a quota check does not scan a whole space for each new record.
    fn count_and_keep(&mut self, prefix: &str) -> usize {
        let count = self.count(prefix);
        if count >= KEPT_COUNT_MIN && prefix.ends_with('/') {
            self.counts.insert(prefix.to_owned(), count);
        }
        count
    }

    /// Updates the cached counts after an entry was added or removed.
    fn adjust_counts(&mut self, key: &str, by: isize) {
        for (slash, _) in key.match_indices('/') {
            let (prefix, _) = key.split_at(slash + 1);
            if let Some(count) = self.counts.get_mut(prefix) {
                *count = count.saturating_add_signed(by);
                if *count < KEPT_COUNT_MIN {
                    self.counts.remove(prefix);
                }
            }
        }
    }

    /// Checks the preconditions of a transaction, and returns its changes: none when it only removes missing records. `ahead` is
    /// the number of transactions that are prepared but not applied yet; they must have no key in common with it.
    pub(super) fn prepare(&self, transaction: Transaction, ahead: u64) -> Result<Commit, Error> {
        for (key, precondition) in transaction.preconditions {
            let current = self.entries.get(key.as_str()).map(|stored| stored.1);
            let holds = match precondition {
                Precondition::Absent => current.is_none(),
                Precondition::Present => current.is_some(),
                Precondition::At(revision) => current == Some(revision),
                Precondition::FewerThan(max) => self.count(&key) < max,
                Precondition::NoneAfter(revision) => {
                    let records = self.list_page(&key, None, usize::MAX);
                    records.iter().all(|entry| entry.revision <= revision)
                }
            };
            if !holds {
                return Err(Error::Precondition { key });
            }
        }
        let revision = Revision(self.revision.0 + ahead + 1);
        let mut changes: Vec<_> = transaction
            .writes
            .into_iter()
            .filter_map(|write| match write {
                Write::Put(key, value) => Some(Change::Put(Entry {
                    key,
                    value,
                    revision,
                })),
                Write::Delete(key) => self
                    .entries
                    .contains_key(key.as_str())
                    .then_some(Change::Deleted(key)),
            })
            .collect();
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        debug_assert!(
            changes
                .windows(2)
                .all(|pair| pair[0].key() != pair[1].key()),
            "a key is written twice"
        );
        Ok(Commit {
            revision: if changes.is_empty() {
                self.revision
            } else {
                revision
            },
            changes,
        })
    }

    /// Applies the changes of a prepared commit.
    pub(super) fn apply(&mut self, commit: Commit) {
        if commit.changes.is_empty() {
            return;
        }
        for change in &commit.changes {
            match change {
                Change::Put(entry) => {
                    let stored = (entry.value.clone(), entry.revision);
                    let before = self.entries.insert(entry.key.as_str().into(), stored);
                    if before.is_none() {
                        self.adjust_counts(&entry.key, 1);
                    }
                }
                Change::Deleted(key) => {
                    if self.entries.remove(key.as_str()).is_some() {
                        self.adjust_counts(key, -1);
                    }
                }
            }
        }
        self.revision = commit.revision;
        self.recent_bytes += commit.bytes();
        self.recent.push_back(commit);
        while self.recent.len() > RECENT_COMMITS_MAX || self.recent_bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.recent.pop_front() else {
                break;
            };
            self.recent_bytes -= oldest.bytes();
            self.forgotten = oldest.revision;
        }
    }

    /// The next events for a watch of `prefix` that has seen all changes up to `after`, and the revision that it has seen then.
    fn events_since(&self, prefix: &str, after: Revision) -> (Vec<WatchEvent>, Revision) {
        if after < self.forgotten || after > self.revision {
            return (vec![WatchEvent::Reset(self.list(prefix))], self.revision);
        }
        let start = self
            .recent
            .partition_point(|commit| commit.revision <= after);
        let commits = self.recent.range(start..).take(REPLAY_MAX);
        let mut seen = after;
        let mut events = Vec::new();
        for commit in commits {
            seen = commit.revision;
            let changes = commit
                .changes
                .iter()
                .filter(|change| change.key().starts_with(prefix))
                .cloned();
            let changes: Vec<_> = changes.collect();
            if !changes.is_empty() {
                events.push(WatchEvent::Changes {
                    revision: commit.revision,
                    changes,
                });
            }
        }
        (events, seen)
    }
}

fn entry(key: &str, (value, revision): &(Bytes, Revision)) -> Entry {
    Entry {
        key: key.to_owned(),
        value: value.clone(),
        revision: *revision,
    }
}

/// The records, shared by the store and its watches.
#[derive(Debug)]
struct Shared {
    records: Mutex<Records>,
    changed: watch::Sender<Revision>,
}

/// A store's records within this process, and the watches on them.
#[derive(Debug)]
pub(super) struct LocalRecords {
    shared: Arc<Shared>,
    tasks: TaskTracker,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// A handle for committing to the records. Cheap to clone into a blocking task.
#[derive(Debug, Clone)]
pub(super) struct Writer(Arc<Shared>);

impl Writer {
    /// See [`Records::prepare`].
    pub(super) fn prepare(&self, transaction: Transaction, ahead: u64) -> Result<Commit, Error> {
        self.0.records.lock().prepare(transaction, ahead)
    }

    /// The revision of the last commit.
    pub(super) fn revision(&self) -> Revision {
        self.0.records.lock().revision()
    }

    /// All records.
    pub(super) fn all(&self) -> Listing {
        self.0.records.lock().list("")
    }

    pub(super) fn apply(&self, commit: Commit) -> Revision {
        let revision = commit.revision;
        self.0.records.lock().apply(commit);
        self.0.changed.send_replace(revision);
        revision
    }

    /// Prepares and applies under one lock.
    pub(super) fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let mut records = self.0.records.lock();
        let commit = records.prepare(transaction, 0)?;
        let revision = commit.revision;
        records.apply(commit);
        drop(records);
        self.0.changed.send_replace(revision);
        Ok(revision)
    }
}

impl LocalRecords {
    pub(super) fn new(records: Records) -> Self {
        let changed = watch::Sender::new(records.revision);
        let stop = CancellationToken::new();
        Self {
            shared: Arc::new(Shared {
                records: Mutex::new(records),
                changed,
            }),
            tasks: TaskTracker::new(),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        }
    }

    pub(super) fn writer(&self) -> Writer {
        Writer(Arc::clone(&self.shared))
    }

    pub(super) fn tasks(&self) -> &TaskTracker {
        &self.tasks
    }

    pub(super) fn get(&self, key: &str) -> Option<Entry> {
        self.shared.records.lock().get(key)
    }

    pub(super) fn list(&self, prefix: &str) -> Listing {
        self.shared.records.lock().list(prefix)
    }

    pub(super) fn list_page(&self, prefix: &str, after: Option<&str>, max: usize) -> Vec<Entry> {
        self.shared.records.lock().list_page(prefix, after, max)
    }

    pub(super) fn count(&self, prefix: &str) -> usize {
        self.shared.records.lock().count_and_keep(prefix)
    }

    /// Starts a watch; its task ends with the receiver or the store.
    pub(super) fn watch(&self, prefix: &str, after: Revision) -> Watch {
        let (sender, receiver) = mpsc::channel(WATCH_BUFFER);
        let follow = follow(Arc::clone(&self.shared), prefix.to_owned(), after, sender);
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = follow => {}
            }
        });
        receiver
    }
}

/// Sends every commit after `after` to a watch, at the pace of its receiver, until that is dropped.
async fn follow(
    shared: Arc<Shared>,
    prefix: String,
    mut after: Revision,
    sender: mpsc::Sender<WatchEvent>,
) {
    let mut changed = shared.changed.subscribe();
    loop {
        let newest = *changed.borrow_and_update();
        let (events, seen) = shared.records.lock().events_since(&prefix, after);
        after = seen;
        for event in events {
            if sender.send(event).await.is_err() {
                return;
            }
        }
        if after < newest {
            continue;
        }
        tokio::select! {
            () = sender.closed() => return,
            outcome = changed.changed() => if outcome.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;

    use super::*;

    fn put(key: &str) -> Transaction {
        Transaction {
            preconditions: Vec::new(),
            writes: vec![Write::Put(key.into(), Bytes::from_static(b"v"))],
        }
    }

    #[test]
    fn large_count_is_kept_and_follows_changes() {
        let records = LocalRecords::new(Records::default());
        let kept = || records.shared.records.lock().counts.get("a/b/").copied();
        let commit = |transaction| records.writer().commit(transaction).unwrap();
        for index in 0..KEPT_COUNT_MIN {
            assert_eq!((records.count("a/b/"), kept()), (index, None));
            commit(put(&format!("a/b/{index}")));
        }
        assert_eq!(records.count("a/b/"), KEPT_COUNT_MIN);
        for key in ["a/b/0", "a/b/c/d", "a/bc/d", "a/b"] {
            commit(put(key));
        }
        assert_eq!(kept(), Some(KEPT_COUNT_MIN + 1));
        assert_eq!(records.count("a/b/"), KEPT_COUNT_MIN + 1);
        let deleted = ["a/b/0", "a/b/1", "a/b/missing"].map(|key| Write::Delete(key.into()));
        commit(Transaction {
            preconditions: Vec::new(),
            writes: deleted.into(),
        });
        assert_eq!((records.count("a/b/"), kept()), (KEPT_COUNT_MIN - 1, None));
    }

    #[test]
    fn watch_too_far_behind_is_reset() {
        let mut records = Records::default();
        for index in 0..RECENT_COMMITS_MAX + 10 {
            let commit = records.prepare(put(&format!("k{}", index % 7)), 0).unwrap();
            records.apply(commit);
        }
        assert_eq!(records.recent.len(), RECENT_COMMITS_MAX);
        let (events, seen) = records.events_since("k", Revision(9));
        assert_matches!(&events[..], [WatchEvent::Reset(listing)] if listing.entries.len() == 7);
        assert_eq!(seen, records.revision);
        let (events, seen) = records.events_since("k", Revision(10));
        assert_matches!(
            events[0],
            WatchEvent::Changes {
                revision: Revision(11),
                ..
            }
        );
        assert_eq!(
            (events.len(), seen),
            (REPLAY_MAX, Revision(10 + REPLAY_MAX as u64))
        );
    }

    #[test]
    fn watch_from_another_history_is_reset() {
        let records = Records::new([], Revision(5));
        assert_matches!(
            &records.events_since("", Revision(6)).0[..],
            [WatchEvent::Reset(_)]
        );
        assert_matches!(
            &records.events_since("", Revision(4)).0[..],
            [WatchEvent::Reset(_)]
        );
        assert!(records.events_since("", Revision(5)).0.is_empty());
    }

    #[test]
    fn memory_of_recent_commits_is_bounded() {
        let mut records = Records::default();
        let value = Bytes::from(vec![0; RECENT_BYTES_MAX / 4]);
        for _ in 0..10 {
            let write = Write::Put("k".into(), value.clone());
            let commit = records
                .prepare(
                    Transaction {
                        preconditions: Vec::new(),
                        writes: vec![write],
                    },
                    0,
                )
                .unwrap();
            records.apply(commit);
        }
        assert!(records.recent_bytes <= RECENT_BYTES_MAX && records.recent.len() <= 4);
    }

    #[tokio::test]
    async fn watch_ends_with_receiver_or_store() {
        let records = LocalRecords::new(Records::default());
        let first = records.watch("", Revision(0));
        let mut second = records.watch("", Revision(0));
        drop(first);
        while records.tasks.len() > 1 {
            tokio::task::yield_now().await;
        }
        drop(records);
        assert_eq!(second.recv().await, None);
    }

    #[tokio::test]
    async fn slow_watch_gets_all_events_without_blocking_writers() {
        let records = LocalRecords::new(Records::default());
        let mut watch = records.watch("", Revision(0));
        for index in 0..WATCH_BUFFER as u64 * 3 {
            assert_eq!(
                records.writer().commit(put("k")).unwrap(),
                Revision(index + 1)
            );
        }
        for index in 0..WATCH_BUFFER as u64 * 3 {
            let event = watch.recv().await;
            assert_matches!(
                event,
                Some(WatchEvent::Changes { revision, .. }) if revision == Revision(index + 1)
            );
        }
    }

    #[test]
    fn removing_nothing_changes_nothing() {
        let records = Records::new([], Revision(5));
        let nothing = Transaction {
            preconditions: Vec::new(),
            writes: vec![Write::Delete("k".into())],
        };
        let commit = records.prepare(nothing, 0).unwrap();
        assert!(commit.changes.is_empty());
        assert_eq!(commit.revision, Revision(5));
    }
}
