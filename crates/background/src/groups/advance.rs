//! Advances a group: forgets the released members that have left, and queues the next ones. Any node may do so at any time.

use config::retry_on_conflict;
use config::store::{
    Entry, Error as StoreError, Precondition, Transaction, Write, unless_conflict,
};
use futures_util::future::join_all;
use protocol::{Component, Effect, ErrorCode, Failure};
use queue::{Origin, Priority};
use serde::{Deserialize, Serialize};
use support::clock::{self, now_ms};

use super::check::{CHECK_AFTER_MS, Check};
use super::timers::{self, LEASE_MS, deletion};
use super::{Error, GroupDispatcher, GroupId, Groups, MemberRecord, Wakeup, admission, to_json};

/// The name of the record that lists the released members. It sorts before their names.
const HEAD: &str = "!";

/// The concurrency at which a backlog drains after its function's limit is removed.
const DRAIN_LIMIT: u32 = 100;

/// Members that one commit releases.
const RELEASES_MAX: usize = 40;

/// Obsolete timers that one transaction removes.
const DELETIONS_MAX: usize = 100;

/// A member that was released to a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Released {
    name: String,
    at_ms: u64,
}

/// The work that remains after a group's head was updated.
#[derive(Debug, Default)]
struct AdvancePlan {
    /// The members to queue, each with whether another of its group was released before.
    members: Vec<(MemberRecord, Check, bool)>,
    obsolete_timers: Vec<String>,
    /// Set if more members may be released.
    next: Option<Wakeup>,
}

impl GroupDispatcher {
    /// Advances a group, and then removes the timers that would have done so.
    pub(super) async fn advance(&self, group: &GroupId, timers: Vec<String>) -> Result<(), Error> {
        let groups = &self.groups;
        let limit = groups.confirmed_limit(&*self.node, &group.space, &group.function_id);
        let limit = limit.await?.unwrap_or(DRAIN_LIMIT);
        let mut step = groups.release_next(group, limit as usize).await?;
        if let Some(wakeup) = step.next {
            groups.wake(wakeup);
        }
        step.obsolete_timers.extend(timers);
        let mut queueing = Vec::new();
        let mut removals = Vec::new();
        for (record, check, is_further) in step.members {
            queueing.push(self.queue_released(record, check, is_further));
        }
        for keys in step.obsolete_timers.chunks(DELETIONS_MAX) {
            removals.push(groups.commits.commit(deletion(keys.to_vec())));
        }
        let (queued, removed) = tokio::join!(join_all(queueing), join_all(removals));
        for outcome in removed {
            outcome?;
        }
        queued.into_iter().collect()
    }

    /// Queues a member that has just been released, and postpones its check.
    async fn queue_released(
        &self,
        record: MemberRecord,
        check: Check,
        is_further: bool,
    ) -> Result<(), Error> {
        if Box::pin(self.queue_member(&record, record.fencing_token, is_further)).await? {
            let at_ms = check.released_at_ms;
            let first = timers::key(at_ms + LEASE_MS, &check.name);
            let queued = Check {
                is_queued: true,
                ..check
            };
            let postponed = queued.replacing(first, at_ms + CHECK_AFTER_MS);
            unless_conflict(self.groups.commits.commit(postponed).await)?;
        }
        Ok(())
    }

    /// Queues a released member with this fencing token, and restarts its age. Returns `false` if the queue rejected
    /// it.
    pub(super) async fn queue_member(
        &self,
        record: &MemberRecord,
        fencing_token: u32,
        is_further: bool,
    ) -> Result<bool, Error> {
        let groups = &self.groups;
        let member = &record.member;
        let key = record.member.key();
        let parked = member.parked();
        let parked = parked.load_shared(&*groups.store, &groups.reads).await?;
        let claimed = parked.and_then(|parked| match parked.origin {
            Origin::Execution(id) => self.jobs.with_fencing_token(parked, id, fencing_token),
            _ => Some(admission::with_ticket(parked, &key, fencing_token)),
        });
        let failure = if let Some(mut delivery) = claimed {
            (delivery.accepted_at, delivery.not_before) = (clock::now(), None);
            if is_further {
                delivery.priority = Priority::FurtherInGroup;
            }
            match self.queue.enqueue(vec![delivery]).await {
                Ok(()) => return Ok(true),
                // The cluster has moved to a queue with a lower limit.
                Err(failure) if failure.code == ErrorCode::PayloadTooLarge => failure,
                Err(_) => return Ok(false),
            }
        } else {
            let why = "its payload is missing from the store, or damaged";
            Failure::new(ErrorCode::Internal, Component::Store, Effect::Refused, why)
        };
        let space = &member.group.space;
        if let Some(id) = record.execution {
            // This does nothing if the job has already finished. The sweep sends the notifications.
            self.jobs
                .give_up(space, id, fencing_token, &failure)
                .await?;
        } else if groups.read(&key).await?.is_some() {
            tracing::error!(%space, function = %member.group.function_id, error = %failure, "event of a group lost");
            groups.leave(&key).await?;
        }
        Ok(true)
    }
}

