//! How a node that starts no more deliveries gives those that wait to the other nodes, while its last ones still run.
//!
//! It writes their records under a session that has left from the start, so that they are taken over like those of a node that left in
//! order. A record stays as long as one of its deliveries runs.

use std::sync::Arc;

use futures_util::{StreamExt, stream};

use super::Shared;
use super::api::{Failed, Fenced, OWNER};
use super::held::{Batch, Place, record};
use super::persist::NewOwner;
use super::run::{STATE_LEFT, publish_state};

/// Records that are written concurrently.
const AT_ONCE: usize = 64;
/// Records that are handed over before the other nodes are told.
const ROUND_MAX: usize = 5_000;

impl Shared {
    /// Hands over records from the pause until the end of the session, while another node is there to take them.
    pub(super) async fn run_handovers(self: Arc<Self>) {
        self.paused.cancelled().await;
        let owner = format!("{}+handover", self.session);
        let mut must_announce = false;
        while !self.sessions.is_ended() {
            let handed = match self.sessions.has_peer() {
                true => self.hand_over(&owner).await,
                false => 0,
            };
            must_announce |= handed > 0;
            if must_announce {
                must_announce = publish_state(&self, &owner, STATE_LEFT).await.is_err();
            }
            if handed < ROUND_MAX {
                tokio::time::sleep(self.sessions.heartbeat_interval()).await;
            }
        }
    }

    /// Returns the number of records that `owner` has now.
    async fn hand_over(&self, owner: &str) -> usize {
        let batches = self.held.lock().due_batches(self.clock.now(), ROUND_MAX);
        let written =
            stream::iter(0..batches.len()).map(|index| self.release(&batches[index], owner));
        let mut written = written.buffered(AT_ONCE);
        let mut handed = 0;
        while let Some(result) = written.next().await {
            match result {
                Ok(is_handed) => handed += usize::from(is_handed),
                // If it was written all the same, a sweep finds that out.
                Err(failed) => tracing::debug!(error = %failed, "handing over a record failed"),
            }
        }
        handed
    }

    /// Writes a record under `owner`; false if it is in use, or is not this node's any more.
    async fn release(&self, batch: &Arc<Batch>, owner: &str) -> Result<bool, Failed> {
        let Ok(mut kept) = batch.kept.try_lock() else {
            return Ok(false);
        };
        let (Place::At(sequence), Some(waiting)) =
            (kept.place, self.held.lock().all_waiting(batch))
        else {
            return Ok(false);
        };
        let mut headers = self.headers(batch);
        headers.insert(OWNER, owner);
        let (subject, body) = (self.names.batch(batch.key), record(&waiting).into());
        let put = self
            .api
            .put(&subject, Some(sequence), headers, body, self.api.deadline());
        let Fenced::Done(_) = put.await? else {
            return Ok(false);
        };
        kept.place = Place::Lost;
        drop(kept);
        self.drop_lost_batch(batch, NewOwner::OtherNode);
        Ok(true)
    }
}
