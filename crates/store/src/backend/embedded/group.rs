//! Group commit: concurrent callers share one sync of the disk.

use std::collections::{HashSet, VecDeque};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::file::File;
use crate::backend::records::Writer;
use crate::{Error, Precondition, Revision, Transaction, Write};

/// Maximum transactions per batch, which bounds the latency of the first one.
const BATCH_LEN_MAX: usize = 64;

/// A transaction whose caller waits.
#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    transaction: Transaction,
    answer: oneshot::Sender<Result<Revision, Error>>,
}

/// The sequence number of a transaction in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// FIFO queue of transactions waiting to be written.
#[derive(Debug, Default)]
pub(super) struct CommitQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    next: u64,
    waiters: VecDeque<Waiter>,
}

impl CommitQueue {
    /// Adds a transaction. The caller must then call [`CommitQueue::write`] with its ticket.
    pub(super) fn add(
        &self,
        transaction: Transaction,
    ) -> (Ticket, oneshot::Receiver<Result<Revision, Error>>) {
        let (answer, answered) = oneshot::channel();
        let mut state = self.0.lock();
        let ticket = Ticket(state.next);
        state.next += 1;
        state.waiters.push_back(Waiter {
            ticket,
            transaction,
            answer,
        });
        (ticket, answered)
    }

    /// Writes the waiting transactions up to this one, unless another caller has written it. Blocks on the disk.
    pub(super) fn write(&self, ticket: Ticket, file: &mut File, writer: &Writer) {
        while self.is_pending(ticket) {
            self.write_batch(file, writer);
        }
    }

    fn is_pending(&self, ticket: Ticket) -> bool {
        let state = self.0.lock();
        state
            .waiters
            .front()
            .is_some_and(|first| first.ticket <= ticket)
    }

    /// Writes the first waiting transaction, and those after it that are independent of each other.
    fn write_batch(&self, file: &mut File, writer: &Writer) {
        let batch = self.take_batch();
        // Apply what a failed write left in the file, before preconditions are checked against the records.
        if let Err(refusal) = file.reopen(writer) {
            for waiter in batch {
                drop(waiter.answer.send(Err(refusal.clone().into())));
            }
            return;
        }
        let mut commits = Vec::new();
        let mut callers = Vec::new();
        for Waiter {
            transaction,
            answer,
            ..
        } in batch
        {
            match writer.prepare(transaction, commits.len() as u64) {
                Ok(commit) if !commit.changes.is_empty() => {
                    callers.push((commit.revision, answer));
                    commits.push(commit);
                }
                // The caller may have stopped waiting.
                Ok(commit) => drop(answer.send(Ok(commit.revision))),
                Err(error) => drop(answer.send(Err(error))),
            }
        }
        let written = file.write(commits, writer);
        for (revision, answer) in callers {
            let outcome = written.clone().map(|()| revision);
            drop(answer.send(outcome.map_err(Error::from)));
        }
    }

    fn take_batch(&self) -> Vec<Waiter> {
        let waiting = &mut self.0.lock().waiters;
        let mut keys = HashSet::new();
        let mut batch = Vec::new();
        while batch.len() < BATCH_LEN_MAX {
            let Some(next) = waiting.front() else { break };
            let own_keys: Vec<String> = next.transaction.keys().map(str::to_owned).collect();
            // This transaction may depend on the writes of an earlier one in the batch.
            if own_keys.iter().any(|key| keys.contains(key)) || next.transaction.covers_any(&keys) {
                break;
            }
            keys.extend(own_keys);
            batch.extend(waiting.pop_front());
        }
        batch
    }
}

impl Transaction {
    /// All keys that the transaction checks or writes.
    fn keys(&self) -> impl Iterator<Item = &str> {
        let checked = self.preconditions.iter().map(|(key, _)| key.as_str());
        let written = self.writes.iter().map(|write| match write {
            Write::Put(key, _) | Write::Delete(key) => key.as_str(),
        });
        checked.chain(written)
    }

    /// Whether a precondition of this transaction on a prefix covers any of these keys.
    fn covers_any(&self, keys: &HashSet<String>) -> bool {
        self.preconditions.iter().any(|(prefix, precondition)| {
            matches!(
                precondition,
                Precondition::FewerThan(_) | Precondition::NoneAfter(_)
            ) && keys.iter().any(|key| key.starts_with(prefix.as_str()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the batches, for transactions that each check one key and write another.
    fn batch_lens(transactions: &[(&str, &str)]) -> Vec<usize> {
        let waiting = CommitQueue::default();
        for (checked, written) in transactions {
            drop(waiting.add(Transaction {
                preconditions: vec![((*checked).to_owned(), Precondition::Absent)],
                writes: vec![Write::Delete((*written).to_owned())],
            }));
        }
        let mut sizes = Vec::new();
        loop {
            match waiting.take_batch().len() {
                0 => return sizes,
                len => sizes.push(len),
            }
        }
    }

    #[test]
    fn count_waits_for_earlier_writes_under_its_prefix() {
        for (prefix, batch_len) in [("a/", 1), ("b/", 2)] {
            let waiting = CommitQueue::default();
            drop(waiting.add(Transaction {
                preconditions: Vec::new(),
                writes: vec![Write::Put("a/1".into(), "v".into())],
            }));
            drop(waiting.add(Transaction {
                preconditions: vec![(prefix.to_owned(), Precondition::FewerThan(1))],
                writes: vec![Write::Put(format!("{prefix}2"), "v".into())],
            }));
            assert_eq!(waiting.take_batch().len(), batch_len, "{prefix}");
        }
    }

    #[test]
    fn dependent_commits_wait_for_earlier_ones() {
        assert!(batch_lens(&[]).is_empty());
        assert_eq!(batch_lens(&[("a", "a"), ("b", "b"), ("c", "d")]), [3]);
        assert_eq!(batch_lens(&[("a", "b"), ("b", "c"), ("d", "d")]), [1, 2]);
        assert_eq!(batch_lens(&[("a", "b"), ("c", "b"), ("b", "e")]), [1, 1, 1]);
        let keys: Vec<_> = (0..BATCH_LEN_MAX * 2 + 1)
            .map(|key| key.to_string())
            .collect();
        let many: Vec<_> = keys
            .iter()
            .map(|key| (key.as_str(), key.as_str()))
            .collect();
        assert_eq!(batch_lens(&many), [BATCH_LEN_MAX, BATCH_LEN_MAX, 1]);
    }
}
