//! A store for tests that can be slow, contended or unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::Effect;

use crate::{Entry, Error, Listing, MemoryStore, Revision, Store, Transaction, Watch};

/// One node's connection to a [`MemoryStore`], with fault injection. All faults are off by default.
#[derive(Debug, Default)]
pub struct FaultyStore {
    /// The underlying store, unaffected by faults.
    pub records: Arc<MemoryStore>,
    /// Whether all reads and commits fail.
    pub is_down: AtomicBool,
    /// Whether a conflicting write precedes every commit.
    pub is_contended: AtomicBool,
    /// Whether commits succeed but their responses are lost.
    pub loses_answers: AtomicBool,
    /// Delay before a commit is stored.
    pub commit_delay: Mutex<Duration>,
    /// Delay before the response to a commit or listing.
    pub answer_delay: Duration,
    /// The calls of [`Store::list`] so far.
    pub listings: AtomicUsize,
    /// The calls of [`Store::get`] so far.
    pub reads: AtomicUsize,
}

impl FaultyStore {
    fn reach(&self) -> Result<&MemoryStore, Error> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(Error::Unavailable {
                why: "etcd is unreachable".to_owned(),
                effect: Effect::Refused,
            });
        }
        Ok(&self.records)
    }
}

#[boxed_async]
impl Store for FaultyStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.reach()?.get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        self.listings.fetch_add(1, Ordering::SeqCst);
        let listing = self.reach()?.list(prefix).await;
        wait(self.answer_delay).await;
        listing
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let page = self.reach()?.list_page(prefix, after, max).await;
        wait(self.answer_delay).await;
        page
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let records = self.reach()?;
        let delay = *self.commit_delay.lock();
        wait(delay).await;
        if self.is_contended.load(Ordering::SeqCst) {
            for write in &transaction.writes {
                if let Some(entry) = records.get(write.key()).await? {
                    records.put(&entry.key, entry.value, None).await?;
                }
            }
        }
        let revision = records.commit(transaction).await?;
        wait(self.answer_delay).await;
        if self.loses_answers.load(Ordering::SeqCst) {
            return Err(Error::Unavailable {
                why: "etcd did not answer".to_owned(),
                effect: Effect::Interrupted,
            });
        }
        Ok(revision)
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

/// Sleeping for zero would wait for the timer's next tick.
async fn wait(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}
