//! The memory store: records that live as long as this process. Nothing is written to disk, and only the nodes within this process
//! that share one `Arc<MemoryStore>` see the same records.

use std::time::Duration;

use boxed_async::boxed_async;

use super::records::{LocalRecords, Records};
use crate::{Entry, Error, Listing, Revision, Store, Transaction, Watch};

/// An in-memory store whose records are lost when the process exits.
#[derive(Debug)]
pub struct MemoryStore {
    records: LocalRecords,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self {
            records: LocalRecords::new(Records::default()),
        }
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

#[boxed_async]
impl Store for MemoryStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.records.get(key))
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        Ok(self.records.list(prefix))
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        Ok(self.records.list_page(prefix, after, max))
    }

    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        Ok(self.records.count(prefix))
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        self.records.writer().commit(transaction)
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance;

    #[tokio::test]
    async fn passes_store_conformance_suite() {
        conformance::all(|| async { MemoryStore::new() }).await;
    }
}
