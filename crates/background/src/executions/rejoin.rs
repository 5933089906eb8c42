//! Moves accepted jobs into their groups: delayed jobs that are due, and queued jobs whose function has since been given
//! a limit per group, or a lower one.

use std::time::Duration;

use futures_util::future::try_join_all;
use protocol::ExecutionId;
use protocol::execution::Status;
use queue::Delivery;
use store::{Entry, Precondition, Transaction, Write};

use super::delayed::{self, Timer};
use super::grouped::member_of;
use super::{Error, Executions, Record, VersionedRecord, delivery_id, execution_key, index};
use crate::groups::{self, GroupId, Member, Wakeup, requeue};
use crate::node::Node;
use crate::parked;
use crate::quota_queue::QuotaQueue;

/// Due jobs that join their groups in one transaction. Each needs six writes.
const JOINS_MAX: usize = 16;

/// How long a delivery waits for its node to confirm that the job was accepted.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);

impl Executions {
    /// Adds the jobs of due timers to the end of their groups, in the order of the timers. Returns the timers of the jobs
    /// that need no group, or `None` if another node changed one of the jobs first.
    ///
    /// These timers are not leased. Every node works on the oldest ones, so no job can join before an earlier one.
    pub(super) async fn join_due(
        &self,
        node: &dyn Node,
        queue: &QuotaQueue,
        timers: Vec<Entry>,
    ) -> Result<Option<Vec<Entry>>, Error> {
        let read = |timer| self.read_if_grouped(node, queue, timer);
        let records = try_join_all(timers.iter().map(read)).await?;
        let mut joining = Vec::new();
        let mut others = Vec::new();
        for (timer, stored) in timers.into_iter().zip(records) {
            match stored {
                Some(stored) => joining.push((timer, stored)),
                None => others.push(timer),
            }
        }
        if joining.is_empty() {
            return Ok(Some(others));
        }
        let position = self.groups.next_position().await?;
        let mut joining = joining.into_iter().enumerate().peekable();
        while joining.peek().is_some() {
            let mut transaction = Transaction::default();
            let mut joined = Vec::new();
            for (index, (timer, stored)) in joining.by_ref().take(JOINS_MAX) {
                let id = stored.record.execution.id;
                let name = position.name(index, id);
                transaction.writes.push(Write::Delete(timer.key));
                joined.push((id, join_delayed(stored, name, &mut transaction)));
            }
            // Bypass group commit, where each conflict between nodes would slow down unrelated writes.
            if !self.store.try_commit(transaction).await? {
                return Ok(None);
            }
            for (id, wakeup) in joined {
                self.recent.forget(id);
                self.groups.wake(wakeup);
            }
        }
        Ok(Some(others))
    }

    /// Moves a queued job into its group if it may not run yet under this limit. Returns `true` if it did, which makes
    /// the delivery obsolete.
    pub(crate) async fn defer_to_group(
        &self,
        delivery: &Delivery,
        id: ExecutionId,
        limit: u32,
    ) -> Result<bool, Error> {
        let standing = |record: &Record| {
            is_open_for(record, delivery).then(|| {
                let has_group = record.execution.group.is_some();
                (has_group, record.member.clone(), record.fencing_token)
            })
        };
        let mut known = self.recent.inspect(id, standing).await.flatten();
        if known.is_none() {
            let read = self.change(&delivery.space, id, Duration::ZERO, |_| None);
            known = read.await?.and_then(|(record, _)| standing(&record));
        }
        match known {
            None | Some((false, ..)) => return Ok(false),
            Some((true, Some(member), fencing_token)) => {
                let released = (delivery.priority, fencing_token);
                if self.groups.has_turn(&member, released, limit).await? {
                    return Ok(false);
                }
            }
            Some((true, None, _)) => {}
        }
        let moved = Box::pin(self.move_to_group(delivery, id)).await;
        self.recent.forget(id);
        moved
    }

