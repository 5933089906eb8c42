//! Lets concurrent transactions share one commit of the store.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::Effect;
use tokio::sync::{Notify, oneshot};
use tokio_util::task::TaskTracker;

use crate::{Error, Revision, Store, Transaction, Write};

/// Maximum concurrent commits, when more transactions are waiting than fit into one.
const COMMITS_MAX: usize = 4;
/// Maximum size of a commit, unless a single transaction is larger. etcd accepts 1.5 MiB by default.
const BYTES_MAX: usize = 512 << 10;

/// Batches the transactions that arrive during one commit into the next. Each returns the result that it would have had
/// on its own. Cheap to clone.
#[derive(Debug, Clone)]
pub struct GroupCommit {
    store: Arc<dyn Store>,
    state: Arc<Mutex<State>>,
    committed: Arc<Notify>,
    tasks: TaskTracker,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Pending>,
    /// Whether the commit task is running. The task exits when the queue is empty.
    is_running: bool,
}

#[derive(Debug)]
struct Pending {
    transaction: Transaction,
    reply: oneshot::Sender<Result<Revision, Error>>,
}

/// The size of a commit.
#[derive(Debug, Default)]
struct Size {
    writes: usize,
    preconditions: usize,
    bytes: usize,
}

impl GroupCommit {
    /// Commits to this store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            state: Arc::default(),
            committed: Arc::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Like [`Store::commit`].
    ///
    /// # Errors
    /// As [`Store::commit`].
    ///
    /// # Cancel safety
    /// The transaction of a dropped future may be committed.
    pub async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let (reply, result) = oneshot::channel();
        let was_running = {
            let mut state = self.state.lock();
            state.waiting.push_back(Pending { transaction, reply });
            std::mem::replace(&mut state.is_running, true)
        };
        if !was_running {
            // Use a separate task, because any caller may be cancelled. The store's timeouts bound its lifetime.
            self.tasks.spawn(self.clone().run());
        }
        result.await.unwrap_or_else(|_| {
            Err(unavailable(
                "the node is shutting down",
                Effect::Interrupted,
            ))
        })
    }

    /// Waits for the commit in progress, as a new transaction would. Call this before building a transaction that may
    /// become unnecessary in the meantime.
    pub async fn wait_for_turn(&self) {
        let committed = self.committed.notified();
        if self.state.lock().is_running {
            committed.await;
        }
    }

    async fn run(self) {
        while let Some(groups) = self.next_groups() {
            join_all(groups.into_iter().map(|group| self.commit_group(group))).await;
            self.committed.notify_waiters();
            // Let callers of `wait_for_turn` join the next group.
            tokio::task::yield_now().await;
        }
        self.committed.notify_waiters();
    }

    /// Takes the oldest transactions that have no key in common, in groups that fit one commit each.
    fn next_groups(&self) -> Option<Vec<Vec<Pending>>> {
        let operations_max = self.store.operations_max();
        let mut state = self.state.lock();
        state.waiting.retain(|pending| !pending.reply.is_closed());
        let mut keys = HashSet::new();
        let mut lens = Vec::<usize>::new();
        let mut size = Size::default();
        for pending in &state.waiting {
            if pending.keys().any(|key| keys.contains(key)) {
                break;
            }
            size.add(&pending.transaction);
            if let Some(len) = lens.last_mut().filter(|_| size.fits(operations_max)) {
                *len += 1;
            } else if lens.len() < COMMITS_MAX {
                size = Size::default();
                size.add(&pending.transaction);
                lens.push(1);
            } else {
                break;
            }
            keys.extend(pending.keys());
        }
        state.is_running = !lens.is_empty();
        let take = |len| state.waiting.drain(..len).collect();
        (!lens.is_empty()).then(|| lens.into_iter().map(take).collect())
    }

    async fn commit_group(&self, mut group: Vec<Pending>) {
        while group.len() > 1 {
            let all = group.iter().map(|pending| &pending.transaction);
            let merged = Transaction {
                preconditions: all
                    .clone()
                    .flat_map(|one| one.preconditions.iter().cloned())
                    .collect(),
                writes: all.flat_map(|one| one.writes.iter().cloned()).collect(),
            };
            match self.store.commit(merged).await {
                Ok(revision) => {
                    return group
                        .into_iter()
                        .for_each(|pending| pending.answer(Ok(revision)));
                }
                Err(Error::Unavailable { why, effect }) => return self.fail(group, &why, effect),
                Err(Error::Precondition { key }) => {
                    let Some(index) = group
                        .iter()
                        .position(|pending| pending.keys().any(|own| own == key))
                    else {
                        break;
                    };
                    group
                        .swap_remove(index)
                        .answer(Err(Error::Precondition { key }));
                }
                // Nothing was written. Retry individually, so that each transaction returns its own error.
                Err(Error::TooLarge { .. } | Error::Damaged { .. }) => break,
            }
        }
        for Pending { transaction, reply } in group {
            let result = self.store.commit(transaction).await;
            if let Err(Error::Unavailable { why, .. }) = &result {
                self.fail(Vec::new(), why, Effect::Refused);
            }
            let _ = reply.send(result);
        }
    }

    /// Fails a group and all queued transactions, so that none waits for more than one store timeout.
    fn fail(&self, group: Vec<Pending>, why: &str, effect: Effect) {
        for pending in group {
            pending.answer(Err(unavailable(why, effect)));
        }
        for pending in std::mem::take(&mut self.state.lock().waiting) {
            pending.answer(Err(unavailable(why, Effect::Refused)));
        }
    }
}

