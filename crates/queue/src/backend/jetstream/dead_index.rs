//! The task that counts the cluster's dead letters by function. Subjects do not name the function, so each node reads
//! every dead letter once.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::api::{Head, RequestError, StreamMessage};
use super::{Shared, dead};
use crate::backend::dead_usage::{DeadCharge, pause_after_count};

/// Letters that are read concurrently.
const AT_ONCE: usize = 64;

/// The state of the stream of dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DlqUsage {
    letters: u64,
    last_sequence: u64,
}

/// The dead letters that this node has read.
#[derive(Debug, Default)]
struct DlqIndex {
    /// The letters by sequence; `None` for one that cannot be decoded.
    letters: BTreeMap<u64, Option<DeadCharge>>,
    /// The stream's creation time: another stream has other letters at the same sequences.
    created: Value,
    /// No letter up to this sequence is missing.
    read_until: u64,
}

impl DlqIndex {
    /// Forgets all letters if they are of an earlier stream, or of one that was restored.
    fn follow(&mut self, stream: &Value, usage: DlqUsage) {
        if self.created != stream["created"] || usage.last_sequence < self.read_until {
            *self = Self {
                created: stream["created"].clone(),
                ..Self::default()
            };
        }
    }

    /// Adds the letter that follows `read_until`.
    fn push(&mut self, letter: &StreamMessage) {
        let charge = dead::read(letter).map(|letter| DeadCharge::of(&letter));
        self.letters.insert(letter.sequence, charge);
        self.read_until = letter.sequence;
    }
}

impl DlqUsage {
    /// Parses the stream's state.
    pub(super) fn of(stream: &Value) -> Option<Self> {
        let state = &stream["state"];
        Some(Self {
            letters: state["messages"].as_u64()?,
            last_sequence: state["last_seq"].as_u64()?,
        })
    }

    pub(super) fn count(self) -> usize {
        usize::try_from(self.letters).unwrap_or(usize::MAX)
    }
}

impl Shared {
    /// Keeps this node's count of the dead letters up to date.
    pub(super) async fn watch_dead_letters(self: Arc<Self>) {
        let mut index = DlqIndex::default();
        loop {
            let started = Instant::now();
            if let Err(failed) = self.count_dead_letters(&mut index).await {
                tracing::debug!(error = %failed, "counting dead letters failed");
            }
            sleep(pause_after_count(started.elapsed())).await;
        }
    }

    async fn count_dead_letters(&self, index: &mut DlqIndex) -> Result<(), RequestError> {
        if self.held.lock().dead > 0 || !index.letters.is_empty() {
            let stream = self.api.stream(&self.names.dead).await?.unwrap_or_default();
            if let Some(usage) = DlqUsage::of(&stream) {
                index.follow(&stream, usage);
                self.update_index(index, usage).await?;
            }
        }
        let mut stored = self.options.empty_dead_usage();
        for letter in index.letters.values().flatten() {
            stored.add(letter);
        }
        self.held.lock().set_dead_usage(stored);
        Ok(())
    }

    /// Reads the new letters, and forgets those that are gone.
    async fn update_index(
        &self,
        index: &mut DlqIndex,
        usage: DlqUsage,
    ) -> Result<(), RequestError> {
        let stream = &self.names.dead;
        let subjects = self.names.dlq_subjects();
        if usage.last_sequence.saturating_sub(index.read_until) > AT_ONCE as u64 {
            self.read_concurrently(index, usage).await?;
        }
        while index.read_until < usage.last_sequence {
            let next = self
                .api
                .next(stream, &subjects, index.read_until + 1)
                .await?;
            let Some(letter) = next.filter(|letter| letter.sequence <= usage.last_sequence) else {
                break;
            };
            index.push(&letter);
        }
        if index.letters.len() != usage.count() {
            let mut stored = HashSet::new();
            let visit = |head: Head| {
                stored.insert(head.sequence);
            };
            self.api.heads(stream, None, visit).await?;
            index
                .letters
                .retain(|sequence, _| stored.contains(sequence));
        }
        Ok(())
    }

    /// Reads many new letters, without a round trip for each. Stops at one that is gone, since the server may only be behind.
    async fn read_concurrently(
        &self,
        index: &mut DlqIndex,
        usage: DlqUsage,
    ) -> Result<(), RequestError> {
        let stream = &self.names.dead;
        let new = index.read_until + 1..=usage.last_sequence;
        let mut sequences = Vec::new();
        let visit = |head: Head| sequences.push(head.sequence);
        self.api.heads(stream, None, visit).await?;
        sequences.retain(|sequence| new.contains(sequence));
        let mut letters = futures_util::stream::iter(sequences)
            .map(|sequence| self.api.get(stream, sequence))
            .buffered(AT_ONCE);
        while let Some(letter) = letters.next().await.transpose()?.flatten() {
            index.push(&letter);
        }
        Ok(())
    }
}
