//! Brings accepted work into its group, or back into it. See ADR 0080.
//!
//! - Repaired work *joins at the end*.
//! - Work that was queued while its function had no limit is *adopted* when it is leased. It gets the place that it would
//!   have had, which is ahead of newer members.
//! - A released member is *recalled* when it is leased, if the limit was lowered or adopted members are now ahead of it.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use queue::{Delivery, DeliveryId, Priority};
use store::{Error as StoreError, Precondition, Transaction, Write, retry_on_conflict};
use support::clock::now_ms;
use tokio::time::{Instant, sleep_until};

use super::timers::{self, Timer};
use super::view::{HEAD, Released, read_head, released_of};
use super::{
    Error, GroupId, Groups, Member, MemberRecord, Position, Wakeup, function_prefix, to_json,
};
use crate::node::Node;
use crate::parked;

/// The prefix of the position at which each function's limit was last removed over a backlog.
const LIFTS: &str = "group-lifts/";

/// The prefix of the receipts for deliveries that have joined a group. They keep a repeated move from adding a second
/// member.
const RECEIPTS: &str = "group-rejoins/";
const RECEIPT_AGE_MS: u64 = 600_000;

/// How long a released member waits after an adoption, while this and other nodes adopt earlier work from their queues.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long after an adoption each of the function's members is checked before it runs.
const RECENT_FOR: Duration = Duration::from_mins(1);

/// How long work stays in the queue before it tries again to join a full group.
const FULL_PAUSE: Duration = Duration::from_secs(10);

/// When this node last adopted work, by function.
#[derive(Debug, Default)]
pub(super) struct RecentAdoptions(Mutex<HashMap<(Space, FunctionId), Instant>>);

/// The uncommitted membership of a delivery.
pub(crate) struct PreparedMember {
    pub(crate) key: String,
    pub(crate) transaction: Transaction,
    pub(crate) wakeup: Wakeup,
}

/// Where accepted work joins its group.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Place {
    End,
    /// Among the other members, by this time of acceptance.
    AcceptedAt(SystemTime),
}

