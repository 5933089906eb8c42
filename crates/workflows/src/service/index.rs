//! Backfills the indexes of executions that finished before version 0.2.

use protocol::{ExecutionId, Space};
use store::{Error as StoreError, Precondition, Revision, Transaction, Write, retry_on_conflict};

use super::maintenance::for_each;
use super::storage::parse_head;
use super::{Workflows, keys};
use crate::{Error, Head};

/// The value of [`keys::INDEXED`] after the last step.
pub(super) const COMPLETE: &str = "complete";

/// The heads that one step reads.
const STEP_LEN: usize = 2000;

impl Workflows {
    /// Whether the indexes have all executions.
    pub(super) async fn is_indexed(&self) -> Result<bool, Error> {
        let progress = self.args.store.get(keys::INDEXED).await?;
        Ok(progress.is_some_and(|entry| entry.value == COMPLETE))
    }

    /// Indexes the next heads, if there are any, and returns whether the indexes are complete. All nodes share the progress.
    pub(super) async fn index_next(&self) -> Result<bool, Error> {
        let store = &self.args.store;
        let progress = store.get(keys::INDEXED).await?;
        let (after, precondition) = match progress {
            Some(entry) if entry.value == COMPLETE => return Ok(true),
            Some(entry) => (
                Some(String::from_utf8_lossy(&entry.value).into_owned()),
                Precondition::At(entry.revision),
            ),
            None => (None, Precondition::Absent),
        };
        let entries = store
            .list_page(keys::HEADS, after.as_deref(), STEP_LEN)
            .await?;
        let is_complete = entries.len() < STEP_LEN;
        let last = entries.last().filter(|_| !is_complete);
        let next = last.map_or(COMPLETE, |last| last.key.as_str()).to_owned();
        let heads: Vec<_> = entries
            .iter()
            .filter_map(|entry| Some((parse_head(entry).ok()?, entry.revision)))
            .collect();
        for_each(heads, |(head, revision)| self.index(head, revision)).await?;
        store
            .put(keys::INDEXED, next.into(), Some(precondition))
            .await?;
        Ok(is_complete)
    }

    /// Reads the head that the key of an index names. Deletes the key if the head no longer exists.
    pub(super) async fn indexed_head(
        &self,
        space: &Space,
        id: ExecutionId,
        key: String,
    ) -> Result<Option<(Head, Revision)>, Error> {
        match self.versioned_head(space, id).await {
            Err(Error::NotFound(_)) => {}
            found => return found.map(Some),
        }
        let deletion = Transaction {
            preconditions: vec![(keys::head(space, id), Precondition::Absent)],
            writes: vec![Write::Delete(key)],
        };
        if let Err(error) = self.commits.commit(deletion).await {
            tracing::debug!(execution = %id, %error, "outdated index entry not deleted");
        }
        Ok(None)
    }

    async fn index(&self, mut head: Head, mut revision: Revision) -> Result<(), Error> {
        let space = head.space.clone();
        let id = head.id;
        retry_on_conflict!(format!("execution {id}"), {
            let entries = keys::of_end(&head).into_iter();
            let writes: Vec<_> = entries.map(|(key, value)| Write::Put(key, value)).collect();
            if writes.is_empty() {
                return Ok(());
            }
            let transaction = Transaction {
                preconditions: vec![(keys::head(&space, id), Precondition::At(revision))],
                writes,
            };
            match self.commits.commit(transaction).await {
                Ok(_) => return Ok(()),
                Err(StoreError::Precondition { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            (head, revision) = self.versioned_head(&space, id).await?;
        })
    }
}
