//! Lets concurrent reads share one request to the store.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{Entry, Error, OPERATIONS_MAX, Store};

/// The longest page that shares a request.
const PAGE_LEN_MAX: usize = 8;

/// Batches the reads that arrive during one request into the next, so each read sees everything committed before it
/// began. Use this only for small records, because one response must hold a thousand of them.
#[derive(Debug)]
pub struct GroupRead {
    store: Arc<dyn Store>,
    waiting: Mutex<VecDeque<Pending>>,
    /// Held by the caller that makes a request.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Pending {
    page: (String, usize),
    reply: oneshot::Sender<Result<Vec<Entry>, Error>>,
}

impl GroupRead {
    /// Reads from this store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            waiting: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Like [`Store::get`].
    ///
    /// # Errors
    /// As [`Store::get`].
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        let first = self.first_page(key, 1).await?.pop();
        Ok(first.filter(|entry| entry.key == key))
    }

    /// Reads the first `max` records under a prefix.
    ///
    /// # Errors
    /// As [`Store::list_page`].
    pub async fn first_page(&self, prefix: &str, max: usize) -> Result<Vec<Entry>, Error> {
        if max <= PAGE_LEN_MAX {
            let (reply, mut answer) = oneshot::channel();
            let page = (prefix.to_owned(), max);
            self.waiting.lock().push_back(Pending { page, reply });
            let answer = loop {
                tokio::select! {
                    biased;
                    answer = &mut answer => break answer,
                    _turn = self.turn.lock() => self.read_waiting().await,
                }
            };
            // Otherwise the shared request was dropped, or failed possibly because of another caller, so read
            // individually.
            if let Ok(listed) = answer {
                return listed;
            }
        }
        self.store.list_page(prefix, None, max).await
    }

    async fn read_waiting(&self) {
        let (pages, replies): (Vec<_>, Vec<_>) = {
            let mut waiting = self.waiting.lock();
            let len = waiting.len().min(OPERATIONS_MAX);
            waiting
                .drain(..len)
                .map(|read| (read.page, read.reply))
                .unzip()
        };
        // Sending fails if the caller has stopped waiting.
        match self.store.list_first_pages(&pages).await {
            Ok(listed) => {
                for (reply, entries) in replies.into_iter().zip(listed) {
                    let _ = reply.send(Ok(entries));
                }
            }
            // Fail the queued reads too, so that none waits for more than one store timeout.
            Err(Error::Unavailable { why, effect }) => {
                let later = std::mem::take(&mut *self.waiting.lock()).into_iter();
                for reply in replies.into_iter().chain(later.map(|read| read.reply)) {
                    let why = why.clone();
                    let _ = reply.send(Err(Error::Unavailable { why, effect }));
                }
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;
    use crate::{FaultyStore, MemoryStore};

    async fn reads_of(keys: impl IntoIterator<Item = String>) -> GroupRead {
        let store = Arc::new(MemoryStore::new());
        for key in keys {
            store.put(&key, Bytes::new(), None).await.unwrap();
        }
        GroupRead::new(store)
    }

    #[tokio::test]
    async fn each_waiting_caller_gets_its_own_record() {
        let keys: Vec<_> = (0..300).map(|number| format!("k/{number}")).collect();
        let reads = reads_of(keys.clone()).await;
        let turn = reads.turn.lock().await;
        let mut all = std::pin::pin!(join_all(keys.iter().map(|key| reads.get(key))));
        assert!((&mut all).now_or_never().is_none());
        drop(turn);
        let found = all.await.into_iter().map(|read| read.unwrap().unwrap().key);
        assert_eq!(found.collect::<Vec<_>>(), keys);
        assert_eq!(reads.get("k/").await.unwrap(), None);
        assert_eq!(reads.first_page("k/", 2).await.unwrap().len(), 2);
        assert_eq!(reads.first_page("k/", 200).await.unwrap().len(), 200);
    }

    #[tokio::test]
    async fn outage_fails_all_waiting_callers_at_once() {
        let store = Arc::new(FaultyStore::default());
        let reads = GroupRead::new(store.clone());
        let _turn = reads.turn.lock().await;
        let mut all: Vec<_> = (0..300).map(|_| Box::pin(reads.get("a"))).collect();
        for read in &mut all {
            assert!(tokio::task::unconstrained(read).now_or_never().is_none());
        }
        store.is_down.store(true, Ordering::SeqCst);
        reads.read_waiting().await;
        store.is_down.store(false, Ordering::SeqCst);
        assert!(join_all(all).await.iter().all(Result::is_err));
    }

    #[tokio::test]
    async fn caller_reads_alone_if_the_shared_request_is_dropped() {
        let reads = reads_of(["a".to_owned()]).await;
        let _turn = reads.turn.lock().await;
        let mut read = std::pin::pin!(reads.get("a"));
        assert!((&mut read).now_or_never().is_none());
        reads.waiting.lock().clear();
        assert!(read.await.unwrap().is_some());
    }
}
