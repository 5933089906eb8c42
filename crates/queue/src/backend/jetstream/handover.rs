//! Hands a stopping node's waiting deliveries over to its peers, while its last attempts are still running.
//!
//! The records are rewritten under a session that is announced as closed, so peers take them over as after a graceful
//! shutdown. A record stays with this node while any of its deliveries is running.

use std::sync::Arc;

use futures_util::{StreamExt, stream};

use super::Shared;
use super::api::{Fenced, RequestError};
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
        let owner = self.handover_session();
        let mut newest = None;
        while !self.sessions.is_ended() {
            let (_, alive) = self.sessions.rank();
            if alive > 1 && self.is_taken(newest).await {
                newest = self.hand_over(&owner).await;
            }
            if newest.is_some()
                && let Err(failed) = publish_state(&self, &owner, STATE_LEFT).await
            {
                tracing::debug!(error = %failed, "announcing a handover failed");
            }
            tokio::time::sleep(self.sessions.heartbeat_interval()).await;
        }
    }

    /// The owner of the records that this session hands over.
    pub(super) fn handover_session(&self) -> String {
        format!("{}+handover", self.session)
    }

    /// Whether a peer has taken over the record at this sequence. Handovers wait for that, so that producers see
    /// backpressure from full peers.
    async fn is_taken(&self, sequence: Option<u64>) -> bool {
        match sequence {
            Some(sequence) => matches!(self.api.get(&self.names.held, sequence).await, Ok(None)),
            None => true,
        }
    }

    /// Hands over one round of records, and returns the sequence of the last one.
    async fn hand_over(&self, owner: &str) -> Option<u64> {
        let batches = self.held.lock().due_batches(self.clock.now(), ROUND_MAX);
        let written =
            stream::iter(0..batches.len()).map(|index| self.release(&batches[index], owner));
        let mut written = written.buffered(AT_ONCE);
        let mut newest = None;
        while let Some(result) = written.next().await {
            match result {
                Ok(sequence) => newest = newest.max(sequence),
                // If the write succeeded despite the error, a sweep detects it.
                Err(failed) => tracing::debug!(error = %failed, "handing over a record failed"),
            }
        }
        newest
    }

    /// Writes a record under `owner`, and returns its sequence; `None` if it is in use, or is not this node's any more.
    async fn release(&self, batch: &Arc<Batch>, owner: &str) -> Result<Option<u64>, RequestError> {
        let Ok(mut kept) = batch.kept.try_lock() else {
            return Ok(None);
        };
        let (Place::At(sequence), Some(waiting)) =
            (kept.place, self.held.lock().all_waiting(batch))
        else {
            return Ok(None);
        };
        kept.sent_version = batch.version();
        let written = self.replace(batch, owner, sequence, record(&waiting).into());
        let Fenced::Done(sequence) = written.await? else {
            return Ok(None);
        };
        kept.place = Place::Lost;
        drop(kept);
        self.drop_lost_batch(batch, NewOwner::OtherNode);
        Ok(Some(sequence))
    }
}
