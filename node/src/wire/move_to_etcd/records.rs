//! Copies records to an empty store.
//!
//! Every commit also rewrites a claim that holds the node's ID. A retry recognizes the leftovers of an interrupted copy
//! because none of them is newer than the claim.

use bytes::Bytes;
use store::{Entry, Precondition, Revision, Store, Transaction, Write};

use super::Error;

/// The key of the claim.
const CLAIM: &str = "move-to-etcd";
/// The prefix of the queue in etcd, whose commits do not write the claim.
const QUEUE_PREFIX: &str = "queue/";

/// The maximum number of writes per commit. With the claim, it must fit in [`store::OPERATIONS_MAX`].
const COMMIT_LEN_MAX: usize = 100;
/// The maximum size of a commit, well below etcd's default of 1.5 MiB. A larger record is committed alone.
const COMMIT_BYTES_MAX: usize = 512 << 10;

/// A store that this node has claimed.
pub(super) struct Target<'a> {
    store: &'a dyn Store,
    node: Bytes,
    /// The revision of the claim; `None` before the first commit.
    claimed_at: Option<Revision>,
}

impl<'a> Target<'a> {
    /// Claims the store and deletes the leftovers of an interrupted copy, because the source may have changed since.
    ///
    /// # Errors
    /// Fails with [`Error::Occupied`] before writing anything if the store contains other records.
    pub(super) async fn claim(store: &'a dyn Store, node: &str) -> Result<Self, Error> {
        let node = Bytes::copy_from_slice(node.as_bytes());
        let found = store.list("").await?.entries;
        let claim = found
            .iter()
            .find(|entry| entry.key == CLAIM && entry.value == node);
        let claimed_at = claim.map(|claim| claim.revision);
        let is_own = |entry: &Entry| {
            claimed_at.is_some_and(|at| entry.revision <= at || entry.key.starts_with(QUEUE_PREFIX))
        };
        if let Some(other) = found.iter().find(|entry| !is_own(entry)) {
            let key = other.key.clone();
            return Err(Error::Occupied { key });
        }
        let left = found.into_iter().filter(|entry| entry.key != CLAIM);
        let deletions: Vec<_> = left.map(|entry| Write::Delete(entry.key)).collect();
        let mut target = Self {
            store,
            node,
            claimed_at,
        };
        target.commit(Vec::new()).await?;
        target.commit_all(deletions).await?;
        Ok(target)
    }

    /// Writes the groups in order, starting a new commit for each.
    pub(super) async fn write(&mut self, groups: &[Vec<Entry>]) -> Result<(), Error> {
        for group in groups {
            let puts: Vec<_> = group.iter().map(put).collect();
            self.commit_all(puts).await?;
        }
        Ok(())
    }

    async fn commit_all(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        for batch in batches(writes) {
            self.commit(batch).await?;
        }
        Ok(())
    }

    async fn commit(&mut self, mut writes: Vec<Write>) -> Result<(), Error> {
        writes.push(Write::Put(CLAIM.to_owned(), self.node.clone()));
        let is_unchanged = self
            .claimed_at
            .map_or(Precondition::Absent, Precondition::At);
        let transaction = Transaction {
            preconditions: vec![(CLAIM.to_owned(), is_unchanged)],
            writes,
        };
        self.claimed_at = Some(self.store.commit(transaction).await?);
        Ok(())
    }
}

/// Whether this node holds the claim.
pub(super) async fn is_claimed(store: &dyn Store, node: &str) -> Result<bool, Error> {
    let claim = store.get(CLAIM).await?;
    Ok(claim.is_some_and(|claim| claim.value == node))
}

/// Removes the claim. From then on, the store's records are never replaced.
pub(super) async fn release(store: &dyn Store) -> Result<(), Error> {
    store.delete(CLAIM, None).await?;
    Ok(())
}

fn put(entry: &Entry) -> Write {
    Write::Put(entry.key.clone(), entry.value.clone())
}

/// Splits writes into commits.
fn batches(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let mut batches: Vec<Vec<Write>> = Vec::new();
    let mut batch_bytes = 0;
    for write in writes {
        let bytes = match &write {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        };
        batch_bytes += bytes;
        match batches.last_mut() {
            Some(last) if last.len() < COMMIT_LEN_MAX && batch_bytes <= COMMIT_BYTES_MAX => {
                last.push(write);
            }
            _ => {
                batches.push(vec![write]);
                batch_bytes = bytes;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use store::MemoryStore;

    use super::*;

    fn entry(key: &str, bytes: usize) -> Entry {
        Entry {
            key: key.to_owned(),
            value: vec![b'x'; bytes].into(),
            revision: Revision(1),
        }
    }

    /// Copies each record as a group of its own, and leaves the claim.
    async fn copy(store: &MemoryStore, node: &str, keys: &[&str]) -> Result<(), Error> {
        let groups: Vec<_> = keys.iter().map(|key| vec![entry(key, 1)]).collect();
        Target::claim(store, node).await?.write(&groups).await
    }

    async fn check_refused(store: &MemoryStore, node: &str) {
        let before = store.list("").await.unwrap();
        let result = copy(store, node, &["new"]).await;
        assert_matches!(result, Err(Error::Occupied { .. }));
        assert_eq!(store.list("").await.unwrap(), before);
    }

    #[tokio::test]
    async fn repeated_copy_replaces_what_an_interrupted_one_left() {
        let store = MemoryStore::new();
        copy(&store, "n1", &["a", "deleted"]).await.unwrap();
        store.put("queue/held", "x".into(), None).await.unwrap();
        copy(&store, "n1", &["b", "a"]).await.unwrap();
        assert!(is_claimed(&store, "n1").await.unwrap());
        assert!(!is_claimed(&store, "n2").await.unwrap());
        release(&store).await.unwrap();
        let mut entries = store.list("").await.unwrap().entries;
        entries.sort_by_key(|entry| entry.revision);
        let keys: Vec<_> = entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(keys, ["b", "a"]);
    }

    #[tokio::test]
    async fn store_with_other_records_is_refused_and_unchanged() {
        let claimed = MemoryStore::new();
        copy(&claimed, "n1", &["a"]).await.unwrap();
        check_refused(&claimed, "n2").await;
        claimed.put("later", "x".into(), None).await.unwrap();
        check_refused(&claimed, "n1").await;

        let finished = MemoryStore::new();
        copy(&finished, "n1", &["a"]).await.unwrap();
        release(&finished).await.unwrap();
        check_refused(&finished, "n1").await;
    }

    #[test]
    fn commits_stay_within_the_limits_of_etcd() {
        for (sizes, expected) in [
            (vec![], vec![]),
            (vec![1; 201], vec![100, 100, 1]),
            (vec![200 << 10; 3], vec![2, 1]),
            (vec![1, 1 << 20, 1, 1], vec![1, 1, 2]),
        ] {
            let writes = sizes.iter().map(|bytes| put(&entry("key", *bytes)));
            let lens: Vec<_> = batches(writes.collect()).iter().map(Vec::len).collect();
            assert_eq!(lens, expected, "{sizes:?}");
        }
    }
}
