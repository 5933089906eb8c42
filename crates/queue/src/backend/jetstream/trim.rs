//! Deletes dead letters after their retention period. The stream never drops any itself.

use std::time::{Duration, UNIX_EPOCH};

use super::api::{Fenced, RequestError, StreamMessage};
use super::{Shared, dead};

impl Shared {
    /// Deletes the expired dead letters. One node does this. If two do, the one that deletes a letter counts it.
    pub(super) async fn trim(&self) -> Result<(), RequestError> {
        if !self.sessions.is_lowest_alive() {
            return Ok(());
        }
        let mut dropped = 0;
        let trimmed = self.drop_old(&mut dropped).await;
        if dropped > 0 {
            self.meters.dropped.increment(u64::from(dropped));
            tracing::warn!(dropped, "dead letters expired (queue.dead_age_max)");
        }
        trimmed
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

    fn is_too_old(&self, letter: &StreamMessage) -> bool {
        let died = dead::read(letter).map(|letter| letter.died_at);
        let now = UNIX_EPOCH + Duration::from_millis(support::clock::retention_ms());
        let age = died.and_then(|at| now.duration_since(at).ok());
        age.is_some_and(|age| age > self.options.dead_age_max)
    }
}
