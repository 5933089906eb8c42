//! Marks the nodes that an admin has drained. Marks are specific to a cluster, so exports omit them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use store::etcd::MemberHealth;
use store::{Precondition, Revision, Store, Transaction, Write, unless_conflict};

use crate::{Catalog, Error};

/// The prefix of the marks and their guard.
pub const PREFIX: &str = "drains/";
const MARKS: &str = "drains/nodes/";
/// Written with each mark, so that two concurrent drains cannot each assume that the other node stays up.
const GUARD: &str = "drains/guard";

/// The key of the mark of the node with this name.
pub fn mark_key(node_name: &str) -> String {
    format!("{MARKS}{node_name}")
}

/// Reads and changes the marks.
#[derive(Debug, Clone, Copy)]
pub struct Drains<'a>(&'a dyn Store);

/// The marks at one revision.
#[derive(Debug)]
pub struct Marks {
    /// The names of the marked nodes.
    pub names: BTreeSet<String>,
    guard: Precondition,
}

impl Catalog {
    /// The marks of drained nodes.
    pub fn drains(&self) -> Drains<'_> {
        Drains(&*self.store)
    }
}

impl Drains<'_> {
    /// Reads all marks.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn marks(&self) -> Result<Marks, Error> {
        let mut names = BTreeSet::new();
        let mut guard = Precondition::Absent;
        for entry in self.0.list(PREFIX).await?.entries {
            if let Some(name) = entry.key.strip_prefix(MARKS) {
                names.insert(name.to_owned());
            } else if entry.key == GUARD {
                guard = Precondition::At(entry.revision);
            }
        }
        Ok(Marks { names, guard })
    }

    /// Marks a node, even if it is already marked, and returns the mark's revision. Returns `None` if any node was
    /// marked since `known` was read.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn mark(&self, node_name: &str, known: &Marks) -> Result<Option<Revision>, Error> {
        let transaction = Transaction {
            preconditions: vec![(GUARD.to_owned(), known.guard)],
            writes: vec![
                Write::Put(GUARD.to_owned(), Bytes::from_static(b"{}")),
                Write::Put(mark_key(node_name), Bytes::from_static(b"{}")),
            ],
        };
        Ok(unless_conflict(self.0.commit(transaction).await)?)
    }

    /// Deletes a node's mark, if any.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn unmark(&self, node_name: &str) -> Result<(), Error> {
        self.0.delete(&mark_key(node_name), None).await?;
        Ok(())
    }

    /// Lists the etcd members, whose quorum a drain must preserve. The list is empty for other stores.
    ///
    /// # Errors
    /// Fails if etcd does not respond in time.
    pub async fn etcd_members(&self, time: Duration) -> Result<Vec<MemberHealth>, Error> {
        match self.0.etcd() {
            Some(members) => Ok(members.health(time).await?),
            None => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use store::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn mark_is_refused_after_a_concurrent_one() {
        let store = MemoryStore::new();
        let drains = Drains(&store);
        let before = drains.marks().await.unwrap();
        let first = drains.mark("n1", &before).await.unwrap().unwrap();
        assert_eq!(drains.mark("n2", &before).await.unwrap(), None);
        let marks = drains.marks().await.unwrap();
        assert_eq!(marks.names, BTreeSet::from(["n1".to_owned()]));
        assert!(drains.mark("n1", &marks).await.unwrap().unwrap() > first);
        drains.unmark("n1").await.unwrap();
        assert!(drains.marks().await.unwrap().names.is_empty());
    }
}
