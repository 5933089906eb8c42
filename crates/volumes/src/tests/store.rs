//! Applies a fault of [`FaultyStore`] to one chosen commit.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use store::{Entry, Error, FaultyStore, Listing, Revision, Store, Transaction, Watch};
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    /// The number of commits that succeed first.
    pub(super) after_commits: usize,
    /// Whether the commit is applied and its response lost. Otherwise it is rejected.
    pub(super) is_applied: bool,
    /// How long the store is down afterwards.
    pub(super) outage: Duration,
}

#[derive(Debug, Default)]
pub(super) struct ScriptedStore {
    inner: FaultyStore,
    down_until: Mutex<Option<Instant>>,
    pub(super) fault: Mutex<Option<Fault>>,
    pub(super) failed_commit: Mutex<Option<Transaction>>,
}

impl ScriptedStore {
    pub(super) fn is_down(&self) -> bool {
        self.down_until
            .lock()
            .is_some_and(|end| Instant::now() < end)
    }

    fn connection(&self) -> &FaultyStore {
        self.inner.is_down.store(self.is_down(), SeqCst);
        &self.inner
    }

    fn next_fault(&self) -> Option<Fault> {
        let mut fault = self.fault.lock();
        let remaining = &mut fault.as_mut()?.after_commits;
        if *remaining == 0 {
            return fault.take();
        }
        *remaining -= 1;
        None
    }
}

#[boxed_async]
impl Store for ScriptedStore {
    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let Some(fault) = self.next_fault() else {
            return self.connection().commit(transaction).await;
        };
        *self.failed_commit.lock() = Some(transaction.clone());
        *self.down_until.lock() = Some(Instant::now() + fault.outage);
        let faulty = FaultyStore {
            records: Arc::clone(&self.inner.records),
            is_down: (!fault.is_applied).into(),
            loses_answers: fault.is_applied.into(),
            ..FaultyStore::default()
        };
        faulty.commit(transaction).await
    }

    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.connection().get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        self.connection().list(prefix).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.connection().list_page(prefix, after, max).await
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.inner.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        self.inner.staleness()
    }
}
