//! Stages catalog changes in memory, so that they can be validated together and then committed atomically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use parking_lot::Mutex;
use store::{Entry, Error, Listing, Precondition, Revision, Store, Transaction, Watch, Write};
use tokio::sync::{Semaphore, mpsc};

use crate::Catalog;
pub use crate::diff::{changed_fields, record_change};
pub use crate::error::{conflict, lost_lease, refused};
pub use crate::functions::IN_TEMPLATE;
pub use crate::records::describe;
pub use crate::versions::{is_unchanged, keys_of};

/// The revision of every staged entry.
const STAGED: Revision = Revision(u64::MAX);

/// A store that overlays staged writes on a base store, which it never writes to. Only one task may use it at a time.
#[derive(Debug)]
pub struct Staging {
    base: Arc<dyn Store>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    writes: BTreeMap<String, StagedWrite>,
    /// The preconditions to check when committing to the base.
    preconditions: BTreeMap<String, Precondition>,
    /// The revisions that were last read from the base. Checks use them instead of a round trip, since the base checks again.
    read: BTreeMap<String, Option<Revision>>,
}

#[derive(Debug, Clone)]
struct StagedWrite {
    /// The revision in the base when the key was first written.
    before: Option<Revision>,
    /// `None` deletes the record.
    value: Option<Bytes>,
}

impl Catalog {
    /// Returns a catalog with the same rights that only stages its changes. Records must be complete, because it
    /// neither resolves images nor inherits fields from replaced records.
    pub fn stage(&self) -> (Self, Arc<Staging>) {
        let staging = Arc::new(Staging {
            base: Arc::clone(&self.store),
            state: Mutex::default(),
        });
        let catalog = Self {
            store: Arc::clone(&staging) as Arc<dyn Store>,
            is_staged: true,
            lease: None,
            exclusive_changes: Arc::new(Semaphore::new(1)),
            ..self.clone()
        };
        (catalog, staging)
    }
}

impl Staging {
    /// Combines all staged changes into one transaction for the base.
    pub fn transaction(&self) -> Transaction {
        let state = self.state.lock();
        let writes = state.writes.iter().map(|(key, write)| match &write.value {
            Some(value) => Write::Put(key.clone(), value.clone()),
            None => Write::Delete(key.clone()),
        });
        Transaction {
            preconditions: state.preconditions.clone().into_iter().collect(),
            writes: writes.collect(),
        }
    }

    fn staged(&self, key: &str) -> Option<StagedWrite> {
        self.state.lock().writes.get(key).cloned()
    }

    async fn read_base(&self, key: &str) -> Result<Option<Entry>, Error> {
        let entry = self.base.get(key).await?;
        let revision = entry.as_ref().map(|entry| entry.revision);
        self.state.lock().read.insert(key.to_owned(), revision);
        Ok(entry)
    }

    async fn base_revision(&self, key: &str) -> Result<Option<Revision>, Error> {
        let known = self.state.lock().read.get(key).copied();
        match known {
            Some(revision) => Ok(revision),
            None => Ok(self.read_base(key).await?.map(|entry| entry.revision)),
        }
    }

    fn staged_under(&self, prefix: &str) -> Vec<(String, StagedWrite)> {
        let mut writes = Vec::from_iter(self.state.lock().writes.clone());
        writes.retain(|(key, _)| key.starts_with(prefix));
        writes
    }

    /// How many records under a prefix the staged writes replace or delete, and how many they store.
    fn counts_under(&self, prefix: &str) -> (usize, usize) {
        let writes = self.staged_under(prefix);
        let before = writes.iter().filter(|(_, write)| write.before.is_some());
        let after = writes.iter().filter(|(_, write)| write.value.is_some());
        (before.count(), after.count())
    }

    /// Checks a precondition and translates it into one on the base. Returns `None` if it does not hold.
    async fn check(
        &self,
        key: &str,
        precondition: Precondition,
    ) -> Result<Option<Precondition>, Error> {
        if let Precondition::FewerThan(max) = precondition {
            let (before, after) = self.counts_under(key);
            let max = max.saturating_add(before).saturating_sub(after);
            let holds = self.base.count(key).await? < max;
            return Ok(holds.then_some(Precondition::FewerThan(max)));
        }
        let (revision, of_base) = match self.staged(key) {
            // A guard that was touched without being read must still detect concurrent changes.
            Some(write) => (
                write.value.map(|_| STAGED),
                write.before.map_or(Precondition::Absent, Precondition::At),
            ),
            None => (self.base_revision(key).await?, precondition),
        };
        let holds = match precondition {
            Precondition::Absent => revision.is_none(),
            Precondition::At(at) => revision == Some(at),
            Precondition::Present | Precondition::FewerThan(_) => revision.is_some(),
            // Staged records have no revisions to compare.
            Precondition::NoneAfter(_) => false,
        };
        Ok(holds.then_some(of_base))
    }
}

