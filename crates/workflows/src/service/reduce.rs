//! Frees storage in a space that nears its quota, by reducing its oldest succeeded and stopped executions to summaries.

use bytes::Bytes;
use protocol::Space;
use store::Write;

use super::maintenance::for_each;
use super::storage::{damaged, record_transaction};
use super::usage::REDUCTION_PERCENT;
use super::{Workflows, keys};
use crate::event::{Event, EventKind};
use crate::summary::Summary;
use crate::{Error, Head, Status};

/// How long an ended execution keeps its details in any case, so that a caller that waits gets its result.
const DETAILS_MIN_MS: u64 = 60_000;

/// The most executions of a space that one step reduces.
const STEP_LEN: usize = 2000;

impl Workflows {
    /// Does one step for each space that is nearly full.
    pub(super) async fn make_room(&self, now_ms: u64) -> Result<(), Error> {
        let mut outcome = Ok(());
        for space in self.usage.spaces_above(REDUCTION_PERCENT.0) {
            outcome = outcome.and(self.reduce_oldest(&space, now_ms).await);
        }
        outcome
    }

    async fn reduce_oldest(&self, space: &Space, now_ms: u64) -> Result<(), Error> {
        let prefix = keys::reducible(space);
        let end = keys::reducible_at(space, now_ms.saturating_sub(DETAILS_MIN_MS));
        let listed = self
            .args
            .store
            .list_range(&prefix, (None, end.as_str()), STEP_LEN);
        let mut entries = listed.await?.into_iter();
        let mut outcome = Ok(());
        loop {
            let mut excess = self.usage.excess_of(space, REDUCTION_PERCENT.1);
            let mut batch = Vec::new();
            while excess > 0
                && let Some(entry) = entries.next()
            {
                let bytes: u64 = entry.decode().unwrap_or(0);
                excess = excess.saturating_sub(bytes);
                batch.push(entry.key);
            }
            if batch.is_empty() {
                return outcome;
            }
            // One damaged execution does not hold up the others.
            outcome = outcome.and(for_each(batch, |key| self.reduce(space, key)).await);
        }
    }

    /// Replaces a head by its summary. A timer at the time 0 then leads to the removal of its log.
    async fn reduce(&self, space: &Space, key: String) -> Result<(), Error> {
        let Some(id) = keys::parse_reducible(&key) else {
            return Ok(());
        };
        let found = self.indexed_head(space, id, key).await?;
        let Some((before, revision)) = found.filter(|(head, _)| head.is_reducible()) else {
            return Ok(());
        };
        let Some(summary) = self.summarize(&before).await? else {
            if self.head(space, id).await?.is_reduced() {
                return Ok(());
            }
            return Err(damaged(&keys::log(space, id)).into());
        };
        let value = summary.encode();
        let head = summary.into_head(space.clone(), id, value.len());
        let mut transaction = record_transaction(value, &head, Some((&before, revision)));
        let timer = keys::timer(0, space, id);
        transaction.writes.push(Write::Put(timer, Bytes::new()));
        self.commits.commit(transaction).await?;
        self.usage
            .resize(space, before.stored_bytes(), head.stored_bytes());
        Ok(())
    }

    /// Reads only the start and the end of the log; `None` if one is missing.
    async fn summarize(&self, head: &Head) -> Result<Option<Summary>, Error> {
        let first = self.read_entry(head, 0).await?.into_iter().next();
        let Some(Event {
            kind: EventKind::ExecutionStarted { input, .. },
            ..
        }) = first
        else {
            return Ok(None);
        };
        if head.status != Status::Succeeded {
            return Ok(Some(Summary::new(head, &input, None)));
        }
        let last = self.read_entry(head, head.log.entries.saturating_sub(1));
        let result = last.await?.into_iter().find_map(|event| match event.kind {
            EventKind::ExecutionEnded(_, outcome) => Some(outcome.result),
            _ => None,
        });
        Ok(result.map(|result| Summary::new(head, &input, result)))
    }
}