    /// Reads the record of a timer's job, if that must wait for its group.
    async fn read_if_grouped(
        &self,
        node: &dyn Node,
        queue: &QuotaQueue,
        timer: &Entry,
    ) -> Result<Option<VersionedRecord>, Error> {
        let Some(timer) = timer.decode::<Timer>().ok().filter(|timer| timer.has_group) else {
            return Ok(None);
        };
        let limit = self
            .groups
            .confirmed_limit(node, &timer.space, &timer.function_id);
        if !queue.is_durable() && limit.await?.is_none() {
            return Ok(None);
        }
        let stored = self.read_intact(&timer.space, timer.id).await?;
        Ok(stored
            .filter(|stored| stored.record.parked_bytes.is_some() && stored.record.is_unstarted()))
    }

    /// Invalidates a job's delivery, and makes the job a waiting member of its group.
    async fn move_to_group(&self, delivery: &Delivery, id: ExecutionId) -> Result<bool, Error> {
        let stored = self.read(&delivery.space, id).await?;
        let Some(VersionedRecord {
            mut record,
            revision,
        }) = stored.filter(|stored| is_open_for(&stored.record, delivery))
        else {
            return Ok(false);
        };
        if record.execution.status == Status::Accepted {
            let why = "the job's node has not confirmed it yet";
            return Err(groups::postponed(why, CONFIRMATION_PAUSE).into());
        }
        let groups = &self.groups;
        let key = execution_key(&delivery.space, id);
        let unchanged = (key.clone(), Precondition::At(revision));
        record.fencing_token += 1;
        record.attempts_before_turn = Some(record.execution.attempts_made);
        if let Some(member) = &record.member {
            let transaction = Transaction {
                preconditions: vec![unchanged],
                writes: vec![Write::Put(key, record.write())],
            };
            let recalled = groups.recall(member, record.fencing_token, 0, transaction);
            recalled.await.map_err(requeue)?;
            return Ok(true);
        }
        let encoded = delivery.encode();
        parked::check_size(encoded.len(), usize::MAX)?;
        let name = record.execution.group.as_deref().unwrap_or_default();
        let group = GroupId::new(&delivery.space, &delivery.function_id, name);
        let name = groups
            .backdated_name(&group, delivery.accepted_at, id)
            .await?;
        let member = member_of(&record, name, encoded.len());
        let parking = groups.park(&member, &encoded).await;
        let mut transaction = parking.map_err(groups::Error::postpone_if_full)?;
        let wakeup = member.join(Some(id), record.fencing_token, &mut transaction.writes);
        transaction.writes.extend(record.unpark());
        record.member = Some(Box::new(member));
        transaction.preconditions.push(unchanged);
        transaction.writes.push(Write::Put(key, record.write()));
        let committed = groups.commit_with_head(&group, transaction, None);
        committed.await.map_err(requeue)?;
        groups.wake(wakeup);
        Ok(true)
    }
}

/// Adds the changes that make a delayed job a member of its group. Its delivery stays where it was parked.
fn join_delayed(stored: VersionedRecord, name: String, transaction: &mut Transaction) -> Wakeup {
    let VersionedRecord {
        mut record,
        revision,
    } = stored;
    let id = record.execution.id;
    let key = execution_key(&record.execution.space, id);
    let writes = &mut transaction.writes;
    writes.extend(index::writes(&record));
    let read_key = if record.is_delayed {
        let delayed_key = delayed::record_key(&record.execution.space, id);
        writes.push(Write::Delete(delayed_key.clone()));
        delayed_key
    } else {
        key.clone()
    };
    let bytes = record.parked_bytes.take().unwrap_or_default();
    let member = Member {
        delayed: Some(id),
        ..member_of(&record, name, bytes)
    };
    record.fencing_token += 1;
    let wakeup = member.join(Some(id), record.fencing_token, writes);
    record.member = Some(Box::new(member));
    writes.push(Write::Put(key, record.write()));
    transaction
        .preconditions
        .push((read_key, Precondition::At(revision)));
    wakeup
}

/// Whether a job is unfinished, and this is its current delivery.
fn is_open_for(record: &Record, delivery: &Delivery) -> bool {
    let execution = &record.execution;
    !execution.status.is_end() && delivery_id(execution.id, record.fencing_token) == delivery.id
}