impl StagedWrite {
    fn into_entry(self, key: String) -> Option<Entry> {
        Some(Entry {
            key,
            value: self.value?,
            revision: STAGED,
        })
    }
}

#[boxed_async]
impl Store for Staging {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        match self.staged(key) {
            Some(write) => Ok(write.into_entry(key.to_owned())),
            None => self.read_base(key).await,
        }
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        let mut listing = self.base.list(prefix).await?;
        for (key, write) in self.staged_under(prefix) {
            listing.entries.retain(|entry| entry.key != key);
            listing.entries.extend(write.into_entry(key));
        }
        listing.entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(listing)
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let mut entries = self.list(prefix).await?.entries;
        entries.retain(|entry| after.is_none_or(|after| entry.key.as_str() > after));
        entries.truncate(max);
        Ok(entries)
    }

    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        let (before, after) = self.counts_under(prefix);
        Ok((self.base.count(prefix).await? + after).saturating_sub(before))
    }

    fn checks_counts(&self) -> bool {
        self.base.checks_counts()
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let mut preconditions = Vec::new();
        let mut writes = Vec::new();
        for (key, precondition) in transaction.preconditions {
            match self.check(&key, precondition).await? {
                Some(of_base) => preconditions.push((key, of_base)),
                None => {
                    // The caller may know a later revision, from a listing.
                    self.state.lock().read.remove(&key);
                    return Err(Error::Precondition { key });
                }
            }
        }
        for write in transaction.writes {
            let (key, value) = match write {
                Write::Put(key, value) => (key, Some(value)),
                Write::Delete(key) => (key, None),
            };
            let before = match self.staged(&key) {
                Some(staged) => staged.before,
                None => self.base_revision(&key).await?,
            };
            writes.push((key, StagedWrite { before, value }));
        }
        let mut state = self.state.lock();
        for (key, later) in preconditions {
            let known = state.preconditions.entry(key).or_insert(later);
            // Keep the earlier of two revisions, so that the base rejects changes that were staged from inconsistent
            // reads.
            *known = match (*known, later) {
                (Precondition::Present, Precondition::At(_)) => later,
                (Precondition::FewerThan(a), Precondition::FewerThan(b)) => {
                    Precondition::FewerThan(a.min(b))
                }
                (earlier, _) => earlier,
            };
        }
        state.writes.extend(writes);
        Ok(STAGED)
    }

    /// Returns a closed watch, because nothing follows staged records.
    fn watch(&self, _prefix: &str, _after: Revision) -> Watch {
        mpsc::channel(1).1
    }

    fn staleness(&self) -> Duration {
        self.base.staleness()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::Ordering;

    use protocol::{ErrorCode, Function, Subscription};
    use serde_json::json;
    use store::{FaultyStore, MemoryStore};

    use super::*;
    use crate::testing::TestCatalog;

    fn route(path: &str) -> Subscription {
        let body = json!({"event": "http", "method": "GET", "path": path, "functionId": "f"});
        Subscription::parse("default", body.to_string().as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn change_of_a_record_that_was_read_needs_no_further_round_trip() {
        let store = Arc::new(FaultyStore::default());
        let staging = Staging {
            base: Arc::clone(&store) as Arc<dyn Store>,
            state: Mutex::default(),
        };
        assert_eq!(staging.get("key").await.unwrap(), None);
        store.is_down.store(true, Ordering::SeqCst);
        let preconditions = vec![("key".to_owned(), Precondition::Absent)];
        let change = Transaction {
            preconditions: preconditions.clone(),
            writes: vec![Write::Put("key".to_owned(), Bytes::new())],
        };
        staging.commit(change).await.unwrap();
        assert_eq!(staging.transaction().preconditions, preconditions);
    }

    #[tokio::test]
    async fn staged_changes_conflict_with_each_other_and_with_concurrent_ones() {
        let store = Arc::new(MemoryStore::new());
        let node = TestCatalog::start(Arc::clone(&store) as Arc<dyn Store>);
        let catalog = &node.catalog;
        let body = br#"{"type":"http","provider":{"url":"http://a.example"}}"#;
        let function = Function::parse("default", Some("f"), body).unwrap();
        catalog.create(function).await.unwrap();
        let old = catalog.create(route("/:old")).await.unwrap().record;
        let before = store.list("").await.unwrap();

        let (staged, staging) = catalog.stage();
        let deleted = staged.delete::<Subscription>("default", old.subscription_id.as_str(), None);
        deleted.await.unwrap();
        staged.create(route("/:new")).await.unwrap();
        let refused = staged.create(route("/:other")).await.unwrap_err();
        assert_eq!(refused.code(), ErrorCode::Conflict);
        assert_eq!(store.list("").await.unwrap(), before);

        catalog.create(route("/:old/a")).await.unwrap();
        let refused = store.commit(staging.transaction()).await.unwrap_err();
        assert_matches!(refused, Error::Precondition { .. }, "{refused}");
    }
}