impl Groups {
    /// Updates a group's head, and releases as many members as the limit allows. A timer per member queues it if this
    /// node fails to.
    async fn release_next(&self, group: &GroupId, limit: usize) -> Result<AdvancePlan, Error> {
        let prefix = group.prefix();
        let head_key = group.key(HEAD);
        retry_on_conflict!("a group", {
            let mut page = self.reads.first_page(&prefix, limit + 1).await?;
            let is_whole = page.len() <= limit;
            let has_head = page.first().is_some_and(|first| first.key == head_key);
            let head = has_head.then(|| page.remove(0));
            let before: Vec<Released> = match &head {
                Some(head) => head.decode()?,
                None => Vec::new(),
            };
            let mut step = AdvancePlan::default();
            let mut released = Vec::new();
            let last_key = page
                .last()
                .filter(|_| !is_whole)
                .map(|entry| entry.key.clone());
            for member in before {
                let key = group.key(&member.name);
                let is_present = match page.binary_search_by(|entry| entry.key.cmp(&key)) {
                    Ok(index) => {
                        page.remove(index);
                        true
                    }
                    Err(_) if last_key.as_ref().is_none_or(|last| key < *last) => false,
                    // The member sorts after this page. Look it up only if the group may be below its limit.
                    Err(_) => released.len() >= limit || self.store.get(&key).await?.is_some(),
                };
                if is_present {
                    released.push(member);
                } else {
                    let check = timers::key(member.at_ms + CHECK_AFTER_MS, &member.name);
                    step.obsolete_timers.push(check);
                }
            }
            page.truncate(limit.saturating_sub(released.len()).min(RELEASES_MAX));
            if page.is_empty() && step.obsolete_timers.is_empty() {
                return Ok(step);
            }
            let mut transaction = step.release(group, page, &mut released)?;
            let unchanged =
                head.map_or(Precondition::Absent, |head| Precondition::At(head.revision));
            transaction
                .preconditions
                .push((head_key.clone(), unchanged));
            transaction.writes.push(if released.is_empty() {
                Write::Delete(head_key.clone())
            } else {
                Write::Put(head_key.clone(), to_json(&released))
            });
            if unless_conflict(self.commits.commit(transaction).await)?.is_some() {
                return Ok(step);
            }
        })
    }
}

impl AdvancePlan {
    /// Adds waiting members to the released ones. Returns the transaction with their timers.
    fn release(
        &mut self,
        group: &GroupId,
        waiting: Vec<Entry>,
        released: &mut Vec<Released>,
    ) -> Result<Transaction, StoreError> {
        let mut transaction = Transaction::default();
        let at_ms = now_ms();
        if waiting.len() == RELEASES_MAX {
            self.next = Some(Wakeup::store(group, &mut transaction.writes));
        }
        for entry in waiting {
            let record: MemberRecord = entry.decode()?;
            let name = record.member.name.clone();
            let check = Check {
                group: group.clone(),
                name: name.clone(),
                released_at_ms: at_ms,
                is_queued: false,
            };
            transaction.writes.push(check.put(at_ms + LEASE_MS));
            let unchanged = (entry.key, Precondition::At(entry.revision));
            transaction.preconditions.push(unchanged);
            self.members.push((record, check, !released.is_empty()));
            released.push(Released { name, at_ms });
        }
        Ok(transaction)
    }
}
