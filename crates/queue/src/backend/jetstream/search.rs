//! Lists the dead letters of one space. Subjects do not include the space, so each node caches the space of every entry
//! that it reads.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::Space;
use serde_json::Value;
use tokio::time::Instant;

use super::{Shared, dead, unavailable};
use crate::backend::{DlqEntry, Error};

/// How long the cache is valid. A restored stream that has since grown cannot be told apart from the original.
const KEPT_FOR: Duration = Duration::from_hours(1);

/// The spaces of the letters that searches have read.
#[derive(Debug, Default)]
pub(super) struct KnownSpaces {
    /// Spaces by sequence. Some of these entries may no longer exist.
    letters: BTreeMap<u64, Space>,
    /// No letter up to this sequence is missing.
    read_until: u64,
    /// The stream's creation time: another stream has other letters at the same sequences.
    created: Value,
    expires_at: Option<Instant>,
}

impl KnownSpaces {
    /// Clears the cache if it may describe a different stream, or exceeds `len_max`.
    fn follow(&mut self, stream: &Value, len_max: usize, now: Instant) {
        let last_sequence = stream["state"]["last_seq"].as_u64().unwrap_or(0);
        if self.created != stream["created"]
            || last_sequence < self.read_until
            || self.letters.len() > len_max
            || self.expires_at.is_none_or(|at| now >= at)
        {
            *self = Self {
                created: stream["created"].clone(),
                expires_at: Some(now + KEPT_FOR),
                ..Self::default()
            };
        }
    }

    /// The first sequence, beginning with `from`, that may have a letter of the space.
    fn next_of(&self, space: &Space, from: u64) -> u64 {
        let unread = from.max(self.read_until + 1);
        let mut known = self.letters.range(from..unread);
        let own = known.find(|(_, owner)| *owner == space);
        own.map_or(unread, |(sequence, _)| *sequence)
    }

    /// Records that `sequence` is the first entry at or after `from`, along with its space if it is readable.
    fn note(&mut self, from: u64, sequence: u64, space: Option<&Space>) {
        self.letters.remove(&from);
        if from <= self.read_until + 1 {
            self.read_until = self.read_until.max(sequence);
        }
        if let Some(space) = space {
            self.letters.insert(sequence, space.clone());
        }
    }
}

impl Shared {
    /// The dead letters of a space after this position.
    pub(super) async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error> {
        let stream = &self.names.dead;
        let subjects = self.names.dlq_subjects();
        let info = self.api.stream(stream).await.map_err(unavailable)?;
        let len_max = self.options.dead_len_max.saturating_mul(2);
        let info = info.unwrap_or_default();
        let now = Instant::now();
        self.known_spaces.lock().follow(&info, len_max, now);
        let mut letters = Vec::new();
        let mut from = after.saturating_add(1);
        while letters.len() < max {
            from = self.known_spaces.lock().next_of(space, from);
            let next = self.api.next(stream, &subjects, from);
            let Some(stored) = next.await.map_err(unavailable)? else {
                break;
            };
            let letter = dead::read(&stored);
            let owner = letter.as_ref().map(|letter| &letter.delivery.space);
            self.known_spaces.lock().note(from, stored.sequence, owner);
            from = stored.sequence + 1;
            letters.extend(letter.filter(|letter| letter.delivery.space == *space));
        }
        Ok(letters)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn known_letters_of_other_spaces_are_skipped_until_the_stream_changes() {
        let [one, two, empty] = ["one", "two", "empty"].map(|name| name.parse::<Space>().unwrap());
        let stream = |created: &str| json!({"created": created, "state": {"last_seq": 9}});
        let mut known = KnownSpaces::default();
        let now = Instant::now();
        known.follow(&stream("a"), 10, now);
        known.note(1, 3, Some(&one));
        known.note(4, 4, Some(&two));
        // Sequence 5 was not read.
        known.note(6, 9, Some(&one));
        known.follow(&stream("a"), 10, now);
        let first = [&one, &two, &empty].map(|space| known.next_of(space, 1));
        assert_eq!(first, [3, 4, 5]);
        assert_eq!(known.next_of(&one, 7), 7);
        known.follow(&stream("b"), 10, now);
        assert_eq!(known.next_of(&empty, 1), 1);
    }
}
