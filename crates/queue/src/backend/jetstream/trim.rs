//! Drops and counts dead letters that have expired or exceed the limits. The stream never drops any itself: at twice
//! the limits it rejects writes, and the writers wait.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::StreamExt;
use protocol::Space;
use serde_json::Value;

use super::api::{Fenced, Head, RequestError, StreamMessage};
use super::{Shared, dead};
use crate::backend::retention::{self, Class};

/// What NATS stores besides the body, the subject and the owner of a letter, in bytes.
const HEAD_BYTES: u64 = 102;

/// Letters that are read concurrently.
const AT_ONCE: usize = 64;

/// The number and the size of the dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DlqUsage {
    letters: u64,
    bytes: u64,
    last_sequence: u64,
}

/// The dead letters that this node has read, so that it reads each once: a subject does not name the space.
#[derive(Debug, Default)]
pub(super) struct DlqIndex {
    /// The space and size of each entry, by sequence. An unreadable entry has no space.
    letters: BTreeMap<u64, (Class<Option<Space>>, u64)>,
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
        let class =
            dead::read(letter).map(|read| Class::new(Some(read.delivery.space), &read.reason));
        self.letters
            .insert(letter.sequence, (class.unwrap_or_default(), bytes(letter)));
        self.read_until = letter.sequence;
    }
}

impl DlqUsage {
    /// Parses the stream's state.
    pub(super) fn of(stream: &Value) -> Option<Self> {
        let state = &stream["state"];
        Some(Self {
            letters: state["messages"].as_u64()?,
            bytes: state["bytes"].as_u64()?,
            last_sequence: state["last_seq"].as_u64()?,
        })
    }

    pub(super) fn count(self) -> usize {
        usize::try_from(self.letters).unwrap_or(usize::MAX)
    }
}

impl Shared {
    /// Drops the dead letters beyond the limits, and with `by_age` those that are too old. One node does this. If two
    /// do, both choose the same letters, and the one that deletes a letter counts it.
    pub(super) async fn trim(
        &self,
        stream: &Value,
        usage: DlqUsage,
        by_age: bool,
    ) -> Result<(), RequestError> {
        if !self.sessions.is_lowest_alive() {
            return Ok(());
        }
        let mut index = self.dlq_index.lock().await;
        index.follow(stream, usage);
        let mut dropped = 0;
        let trimmed = async {
            if self.are_too_many(usage) {
                self.update_index(&mut index, usage).await?;
                self.drop_excess(&mut index, &mut dropped).await?;
            }
            if by_age {
                self.drop_old(&mut dropped).await?;
            }
            Ok(())
        };
        let trimmed = trimmed.await;
        if dropped > 0 {
            self.report_dropped(dropped);
        }
        trimmed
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

    async fn drop_excess(
        &self,
        index: &mut DlqIndex,
        dropped: &mut u32,
    ) -> Result<(), RequestError> {
        let letters = index.letters.iter();
        let letters = letters.map(|(sequence, (space, bytes))| (space, *sequence, *bytes));
        let len_max = self.options.dead_len_max;
        let bytes_max = self.options.dead_bytes_max;
        let excess = retention::excess(letters, len_max, bytes_max);
        for sequence in excess {
            *dropped += self.drop_letter(sequence).await?;
            index.letters.remove(&sequence);
        }
        Ok(())
    }

    async fn drop_old(&self, dropped: &mut u32) -> Result<(), RequestError> {
        let stream = &self.names.dead;
        let subjects = self.names.dlq_subjects();
        let mut from = 1;
        while let Some(oldest) = self.api.next(stream, &subjects, from).await?
            && self.is_too_old(&oldest)
        {
            *dropped += self.drop_letter(oldest.sequence).await?;
            from = oldest.sequence + 1;
        }
        Ok(())
    }

    /// Returns 1, or 0 if the letter was redriven or purged meanwhile.
    async fn drop_letter(&self, sequence: u64) -> Result<u32, RequestError> {
        let deleted = self.api.delete(&self.names.dead, sequence).await?;
        Ok(u32::from(deleted == Fenced::Done(())))
    }

    fn are_too_many(&self, usage: DlqUsage) -> bool {
        usage.count() > self.options.dead_len_max || usage.bytes > self.options.dead_bytes_max
    }

    fn is_too_old(&self, letter: &StreamMessage) -> bool {
        let died = dead::read(letter).map(|letter| letter.died_at);
        let now = UNIX_EPOCH + Duration::from_millis(support::clock::retention_ms());
        let age = died.and_then(|at| now.duration_since(at).ok());
        age.is_some_and(|age| age > self.options.dead_age_max)
    }

    fn report_dropped(&self, dropped: u32) {
        self.meters.dropped.increment(u64::from(dropped));
        tracing::warn!(
            dropped,
            "the oldest dead letters were dropped: there are too many, or they are too old (queue.dead_len_max, queue.dead_bytes_max, queue.dead_age_max)"
        );
    }
}

/// The size of a letter in its stream.
fn bytes(letter: &StreamMessage) -> u64 {
    let bytes = letter.body.len() + letter.subject.len() + letter.owner.len();
    u64::try_from(bytes).unwrap_or(u64::MAX) + HEAD_BYTES
}
