//! Saves the separate commits that advance a group whose limit is 1. See ADR 0080.
//!
//! A job joins and leaves with a transaction that stores a timer, after which a node advances the group. Here that
//! transaction takes the group's next step itself, and needs no timer:
//!
//! | Change | State of the group | Added to the transaction |
//! |---|---|---|
//! | join | empty | the job's release |
//! | join | a member is released | the condition that this member has not left, because its end advances the group |
//! | leave | a member waits | the release of that member |
//! | leave | no member waits | the removal of the head, on the condition that no member has joined |
//!
//! In any other state, and after a conflict, the original transaction is committed instead.

use std::time::Duration;

use protocol::{Effect, ExecutionId};
use queue::{Delivery, Location, Origin};
use store::{Error as StoreError, Precondition, Revision, Transaction, Write, unless_conflict};

use super::advance::claim;
use super::check::Check;
use super::view::{GroupGuard, View, read_head, released_of};
use super::{Groups, Member, MemberRecord, Wakeup, concurrency};
use crate::node::Node;
use crate::quota_queue::QuotaQueue;

#[cfg(test)]
mod tests;

/// The size of the largest delivery that is released here. It is held in memory while its predecessor runs.
const DELIVERY_BYTES_MAX: usize = 64 << 10;

/// The size of the largest transaction that shares a commit with the queue's own writes.
const SHARED_BYTES_MAX: usize = 256 << 10;

/// How long a group is assumed to still have no waiting member. A wrong assumption costs one failed commit.
const EMPTY_FOR: Duration = Duration::from_millis(50);

/// Commits the changes of jobs in groups that run one member at a time.
pub(crate) struct SerialGroups<'a> {
    pub(crate) groups: &'a Groups,
    pub(crate) queue: QuotaQueue,
    /// See [`super::GroupedJobs::with_fencing_token`].
    pub(crate) with_fencing_token: fn(Delivery, ExecutionId, u32) -> Option<Delivery>,
}