impl Pending {
    fn keys(&self) -> impl Iterator<Item = &str> {
        let Transaction {
            preconditions,
            writes,
        } = &self.transaction;
        let required = preconditions.iter().map(|(key, _)| key.as_str());
        required.chain(writes.iter().map(Write::key))
    }

    fn answer(self, result: Result<Revision, Error>) {
        // The caller may have stopped waiting.
        let _ = self.reply.send(result);
    }
}

impl Size {
    fn add(&mut self, transaction: &Transaction) {
        let bytes = transaction.writes.iter().map(|write| match write {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        });
        self.bytes += bytes.sum::<usize>();
        self.writes += transaction.writes.len();
        self.preconditions += transaction.preconditions.len();
    }

    fn fits(&self, operations_max: usize) -> bool {
        self.writes.max(self.preconditions) <= operations_max && self.bytes <= BYTES_MAX
    }
}

fn unavailable(why: &str, effect: Effect) -> Error {
    let why = why.to_owned();
    Error::Unavailable { why, effect }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::{MemoryStore, Precondition};

    fn create(key: String) -> Transaction {
        Transaction {
            preconditions: vec![(key.clone(), Precondition::Absent)],
            writes: vec![Write::Put(key, Bytes::from_static(b"1"))],
        }
    }

    #[tokio::test]
    async fn concurrent_transactions_share_commits() {
        let store = Arc::new(MemoryStore::new());
        let group = GroupCommit::new(store.clone());
        let results =
            join_all((0..200).map(|number| group.commit(create(format!("k/{number}"))))).await;
        let revisions: BTreeSet<_> = results.into_iter().map(Result::unwrap).collect();
        assert_eq!(revisions.len(), 2);
        assert_eq!(store.list("k/").await.unwrap().entries.len(), 200);
    }

    #[test]
    fn concurrent_commits_have_no_key_in_common() {
        let group = GroupCommit::new(Arc::new(MemoryStore::new()));
        let numbers = (0..130).chain([0]).chain(200..800);
        let _results: Vec<_> = numbers
            .map(|number| {
                let (reply, result) = oneshot::channel();
                let transaction = create(format!("k/{number}"));
                let pending = Pending { transaction, reply };
                group.state.lock().waiting.push_back(pending);
                result
            })
            .collect();
        let rounds = std::iter::from_fn(|| group.next_groups());
        let lens = rounds.map(|groups| Vec::from_iter(groups.iter().map(Vec::len)));
        assert_eq!(
            Vec::from_iter(lens),
            [vec![120, 10], vec![120; 4], vec![120, 1]]
        );
    }

    #[tokio::test]
    async fn turn_comes_after_the_commit_that_is_under_way() {
        let store = Arc::new(MemoryStore::new());
        let group = GroupCommit::new(store.clone());
        assert!(group.wait_for_turn().now_or_never().is_some());
        let mut commit = std::pin::pin!(group.commit(create("a".into())));
        assert!((&mut commit).now_or_never().is_none());
        group.wait_for_turn().await;
        assert!(store.get("a").await.unwrap().is_some());
    }

    #[tokio::test]
    async fn failed_precondition_fails_only_its_transaction() {
        let group = GroupCommit::new(Arc::new(MemoryStore::new()));
        group.commit(create("old".into())).await.unwrap();
        let results =
            join_all(["a", "old", "b", "a", "c"].map(|key| group.commit(create(key.into())))).await;
        let written: Vec<_> = results.iter().map(Result::is_ok).collect();
        assert_eq!(written, [true, false, true, false, true]);
    }
}
