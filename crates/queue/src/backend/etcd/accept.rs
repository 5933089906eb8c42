//! Accepts new deliveries, together with records of the config store if the caller has any.

use store::{Precondition, Transaction, Write};

use super::held::Batch;
use super::keys::Keys;
use super::shared::{Job, JobResult, Shared, State};
use super::transaction::{Changes, Guard, Op};
use super::{BATCH_BYTES_MAX, written_at};
use crate::backend::limits::room;
use crate::backend::record::{self, Put, Record};
use crate::backend::{Delivery, Error};

impl Shared {
    /// Writes a batch of deliveries in one transaction with these changes.
    pub(super) async fn accept(
        &self,
        deliveries: Vec<Delivery>,
        mut changes: Changes,
    ) -> JobResult {
        let now = self.clock.now();
        let body = Record::Put(Put::accepted(&deliveries, now)).write();
        if body.len() > BATCH_BYTES_MAX {
            return Err(Error::TooLarge {
                bytes: body.len(),
                max: BATCH_BYTES_MAX,
            });
        }
        let bytes: usize = deliveries.iter().map(room).sum();
        let written = {
            let mut state = self.state.lock();
            let session = state.accepting()?;
            let is_accepted =
                |delivery: &Delivery| delivery.is_of_workflow() || delivery.is_released();
            if deliveries.iter().all(is_accepted) {
                state.room_for_accepted()?;
            } else {
                let excess = state.dead_usage.excess_bytes();
                state.room_for(bytes as u64 + excess, self.options.cluster_bytes_max)?;
            }
            let State {
                held, dead_usage, ..
            } = &mut *state;
            let lanes = held.lease_table.admit(&deliveries, Some(dead_usage))?;
            let number = state.held.number();
            let batch = Batch::accepted(number, deliveries, lanes, record::since(now));
            let key = self.keys.batch(session, number);
            changes.ops.push(Op::Put(key, body));
            let mut job = Job::holding(batch, true, changes.ops);
            job.changes.guards = changes.guards;
            self.update_meters(&mut state);
            self.push(&mut state, job)
        };
        fault_point!("etcd.accept.before_commit");
        let revision = written_at(written).await?;
        fault_point!("etcd.accept.committed");
        Ok(revision)
    }
}

/// Converts a transaction of the config store; `None` if a guard cannot express one of its preconditions.
pub(super) fn changes_of(transaction: Transaction, keys: &Keys) -> Option<Changes> {
    let mut changes = Changes::default();
    for (key, precondition) in transaction.preconditions {
        let revision = match precondition {
            Precondition::Absent => 0,
            Precondition::At(revision) => i64::try_from(revision.0).ok()?,
            Precondition::Present | Precondition::FewerThan(_) | Precondition::NoneAfter(_) => {
                return None;
            }
        };
        let key = keys.of_store(&key);
        changes.guards.push(Guard { key, revision });
    }
    for write in transaction.writes {
        changes.ops.push(match write {
            Write::Put(key, value) => Op::Put(keys.of_store(&key), value.into()),
            Write::Delete(key) => Op::Delete(keys.of_store(&key)),
        });
    }
    Some(changes)
}
