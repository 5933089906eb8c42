//! A store in memory that can be made unreachable.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use config::store::{Entry, Error, Listing, MemoryStore, Transaction, Watch};
use config::{Revision, Store};
use protocol::Effect;

/// A store in memory that can be made unreachable.
#[derive(Debug, Default)]
pub(crate) struct OutageStore {
    store: MemoryStore,
    pub(crate) is_down: AtomicBool,
    /// Whether commits take time, as on a disk, so that concurrent changes overlap.
    pub(crate) is_slow: AtomicBool,
    /// Whether a concurrent change of its records comes before every commit.
    pub(crate) is_contended: AtomicBool,
    /// Whether commits are stored, but their answers lost.
    pub(crate) loses_answers: AtomicBool,
}

impl OutageStore {
    fn check(&self) -> Result<(), Error> {
        match self.is_down.load(Ordering::SeqCst) {
            true => Err(Error::Unavailable {
                why: "etcd is unreachable".to_owned(),
                effect: Effect::Refused,
            }),
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Store for OutageStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.check()?;
        self.store.get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        self.check()?;
        self.store.list(prefix).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.check()?;
        self.store.list_page(prefix, after, max).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        self.check()?;
        if self.is_slow.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if self.is_contended.load(Ordering::SeqCst) {
            for write in &transaction.writes {
                if let Some(entry) = self.store.get(write.key()).await? {
                    self.store.put(&entry.key, entry.value, None).await?;
                }
            }
        }
        let revision = self.store.commit(transaction).await?;
        if self.loses_answers.load(Ordering::SeqCst) {
            return Err(Error::Unavailable {
                why: "etcd did not answer".to_owned(),
                effect: Effect::Interrupted,
            });
        }
        Ok(revision)
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.store.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        self.store.staleness()
    }
}
