//! Counts this node's waiting and leased deliveries whose batch is actually in etcd.

use std::collections::HashSet;
use std::ops::ControlFlow;

use super::keys::SessionId;
use super::shared::{Shared, unavailable};
use crate::backend::{Audit, Error};

impl Shared {
    pub(super) async fn run_audit(&self) -> Result<Audit, Error> {
        let (session, counts, known, batches) = {
            let state = self.state.lock();
            let session = state
                .current()
                .ok_or_else(|| unavailable("this node has no session with etcd"))?;
            let held = &state.held;
            (session, state.ledger.counts(), held.len(), held.by_batch())
        };
        let saved = self.batches_of(session).await?;
        let state = self.state.lock();
        if state.current() != Some(session) {
            return Err(unavailable("the session of this node ended meanwhile"));
        }
        // Deliveries that ended meanwhile are not missing.
        let now = state.held.by_batch();
        let missing = batches.iter().filter(|(number, _)| !saved.contains(number));
        let missing = missing.filter_map(|(number, then)| Some((*then).min(*now.get(number)?)));
        Ok(Audit {
            counts,
            held: known.saturating_sub(missing.sum()) as u64,
        })
    }

    /// The batches of a session in etcd.
    async fn batches_of(&self, session: SessionId) -> Result<HashSet<u64>, Error> {
        let mut batches = HashSet::new();
        let range = self.keys.held(session);
        self.each_key(range, |key| {
            if let Some((number, None)) = self.keys.held_by(key) {
                batches.insert(number);
            }
            ControlFlow::Continue(())
        })
        .await?;
        Ok(batches)
    }
}
