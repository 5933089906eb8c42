//! Advances a group: forgets the released members that have left, and queues the next ones. Any node may do so at any time.

use futures_util::future::join_all;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use queue::{Delivery, Origin, Priority};
use store::{
    Entry, Error as StoreError, OPERATIONS_MAX, Transaction, Write, retry_on_conflict,
    unless_conflict,
};
use support::clock;

use super::check::Check;
use super::timers::deletion;
use super::view::View;
use super::{Error, GroupDispatcher, GroupId, Groups, MemberRecord, Wakeup, admission};
use crate::damaged;

/// The concurrency at which a backlog drains after its function is deleted.
const DRAIN_LIMIT: u32 = 100;

/// Members that one commit releases.
const RELEASES_MAX: usize = 40;

/// Obsolete timers that one transaction removes. They fit into a commit together with the releases.
const DELETIONS_MAX: usize = 70;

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
    /// Advances a group, and removes the timers that would have done so.
    pub(super) async fn advance(
        &self,
        group: &GroupId,
        mut timers: Vec<String>,
    ) -> Result<(), Error> {
        let groups = &self.groups;
        let limit = groups.confirmed_concurrency(&*self.node, group);
        let limit = limit.await?.unwrap_or(DRAIN_LIMIT);
        let unqueued = groups.states.lock(group).await.unqueued.take();
        if let Some((check, delivery)) = unqueued {
            // The member's check repeats a rejected delivery.
            if self.queue.enqueue(vec![delivery]).await.is_ok() {
                groups.first_checks.note_queued(check);
            }
            if limit == 1 && timers.is_empty() {
                return Ok(());
            }
        }
        if groups.defer_if_held(group, &mut timers).await? {
            return Ok(());
        }
        let step = groups.release_next(group, limit as usize, timers).await?;
        if let Some(wakeup) = step.next {
            groups.wake(wakeup);
        }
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

    /// Queues a member that has just been released.
    async fn queue_released(
        &self,
        record: MemberRecord,
        check: Check,
        is_further: bool,
    ) -> Result<(), Error> {
        if Box::pin(self.queue_member(&record, record.fencing_token, is_further)).await? {
            self.groups.first_checks.note_queued(check);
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
        let claim_job = |parked, id, token| self.jobs.with_fencing_token(parked, id, token);
        let claimed = parked.and_then(|parked| claim(parked, &key, fencing_token, claim_job));
        let failure = if let Some(mut delivery) = claimed {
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
        let Some(id) = record.execution else {
            return Box::pin(self.queue_placeholder(member, fencing_token, failure)).await;
        };
        // This does nothing if the job has already finished. The sweep sends the notifications.
        self.jobs
            .give_up(&member.group.space, id, fencing_token, &failure)
            .await?;
        Ok(true)
    }
}

impl Groups {
    /// Updates a group's head, and releases as many members as the limit allows. A timer per member queues it if this
    /// node fails to.
    async fn release_next(
        &self,
        group: &GroupId,
        limit: usize,
        mut obsolete_timers: Vec<String>,
    ) -> Result<AdvancePlan, Error> {
        let mut state = self.states.lock(group).await;
        let mut cached = state.view.take();
        retry_on_conflict!("a group", {
            let mut view = self.current_view(group, limit, cached.take()).await?;
            let len = releases_of(&view, limit).min(view.waiting.len());
            let is_damaged = |entry: &&Entry| entry.decode::<MemberRecord>().is_err();
            if let Some(member) = view.waiting.iter().take(len).find(is_damaged) {
                unless_conflict(self.set_aside(member.clone()).await)?;
                continue;
            }
            let mut step = AdvancePlan::default();
            if len == 0 && view.departed.is_empty() && view.damaged_head.is_none() {
                state.view = Some(view);
                step.obsolete_timers = obsolete_timers;
                return Ok(step);
            }
            let mut transaction = Transaction::default();
            if len == RELEASES_MAX {
                step.next = Some(Wakeup::store(group, &mut transaction.writes));
            }
            for _ in 0..len {
                let is_further = !view.released.is_empty();
                let released = view.release_first(&mut transaction)?;
                let released = released.map(|(record, check)| (record, check, is_further));
                step.members.extend(released);
            }
            if let Some(head) = view.damaged_head.take() {
                let kept = Write::Put(damaged::key(&head.key), head.value);
                transaction.writes.push(kept);
                // These members may be running already. Their checks queue those that are not.
                step.members.clear();
            }
            view.write_head(group, &mut transaction);
            for member in &view.departed {
                obsolete_timers.extend(self.first_checks.take_timers(member));
            }
            // A repeated attempt names some timers again, and a transaction may write a key only once.
            obsolete_timers.sort_unstable();
            obsolete_timers.dedup();
            let (now, later) = obsolete_timers.split_at(obsolete_timers.len().min(DELETIONS_MAX));
            let deletions = now.iter().cloned().map(Write::Delete);
            transaction.writes.extend(deletions);
            if let Some(revision) = unless_conflict(self.commits.commit(transaction).await)? {
                view.committed(revision);
                state.view = Some(view);
                step.obsolete_timers = later.to_vec();
                return Ok(step);
            }
            view.forget_waiting();
            cached = Some(view);
        })
    }

    /// Reads which members of a group have left, and all that one commit can release. Uses the cached page of a long
    /// group.
    async fn current_view(
        &self,
        group: &GroupId,
        limit: usize,
        cached: Option<View>,
    ) -> Result<View, StoreError> {
        // Looking up more released members than one request holds is slower than reading the range.
        let cached = cached.filter(|view| view.is_long && view.released.len() <= OPERATIONS_MAX);
        let Some(mut view) = cached else {
            return View::read(self, group, limit, false).await;
        };
        view.refresh(self, group).await?;
        if view.waiting.len() >= releases_of(&view, limit) {
            return Ok(view);
        }
        View::read(self, group, limit, true).await
    }
}

/// Prepares a member's parked delivery for the queue, and restarts its age. Returns `None` if it is damaged.
pub(super) fn claim(
    parked: Delivery,
    member_key: &str,
    fencing_token: u32,
    claim_job: impl FnOnce(Delivery, ExecutionId, u32) -> Option<Delivery>,
) -> Option<Delivery> {
    let mut delivery = match parked.origin {
        Origin::Execution(id) => claim_job(parked, id, fencing_token)?,
        _ => admission::with_ticket(parked, member_key, fencing_token),
    };
    (delivery.accepted_at, delivery.not_before) = (clock::now(), None);
    delivery.priority = Priority::FirstInGroup;
    Some(delivery)
}

/// How many members the next commit may release.
fn releases_of(view: &View, limit: usize) -> usize {
    limit.saturating_sub(view.released.len()).min(RELEASES_MAX)
}
