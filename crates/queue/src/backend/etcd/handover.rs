//! Hands waiting deliveries over from a node without free permits to less busy nodes.
//!
//! The deliveries move to a new owner without a session, so peers take them over as after a graceful shutdown. The
//! owner and its deliveries are written in one transaction and nothing is added later, so an empty owner is safe to
//! remove.

use std::time::Duration;

use super::answered;
use super::cluster_view::{Owner, View};
use super::held::{HandoverEntry, TransactionRoom};
use super::keys::SessionId;
use super::shared::{Job, Shared, State};
use super::transaction::{Changes, Op};
use crate::backend::Delivery;
use crate::backend::lease_table::micros;
use crate::backend::record::{Put, Record};

/// How long a delivery waits before it may be handed over.
const WAITS_FOR: Duration = Duration::from_secs(1);
/// The slices that are handed over in one round.
const SLICES_MAX: usize = 8;
/// The maximum number of slices waiting to be taken over.
const UNTAKEN_MAX: usize = 4 * SLICES_MAX;
/// The maximum batches per slice. Each needs two operations.
const SLICE_MAX: usize = 60;

impl Shared {
    /// Hands over deliveries that have waited for too long, if this node has no free permits and another one has.
    pub(super) async fn hand_over(&self, view: &View, session: SessionId) {
        let others = view.sessions.iter().filter(|seen| seen.id != session);
        if !others.into_iter().any(|seen| seen.status.has_permits) {
            return;
        }
        // Full peers take nothing over. Stop handing over in that case, so that producers see backpressure.
        let is_own_slice =
            |(_, owner): &(_, &Owner)| owner.is_handed && owner.node == self.options.node;
        let untaken = view.orphans().filter(is_own_slice).count();
        let mut handed = 0;
        for _ in untaken..UNTAKEN_MAX.min(untaken + SLICES_MAX) {
            let (len, written) = {
                let mut state = self.state.lock();
                if state.accepting().ok() != Some(session) || state.has_permits {
                    break;
                }
                let Some(job) = self.slice(&mut state, session) else {
                    break;
                };
                self.update_meters(&mut state);
                (job.handovers.len(), self.push(&mut state, job))
            };
            match answered(written).await {
                Ok(true) => handed += len,
                // The deliveries were requeued locally.
                Ok(false) | Err(_) => break,
            }
        }
        if handed > 0 {
            tracing::debug!(
                deliveries = handed,
                "handed over deliveries: this node has no free permits"
            );
        }
    }

    fn slice(&self, state: &mut State, session: SessionId) -> Option<Job> {
        let owner = SessionId(rand::random());
        let record = Owner {
            node: self.options.node.clone(),
            has_left: true,
            is_handed: true,
            stores_starts: true,
        };
        let mut changes = Changes::default();
        changes
            .ops
            .push(Op::Put(self.keys.owner(owner), record.write()));
        let mut room = TransactionRoom::new();
        room.take(&changes.ops);
        let waits_since = self.clock.now().saturating_sub(micros(WAITS_FOR));
        let mut handovers = Vec::new();
        for batch in state.held.begin_handover(waits_since, SLICE_MAX) {
            let Some(number) = batch.first().map(|first| first.entry.kept.batch) else {
                continue;
            };
            let put = Op::Put(self.keys.batch(owner, number), record_of(&batch));
            let ops = [Op::DeleteAll(self.keys.batch_range(session, number)), put];
            if !room.take(&ops) && !handovers.is_empty() {
                for handover in batch {
                    state.held.cancel_handover(handover);
                }
                continue;
            }
            changes.ops.extend(ops);
            handovers.extend(batch);
        }
        (!handovers.is_empty()).then(|| Job {
            changes,
            batches: Vec::new(),
            handovers,
            has_room: false,
            dead: 0,
            reply: None,
        })
    }
}

fn record_of(batch: &[HandoverEntry]) -> Vec<u8> {
    let entries = batch.iter().map(|handover| &handover.entry);
    let deliveries: Vec<_> = entries
        .clone()
        .map(|entry| Delivery::clone(&entry.kept.delivery))
        .collect();
    let mut put = Put::accepted(&deliveries, 0);
    for (row, entry) in put.deliveries.iter_mut().zip(entries) {
        (row.attempts, row.since, row.due) = (entry.attempts, entry.since, entry.due);
    }
    Record::Put(put).write()
}