impl SerialGroups<'_> {
    /// Tries to commit a transaction that contains [`Member::join`], without its timer. Returns `None` if nothing was
    /// written.
    pub(crate) async fn try_join(
        &self,
        member: &Member,
        (parked, fencing_token): (Delivery, u32),
        transaction: &Transaction,
        wakeup: &Wakeup,
    ) -> Result<Option<Revision>, StoreError> {
        let groups = self.groups;
        let group = &member.group;
        // Concurrent joins use their timers. A condition on the same key would keep them from sharing a commit.
        let Some(mut state) = groups.states.try_lock(group) else {
            return Ok(None);
        };
        let head = read_head(groups, group).await?;
        let mut transaction = wakeup.without_timer(transaction);
        if head.is_some() {
            let released = released_of(head.as_ref());
            let Some(running) = released.first() else {
                return Ok(None);
            };
            if let Some(view) = &mut state.view {
                view.seen_empty = None;
            }
            let is_there = (group.key(&running.name), Precondition::Present);
            transaction.preconditions.push(is_there);
            return unless_conflict(groups.commits.commit(transaction).await);
        }
        if member.bytes > DELIVERY_BYTES_MAX
            || !groups
                .reads
                .first_page(&group.prefix(), 1)
                .await?
                .is_empty()
        {
            return Ok(None);
        }
        let Some(delivery) = claim(
            parked,
            &member.key(),
            fencing_token,
            self.with_fencing_token,
        ) else {
            return Ok(None);
        };
        let mut view = View::default();
        let check = view.release(group, &member.name, &mut transaction);
        view.write_head(group, &mut transaction);
        let committed = self.commit_release(&mut state, transaction, check, delivery);
        let Some(revision) = committed.await? else {
            return Ok(None);
        };
        view.committed(revision);
        // `seen_empty` stays unset. A member may have joined between the read and this commit.
        state.view = Some(view);
        Ok(Some(revision))
    }

    /// Tries to commit a transaction that contains [`Member::leave`], together with the group's next step. Returns
    /// `None` if nothing was written.
    pub(crate) async fn try_leave(
        &self,
        member: &Member,
        transaction: &Transaction,
        wakeup: &Wakeup,
    ) -> Result<Option<Revision>, StoreError> {
        let groups = self.groups;
        let group = &member.group;
        let mut state = groups.states.lock(group).await;
        let mut view = match self.look_ahead(member, state.view.take()).await {
            Ok(view) => view,
            // The member must be able to leave whatever the state of the others.
            Err(StoreError::Damaged { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let is_next_known = view.next_delivery.is_some() || view.seen_empty.is_some();
        if !is_next_known || !runs_only(&view, member) || groups.is_held(group) {
            state.view = Some(view);
            return Ok(None);
        }
        let mut transaction = wakeup.without_timer(transaction);
        for released in view.released.drain(..) {
            let checks = groups.first_checks.take_timers(&released);
            transaction
                .writes
                .extend(checks.into_iter().map(Write::Delete));
        }
        let parked = view.next_delivery.take();
        let successor = view.release_first(&mut transaction)?;
        view.write_head(group, &mut transaction);
        let committed = match (successor, parked, view.seen_empty) {
            (Some((record, check)), Some(parked), _) => {
                let key = record.member.key();
                match claim(parked, &key, record.fencing_token, self.with_fencing_token) {
                    Some(delivery) => {
                        self.commit_release(&mut state, transaction, check, delivery)
                            .await?
                    }
                    None => None,
                }
            }
            (None, _, Some((_, newest))) => {
                let none_joined = (group.prefix(), Precondition::NoneAfter(newest));
                transaction.preconditions.push(none_joined);
                unless_conflict(groups.commits.commit(transaction).await)?
            }
            _ => None,
        };
        if let Some(revision) = committed {
            view.committed(revision);
            state.view = Some(view);
        }
        Ok(committed)
    }

    /// Reads what [`SerialGroups::try_leave`] will need, while the member runs. Returns the job that is next in line.
    pub(crate) async fn read_ahead(&self, member: &Member) -> Option<ExecutionId> {
        let mut state = self.groups.states.try_lock(&member.group)?;
        // The end of the member repeats a failed read, and reports its error.
        let view = self.look_ahead(member, state.view.take()).await.ok()?;
        match state.view.insert(view).next_delivery.as_ref()?.origin {
            Origin::Execution(id) => Some(id),
            _ => None,
        }
    }

    /// Finds the successor of a running member with its delivery, or that there is none.
    async fn look_ahead(&self, member: &Member, cached: Option<View>) -> Result<View, StoreError> {
        let groups = self.groups;
        let is_long = cached.as_ref().is_some_and(|view| view.is_long);
        let usable = cached.filter(|view| {
            let is_empty = view
                .seen_empty
                .is_some_and(|(at, _)| at.elapsed() < EMPTY_FOR);
            runs_only(view, member) && (is_empty || !view.waiting.is_empty())
        });
        let mut view = match usable {
            Some(view) => view,
            None => View::read(groups, &member.group, 1, is_long).await?,
        };
        if view.next_delivery.is_none()
            && let Some(entry) = view.waiting.front()
        {
            let next = entry.decode::<MemberRecord>()?.member;
            if next.bytes <= DELIVERY_BYTES_MAX {
                let parked = next.parked();
                view.next_delivery = parked.load_shared(&*groups.store, &groups.reads).await?;
            }
        }
        Ok(view)
    }

    /// Commits the release of a member, and queues its delivery. Returns `None` if nothing was written.
    async fn commit_release(
        &self,
        state: &mut GroupGuard<'_>,
        transaction: Transaction,
        check: Check,
        delivery: Delivery,
    ) -> Result<Option<Revision>, StoreError> {
        let groups = self.groups;
        let queue = self.queue.inner();
        if queue.location() != Location::Store || bytes_of(&transaction) > SHARED_BYTES_MAX {
            let committed = unless_conflict(groups.commits.commit(transaction).await)?;
            if committed.is_some() {
                groups.wakeups.push(check.group.clone(), None);
                state.unqueued = Some((check, delivery));
            }
            return Ok(committed);
        }
        let deliveries = vec![delivery];
        let Ok(_permits) = self.queue.admit_queued(&deliveries).await else {
            return Ok(None);
        };
        match queue.enqueue_with(deliveries, transaction).await {
            Ok(Some(revision)) => {
                groups.first_checks.note_queued(check);
                Ok(Some(revision))
            }
            Err(error) if error.effect() != Effect::Refused => Err(StoreError::Unavailable {
                why: error.to_string(),
                effect: error.effect(),
            }),
            // A full queue must not keep a job from joining or ending.
            Ok(None) | Err(_) => Ok(None),
        }
    }
}

impl Member {
    /// Whether the member's function runs one member of a group at a time.
    pub(crate) fn is_serial(&self, node: &dyn Node) -> bool {
        concurrency(node, &self.group) == Some(1)
    }
}

/// Whether the head lists this member and no other.
fn runs_only(view: &View, member: &Member) -> bool {
    view.departed.is_empty() && matches!(&view.released[..], [only] if only.name == member.name)
}

fn bytes_of(transaction: &Transaction) -> usize {
    let bytes = transaction.writes.iter().map(|write| match write {
        Write::Put(_, value) => value.len(),
        Write::Delete(_) => 0,
    });
    bytes.sum()
}
