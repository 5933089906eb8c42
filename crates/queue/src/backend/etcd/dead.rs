//! Dead letters in etcd. Any node can list, redrive and purge them.

use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, ResponseHeader, Txn, TxnOp, TxnResponse,
};
use protocol::Effect;
use store::etcd::FaultKind;

use super::answered;
use super::held::Batch;
use super::keys::{DeadKey, Range};
use super::shared::{Job, Shared, of_etcd, why};
use super::transaction::{Guard, Op};
use crate::backend::dead_usage::DeadCharge;
use crate::backend::record::{Put, Record, system_time};
use crate::backend::{DeliveryId, DlqEntry, Error};

/// How many records are in memory at once while dead letters are read.
pub(super) const PAGE_LEN: usize = 32;

/// A dead letter, and its place in etcd.
#[derive(Debug)]
pub(super) struct StoredDlqEntry {
    pub(super) letter: DlqEntry,
    key: DeadKey,
    revision: i64,
}

impl Shared {
    /// Lists dead letters. Two nodes can write in the same microsecond, and the next page starts after the last
    /// position, so a page includes every entry at that position.
    pub(super) async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        self.wait_until_dlq_written().await?;
        let Range { from, end } = self.keys.dead_after(after);
        let mut next = Some(from.into_bytes());
        let mut letters = Vec::new();
        while letters.len() < max
            && let Some(from) = next
        {
            let left = (max - letters.len()).min(PAGE_LEN);
            next = self.read_dlq(&from, &end, left, &mut letters).await?;
        }
        if let Some(last) = letters.last().map(|letter| letter.position) {
            let end = self.keys.dead_after(last).from.into_bytes();
            if let Some(from) = next.filter(|from| *from < end) {
                self.read_dlq(&from, &end, usize::MAX, &mut letters).await?;
            }
        }
        Ok(letters)
    }

    /// Reads up to `max` dead letters of a range, and returns the key at which the next ones start.
    async fn read_dlq(
        &self,
        from: &[u8],
        end: &[u8],
        max: usize,
        letters: &mut Vec<DlqEntry>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let time = self.members.operation_timeout();
        let listed = self.members.list(from, end, max, time).await;
        let listed = listed.map_err(of_etcd)?;
        let records = listed.records.iter();
        let stored = records.filter_map(|record| self.read_or_log(record));
        letters.extend(stored.map(|stored| stored.letter));
        Ok(listed.next)
    }

    pub(super) async fn find_in_dlq(
        &self,
        id: DeliveryId,
    ) -> Result<Option<StoredDlqEntry>, Error> {
        self.wait_until_dlq_written().await?;
        let name = self.keys.dead_name(id).into_bytes();
        let named = self.get(name, GetOptions::new()).await?;
        let Some(named) = named.kvs().first() else {
            return Ok(None);
        };
        let response = self.get(named.value().to_vec(), GetOptions::new()).await?;
        Ok(response
            .kvs()
            .first()
            .and_then(|record| self.read_or_log(record)))
    }

    pub(super) async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        let Some(stored) = self.find_in_dlq(id).await? else {
            return Ok(false);
        };
        let now = self.clock.now();
        let mut ops = self.ends_of(&stored);
        let charge = DeadCharge::of(&stored.letter);
        let mut delivery = stored.letter.delivery;
        delivery.is_redriven = true;
        let deliveries = vec![delivery];
        let put = Record::Put(Put::accepted(&deliveries, now)).write();
        let written = {
            let mut state = self.state.lock();
            let session = state.accepting()?;
            let bytes = stored.key.bytes;
            state.room_for(bytes, self.options.cluster_bytes_max)?;
            let lanes = state.held.lease_table.admit(&deliveries, None)?;
            let number = state.held.number();
            ops.push(Op::Put(self.keys.batch(session, number), put));
            let batch = Batch::accepted(number, deliveries, lanes, std::iter::once(now));
            let mut job = Job::holding(batch, true, ops);
            job.changes
                .guards
                .push(self.guard(stored.key, stored.revision));
            job.dead = -1;
            self.update_meters(&mut state);
            self.push(&mut state, job)
        };
        fault_point!("etcd.redrive.before_commit");
        let is_redriven = answered(written).await?;
        fault_point!("etcd.redrive.committed");
        if is_redriven {
            self.state.lock().dead_usage.remove(&charge);
        }
        Ok(is_redriven)
    }

    /// Deletes a dead letter in a separate, delete-only transaction. An etcd that is out of space accepts deletions,
    /// but grants no session.
    pub(super) async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        let Some(stored) = self.find_in_dlq(id).await? else {
            return Ok(false);
        };
        let is_there = self.guard(stored.key, stored.revision);
        let ends = [
            self.keys.dead(stored.key),
            self.keys.dead_name(stored.key.id),
        ];
        let request = Txn::new()
            .when([Compare::mod_revision(
                is_there.key,
                CompareOp::Equal,
                is_there.revision,
            )])
            .and_then(ends.map(|key| TxnOp::delete(key, None)));
        fault_point!("etcd.purge.before_commit");
        let (answer, may_have_happened) = self.commit_purge(&request).await?;
        fault_point!("etcd.purge.committed");
        // An earlier attempt whose response was lost may have removed the entry.
        let is_purged = answer.succeeded() || may_have_happened;
        if is_purged {
            let revision = answer.header().map_or(0, ResponseHeader::revision);
            let mut state = self.state.lock();
            state.note_purged(revision);
            state.dead_usage.remove(&DeadCharge::of(&stored.letter));
            self.update_meters(&mut state);
        }
        Ok(is_purged)
    }

    /// Commits a purge. Also returns whether an earlier, unacknowledged attempt may have been applied.
    async fn commit_purge(&self, request: &Txn) -> Result<(TxnResponse, bool), Error> {
        let mut may_have_happened = false;
        let mut attempts = self.members.attempts();
        let error = loop {
            let Some(attempt) = attempts.next().await else {
                break attempts.exhausted(Effect::Refused);
            };
            let call = async { attempt.member.kv().await?.txn(request.clone()).await };
            match attempt.run(call).await {
                Ok(answer) => {
                    attempts.answered();
                    return Ok((answer, may_have_happened));
                }
                Err(fault) => {
                    may_have_happened |= fault.kind == FaultKind::Unknown;
                    if let Err(error) = attempts.failed(&attempt, fault).await {
                        break error;
                    }
                }
            }
        };
        if may_have_happened {
            Err(Error::MayBeAccepted(why(error)))
        } else {
            Err(of_etcd(error))
        }
    }

    fn guard(&self, key: DeadKey, revision: i64) -> Guard {
        let key = self.keys.dead(key);
        Guard { key, revision }
    }

    fn ends_of(&self, stored: &StoredDlqEntry) -> Vec<Op> {
        vec![
            Op::Delete(self.keys.dead(stored.key)),
            Op::Delete(self.keys.dead_name(stored.key.id)),
        ]
    }

    pub(super) fn read_or_log(&self, record: &KeyValue) -> Option<StoredDlqEntry> {
        let read = self.read(record);
        if read.is_none() {
            let key = String::from_utf8_lossy(record.key());
            store::report_damage(&key, "it is not a dead letter");
        }
        read
    }

    fn read(&self, record: &KeyValue) -> Option<StoredDlqEntry> {
        let key = self.keys.dead_of(record.key())?;
        let Ok(Record::Put(put)) = Record::read(record.value()) else {
            return None;
        };
        let delivery = put.deliveries(|_| true).pop()?;
        let row = put.deliveries.into_iter().next()?;
        let death = row.death?;
        Some(StoredDlqEntry {
            letter: DlqEntry {
                position: key.position,
                delivery,
                attempts: row.attempts,
                died_at: system_time(death.at),
                reason: death.reason,
                answer: death.answer,
            },
            key,
            revision: record.mod_revision(),
        })
    }
}
