//! Counts this node's waiting and leased deliveries whose record is actually in NATS.

use std::collections::HashSet;

use super::api::Head;
use super::held::Place;
use super::{Shared, unavailable};
use crate::backend::{Audit, Error};

impl Shared {
    pub(super) async fn run_audit(&self) -> Result<Audit, Error> {
        let (counts, known, batches) = {
            let held = self.held.lock();
            (held.ledger.counts(), held.len(), held.by_batch())
        };
        let mut stored = HashSet::with_capacity(batches.len());
        let visit = |head: Head| stored.extend(self.names.batch_key(&head.subject));
        let result = self.api.heads(&self.names.held, None, visit).await;
        result.map_err(unavailable)?;
        let mut missing = 0;
        for (key, (batch, then)) in batches {
            if stored.contains(&key) {
                continue;
            }
            // The task that is writing the record finds out whether it is still there.
            let Ok(kept) = batch.kept.try_lock() else {
                continue;
            };
            // Deliveries that ended or were lost meanwhile are not missing.
            let now = self.held.lock().remaining(&batch).len();
            if matches!(kept.place, Place::At(_)) {
                missing += then.min(now);
            }
        }
        Ok(Audit {
            counts,
            held: known.saturating_sub(missing) as u64,
        })
    }
}