impl Groups {
    /// Adds an event to its group under a new delivery ID, unless this delivery has joined before. The caller then removes
    /// it from the queue or the dead letters. `attempts` are those that it has used.
    pub(crate) async fn move_event(
        &self,
        group: &GroupId,
        delivery: Delivery,
        place: Place,
        attempts: u32,
    ) -> Result<(), Error> {
        let receipt = format!("{RECEIPTS}{}", delivery.id);
        let expiry = timers::key(
            now_ms() + RECEIPT_AGE_MS,
            &format!("{}.rejoin", delivery.id),
        );
        let delivery = Delivery {
            id: DeliveryId::random(),
            priority: Priority::Normal,
            group_ticket: None,
            is_redriven: false,
            ..delivery
        };
        let prepared = self
            .prepare_member(group, &delivery, place, attempts)
            .await?;
        let mut transaction = prepared.transaction;
        transaction
            .preconditions
            .push((receipt.clone(), Precondition::Absent));
        transaction.writes.extend([
            Write::Put(receipt.clone(), Bytes::new()),
            Write::Put(expiry, Timer::Remove(vec![receipt.clone()]).encode()),
        ]);
        let committed = match place {
            Place::End => self
                .commits
                .commit(transaction)
                .await
                .map(drop)
                .map_err(Error::from),
            Place::AcceptedAt(_) => self.commit_with_head(group, transaction, None).await,
        };
        match committed {
            Ok(()) => self.wake(prepared.wakeup),
            Err(Error::Store(StoreError::Precondition { key })) if key == receipt => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Builds the transaction that parks a delivery as a new member. It is released with a ticket, like an event.
    pub(crate) async fn prepare_member(
        &self,
        group: &GroupId,
        delivery: &Delivery,
        place: Place,
        attempts: u32,
    ) -> Result<PreparedMember, Error> {
        let encoded = delivery.encode();
        parked::check_size(encoded.len(), usize::MAX)?;
        let name = match place {
            Place::End => self.next_position().await?.name(0, delivery.id),
            Place::AcceptedAt(time) => self.backdated_name(group, time, delivery.id).await?,
        };
        let member = Member {
            group: group.clone(),
            name,
            bytes: encoded.len(),
            delayed: None,
        };
        let mut transaction = self.park(&member, &encoded).await?;
        let record = MemberRecord {
            member,
            fencing_token: 1,
            execution: None,
            started_at_ms: None,
            lost_attempts: (attempts > 0).then_some(attempts),
            error: None,
            next_attempt_at_ms: None,
        };
        transaction.writes.push(record.put());
        Ok(PreparedMember {
            key: record.member.key(),
            wakeup: Wakeup::store(group, &mut transaction.writes),
            transaction,
        })
    }

    /// The name for adopted work. It sorts after the members from before the limit was removed, and before all that
    /// joined since it was set again.
    pub(crate) async fn backdated_name(
        &self,
        group: &GroupId,
        accepted_at: SystemTime,
        id: impl Display,
    ) -> Result<String, StoreError> {
        self.adoptions.record(group);
        let key = lift_key(&group.space, &group.function_id);
        let lift = self.reads.get(&key).await?;
        let position = lift.and_then(|entry| entry.decode::<Position>().ok());
        Ok(position.unwrap_or_default().name_by_time(accepted_at, id))
    }

    /// Stores the current position for a function whose limit was removed, if it has a backlog.
    pub(super) async fn record_lift(
        &self,
        node: &dyn Node,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<(), Error> {
        let key = lift_key(space, function_id);
        let prefix = function_prefix(space, function_id);
        if self.store.list_page(&prefix, None, 1).await?.is_empty() {
            self.store.delete(&key, None).await?;
            return Ok(());
        }
        let position = self.next_position().await?;
        // On a node that lags, the limit may be back already.
        if self
            .confirmed_limit(node, space, function_id)
            .await?
            .is_none()
        {
            self.store.put(&key, to_json(&position), None).await?;
        }
        Ok(())
    }

    /// Whether a member that was released with this priority and fencing token may still run under the current limit.
    /// This reads nothing for a member that was released alone, unless the function has just had work adopted.
    pub(crate) async fn has_turn(
        &self,
        member: &Member,
        (priority, fencing_token): (Priority, u32),
        limit: u32,
    ) -> Result<bool, StoreError> {
        let group = &member.group;
        let limit = limit as usize;
        let is_further = priority == Priority::FurtherInGroup;
        if let Some(adopted_at) = self.adoptions.latest(group) {
            sleep_until(adopted_at + SETTLE_TIME).await;
        } else if !is_further && fencing_token == 1 {
            return Ok(true);
        } else if limit > 1 {
            let released = released_of(read_head(self, group).await?.as_ref());
            if released.len() <= limit && released.iter().any(|listed| listed.name == member.name) {
                return Ok(true);
            }
        }
        let prefix = group.prefix();
        let head_key = group.key(HEAD);
        let key = member.key();
        let range = (Some(head_key.as_str()), key.as_str());
        let ahead = self.store.list_range(&prefix, range, limit).await?;
        Ok(ahead.len() < limit)
    }

    /// Makes a released member wait again, with a new fencing token. The transaction must fail if the member has changed.
    /// `attempts` are those that an event's delivery has used.
    pub(crate) async fn recall(
        &self,
        member: &Member,
        fencing_token: u32,
        attempts: u32,
        mut transaction: Transaction,
    ) -> Result<(), Error> {
        let Some((record, _)) = self.read(&member.key()).await? else {
            return Ok(());
        };
        let used = record.lost_attempts.unwrap_or_default() + attempts;
        let waiting = MemberRecord {
            fencing_token,
            started_at_ms: None,
            lost_attempts: (used > 0).then_some(used),
            ..record
        };
        transaction.writes.push(waiting.put());
        let wakeup = Wakeup::store(&member.group, &mut transaction.writes);
        self.commit_with_head(&member.group, transaction, Some(&member.name))
            .await?;
        self.wake(wakeup);
        Ok(())
    }

    /// Commits a change to the front of a group. Also rewrites its head, without the `recalled` member, so that every node
    /// discards its cached view.
    pub(crate) async fn commit_with_head(
        &self,
        group: &GroupId,
        transaction: Transaction,
        recalled: Option<&str>,
    ) -> Result<(), Error> {
        let head_key = group.key(HEAD);
        let mut state = self.states.lock(group).await;
        state.view = None;
        retry_on_conflict!("a group", {
            let mut attempt = transaction.clone();
            if let Some(head) = read_head(self, group).await?
                && let Ok(mut released) = head.decode::<Vec<Released>>()
            {
                let is_recalled = |name: &str| Some(name) == recalled;
                for listed in released.extract_if(.., |listed| is_recalled(&listed.name)) {
                    let checks = self.first_checks.take_timers(&listed);
                    attempt.writes.extend(checks.into_iter().map(Write::Delete));
                }
                attempt
                    .preconditions
                    .push((head.key, Precondition::At(head.revision)));
                attempt.writes.push(if released.is_empty() {
                    Write::Delete(head_key.clone())
                } else {
                    Write::Put(head_key.clone(), to_json(&released))
                });
            }
            if attempt.writes.is_empty() {
                return Ok(());
            }
            match self.commits.commit(attempt).await {
                Ok(_) => return Ok(()),
                Err(StoreError::Precondition { key }) if key == head_key => {}
                Err(error) => return Err(error.into()),
            }
        })
    }
}

impl RecentAdoptions {
    fn record(&self, group: &GroupId) {
        let function = (group.space.clone(), group.function_id.clone());
        self.0.lock().insert(function, Instant::now());
    }

    fn latest(&self, group: &GroupId) -> Option<Instant> {
        let mut adoptions = self.0.lock();
        if adoptions.is_empty() {
            return None;
        }
        adoptions.retain(|_, at| at.elapsed() < RECENT_FOR);
        let function = (group.space.clone(), group.function_id.clone());
        adoptions.get(&function).copied()
    }
}

impl Error {
    /// Postpones a queued delivery for which its groups have no storage. Waiting at the front of the queue would block
    /// the members behind it, which free that storage.
    pub(crate) fn postpone_if_full(self) -> Self {
        match self {
            Self::Failed(failure) if failure.code == ErrorCode::Overloaded => {
                postponed(&failure.message, FULL_PAUSE).into()
            }
            error => error,
        }
    }
}

/// The failure that retries a delivery after a pause, without using an attempt or delaying other deliveries.
pub(crate) fn postponed(why: &str, pause: Duration) -> Failure {
    Failure {
        retry_after_ms: Some(duration_ms(pause)),
        ..Failure::new(
            ErrorCode::Overloaded,
            Component::Store,
            Effect::Refused,
            why,
        )
    }
}

/// The pause of a failure that [`postponed`] made.
pub(crate) fn postponement(failure: &Failure) -> Option<Duration> {
    let is_own = failure.code == ErrorCode::Overloaded && failure.component == Component::Store;
    let pause_ms = failure.retry_after_ms.filter(|_| is_own)?;
    Some(Duration::from_millis(pause_ms))
}

fn lift_key(space: &Space, function_id: &FunctionId) -> String {
    format!("{LIFTS}{space}/{function_id}")
}
