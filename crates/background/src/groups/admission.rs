//! Decides whether a grouped event may run, and records its progress until it leaves the group.
//!
//! The delivery carries a [`GroupTicket`]. An attempt starts only while the member still has the ticket's fencing
//! token, so a duplicate delivery cannot run after the next member.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::execution::Trouble;
use protocol::time::{duration_ms, unix_ms};
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use queue::delivery::attempts_exhausted;
use queue::{Attempt, Delivery, DeliveryId, GroupTicket, LeasedDelivery, Origin, Priority};
use serde::{Deserialize, Serialize};
use store::retry::OUTAGE_BACKOFF;
use store::{Error as StoreError, Precondition, Revision, Transaction, Write, unless_conflict};
use support::clock::now_ms;
use tokio::time::{Instant, sleep};

use super::timers::{self, Timer};
use super::{Groups, MemberRecord, to_json};
use crate::damaged;

/// The prefix of the [`Tombstone`]s, which are named like their members.
const TOMBSTONES: &str = "group-failures/";

/// How long a tombstone is kept once its dead letter is stored. Earlier versions need it to tell an early redrive from
/// a duplicate. The time is short because tombstones count towards no quota.
const TOMBSTONE_AGE_MS: u64 = 600_000;

/// How long a tombstone is kept otherwise, in case a crashed node returns with its embedded queue.
const TOMBSTONE_AGE_MAX_MS: u64 = 30 * 86_400_000;

/// Whether an event's group allows a delivery to run.
#[derive(Debug)]
pub(crate) enum GroupAdmission<'a> {
    /// The event is not a member: it never joined a group, or it left as a dead letter and was requeued by the queue.
    Ungrouped,
    /// The event may run.
    Admitted(Box<EventMember<'a>>),
    /// The event has already succeeded, or a newer delivery has replaced this one.
    Stale,
    /// The event failed permanently, but its node died before storing the dead letter. Or its record is damaged.
    Failed(Box<Failure>),
}

/// The group membership of an admitted event.
#[derive(Debug)]
pub(crate) struct EventMember<'a> {
    groups: &'a Groups,
    record: MemberRecord,
    /// The revision at which this attempt last read or wrote the record.
    revision: Mutex<Revision>,
    /// Whether a workflow has taken over the membership.
    is_handed_over: AtomicBool,
}

/// A temporary record that an event failed and left its group.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Tombstone {
    #[serde(rename = "claim")]
    fencing_token: u32,
    at_ms: u64,
    reason: Failure,
}

impl Groups {
    /// Decides whether an event's delivery may run.
    ///
    /// # Errors
    /// Returns a rejection that requeues the delivery if the store fails.
    pub(crate) async fn admit(
        &self,
        leased: &LeasedDelivery,
    ) -> Result<GroupAdmission<'_>, Failure> {
        match &leased.delivery.group_ticket {
            Some(ticket) => {
                Box::pin(self.read_admission(leased, &ticket.member_key, ticket.fencing_token))
                    .await
                    .map_err(|error| refusal(&error))
            }
            None => Ok(GroupAdmission::Ungrouped),
        }
    }

    /// Records why an attempt of a grouped event failed, and when the next one is due. Both are only for display.
    pub(crate) async fn record_backoff(
        &self,
        delivery: &Delivery,
        failure: &Failure,
        after: Duration,
    ) -> Result<(), StoreError> {
        let Some(ticket) = &delivery.group_ticket else {
            return Ok(());
        };
        let stored = self.read(&ticket.member_key).await?;
        let Some((record, revision)) =
            stored.filter(|(record, _)| record.fencing_token == ticket.fencing_token)
        else {
            return Ok(());
        };
        let failed = MemberRecord {
            error: Some(Box::new(Trouble::from(failure))),
            next_attempt_at_ms: Some(now_ms() + duration_ms(after)),
            ..record
        };
        self.replace(&failed, revision).await.map(drop)
    }

    /// Shortens the life of an event's tombstone, now that its dead letter is stored.
    pub(crate) async fn expire_tombstone(&self, delivery: &Delivery) -> Result<(), StoreError> {
        let Some(ticket) = &delivery.group_ticket else {
            return Ok(());
        };
        let key = &ticket.member_key;
        let tombstone = self.read_tombstone(key).await?;
        let Some(Tombstone { at_ms, .. }) =
            tombstone.filter(|tombstone| tombstone.fencing_token == ticket.fencing_token)
        else {
            return Ok(());
        };
        let late = tombstone_removal(key, at_ms + TOMBSTONE_AGE_MAX_MS);
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: vec![
                Write::Delete(late.key().to_owned()),
                tombstone_removal(key, at_ms + TOMBSTONE_AGE_MS),
            ],
        };
        self.commits.commit(transaction).await.map(drop)
    }

    /// Fails with [`StoreError::Damaged`] if the tombstone is damaged, or the member was set aside.
    async fn read_tombstone(&self, member_key: &str) -> Result<Option<Tombstone>, StoreError> {
        if let Some(entry) = self.store.get(&tombstone_key(member_key)).await? {
            return entry.decode().map(Some);
        }
        match self.store.get(&damaged::key(member_key)).await? {
            Some(_) => Err(StoreError::damaged(member_key)),
            None => Ok(None),
        }
    }

    async fn read_admission(
        &self,
        leased: &LeasedDelivery,
        key: &str,
        fencing_token: u32,
    ) -> Result<GroupAdmission<'_>, StoreError> {
        // A redrive by an earlier version resets the age, but does not set `is_redriven`.
        let queued_at_ms = now_ms().saturating_sub(duration_ms(leased.age));
        let released_at_ms = unix_ms(leased.delivery.accepted_at);
        if let Some((record, revision)) = self.read(key).await? {
            if record.fencing_token != fencing_token {
                return Ok(GroupAdmission::Stale);
            }
            return Ok(GroupAdmission::Admitted(Box::new(EventMember {
                groups: self,
                record,
                revision: Mutex::new(revision),
                is_handed_over: AtomicBool::new(false),
            })));
        }
        let tombstone = match self.read_tombstone(key).await {
            Err(StoreError::Damaged { .. }) if leased.delivery.is_redriven => None,
            // Nothing shows whether the event has run, so it is kept as a dead letter.
            Err(error @ StoreError::Damaged { .. }) => {
                return Ok(GroupAdmission::Failed(Box::new(Failure::from(&error))));
            }
            tombstone => tombstone?,
        };
        Ok(match tombstone {
            Some(tombstone) if tombstone.fencing_token != fencing_token => GroupAdmission::Stale,
            _ if leased.delivery.is_redriven => GroupAdmission::Ungrouped,
            Some(tombstone) if queued_at_ms > tombstone.at_ms => GroupAdmission::Ungrouped,
            Some(tombstone) => GroupAdmission::Failed(Box::new(Failure {
                is_last: true,
                ..tombstone.reason
            })),
            None if queued_at_ms > released_at_ms + TOMBSTONE_AGE_MS / 2 => {
                GroupAdmission::Ungrouped
            }
            None => GroupAdmission::Stale,
        })
    }
}

impl EventMember<'_> {
    /// The store key of the member's record.
    pub(crate) fn key(&self) -> String {
        self.record.member.key()
    }

    /// Checks that the event has an attempt left. This includes attempts of lost deliveries, which the queue cannot
    /// count.
    pub(crate) fn check_attempts(&self, attempt: &Attempt<'_>) -> Result<(), Failure> {
        let used = attempt.leased.attempts + self.record.lost_attempts.unwrap_or_default();
        match attempt.attempts_max {
            Some(max) if used >= max => Err(attempts_exhausted(used, max)),
            _ => Ok(()),
        }
    }

    /// Returns the member to its group if it may not run yet under this limit. Returns `true` if it did, which makes the
    /// delivery obsolete.
    pub(crate) async fn defer(&self, leased: &LeasedDelivery, limit: u32) -> Result<bool, Failure> {
        let groups = self.groups;
        let record = &self.record;
        // Its workflow is running already.
        if record.execution.is_some() {
            return Ok(false);
        }
        let released = match leased.delivery.origin {
            // A workflow's delivery has no stored priority.
            Origin::Workflow(_) => (Priority::FurtherInGroup, record.fencing_token),
            _ => (leased.delivery.priority, record.fencing_token),
        };
        let has_turn = groups.has_turn(&record.member, released, limit).await;
        if has_turn.map_err(|error| refusal(&error))? {
            return Ok(false);
        }
        let unchanged = Transaction {
            preconditions: vec![(self.key(), Precondition::At(self.revision()))],
            writes: Vec::new(),
        };
        let fencing_token = record.fencing_token + 1;
        let recalled = groups.recall(&record.member, fencing_token, leased.attempts, unchanged);
        recalled.await.map_err(requeue)?;
        Ok(true)
    }

    /// Records the start of an attempt. The function must not be called if this fails.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        let started = MemberRecord {
            started_at_ms: Some(now_ms()),
            next_attempt_at_ms: None,
            ..self.record.clone()
        };
        let written = self.groups.replace(&started, self.revision()).await;
        *self.revision.lock() = written.map_err(|error| refusal(&error))?;
        Ok(())
    }

    /// Transfers the membership to the workflow that the event started. The workflow leaves the group when it finishes.
    pub(crate) async fn hand_over(&self, workflow: ExecutionId) -> Result<(), Failure> {
        self.note_handed_over();
        // A conflict is harmless: either the workflow has finished, or another delivery will find it.
        let written = unless_conflict(self.groups.commits.commit(self.handover(workflow)).await);
        written.map(drop).map_err(|error| refusal(&error))
    }

    /// The transaction of [`EventMember::hand_over`]. Call [`EventMember::note_handed_over`] once it is committed.
    pub(crate) fn handover(&self, workflow: ExecutionId) -> Transaction {
        let linked = MemberRecord {
            execution: Some(workflow),
            ..self.record.clone()
        };
        Transaction {
            preconditions: vec![(self.key(), Precondition::At(self.revision()))],
            writes: vec![linked.put()],
        }
    }

    pub(crate) fn note_handed_over(&self) {
        self.is_handed_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_handed_over(&self) -> bool {
        self.is_handed_over.load(Ordering::Relaxed)
    }

    /// Whether an earlier attempt has handed over the membership.
    pub(crate) fn has_workflow(&self) -> bool {
        self.record.execution.is_some()
    }

    /// Leaves the group after a success, unless a workflow has taken over the membership.
    ///
    /// # Errors
    /// Fails if another attempt has started, or the store is unavailable for longer than `retry_for`. The delivery must
    /// then stay queued.
    pub(crate) async fn succeed(&self, retry_for: Duration) -> Result<(), Failure> {
        let until = Instant::now() + retry_for;
        let mut backoff = OUTAGE_BACKOFF;
        if self.is_handed_over() {
            return Ok(());
        }
        loop {
            match self.leave(Vec::new()).await {
                Ok(()) => return Ok(()),
                Err(StoreError::Unavailable { .. }) if Instant::now() < until => {}
                Err(error @ StoreError::Precondition { .. }) => return Err(refusal(&error)),
                Err(error) => {
                    // The function has run, so the attempt counts.
                    return Err(Failure {
                        effect: Effect::Interrupted,
                        ..refusal(&error)
                    });
                }
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// Leaves the group before the delivery becomes a dead letter. The delivery must stay queued if this fails.
    pub(crate) async fn fail(&self, reason: &Failure) -> Result<(), Failure> {
        let key = self.key();
        let at_ms = now_ms();
        let tombstone = Tombstone {
            fencing_token: self.record.fencing_token,
            at_ms,
            reason: reason.clone(),
        };
        let writes = vec![
            Write::Put(tombstone_key(&key), to_json(&tombstone)),
            tombstone_removal(&key, at_ms + TOMBSTONE_AGE_MAX_MS),
        ];
        self.leave(writes).await.map_err(|error| refusal(&error))
    }

    async fn leave(&self, mut writes: Vec<Write>) -> Result<(), StoreError> {
        let wakeup = self.record.member.leave(&mut writes);
        let transaction = Transaction {
            preconditions: vec![(self.key(), Precondition::At(self.revision()))],
            writes,
        };
        self.groups.commits.commit(transaction).await?;
        self.groups.wake(wakeup);
        Ok(())
    }

    fn revision(&self) -> Revision {
        *self.revision.lock()
    }
}

/// Prepares an event's parked delivery for the queue. Each fencing token yields a different delivery ID.
pub(super) fn with_ticket(parked: Delivery, key: &str, fencing_token: u32) -> Delivery {
    let ticket = GroupTicket {
        member_key: key.to_owned(),
        fencing_token,
    };
    Delivery {
        id: delivery_id(parked.id, fencing_token),
        group_ticket: Some(Box::new(ticket)),
        ..parked
    }
}

/// The ID that an event's parked delivery has in a queue.
pub(super) fn delivery_id(parked: DeliveryId, fencing_token: u32) -> DeliveryId {
    let id = u128::from_be_bytes(parked.into_bytes()) ^ u128::from(fencing_token.saturating_sub(1));
    DeliveryId::from_bytes(id.to_be_bytes())
}

fn tombstone_key(member_key: &str) -> String {
    let (_, name) = member_key.rsplit_once('/').unwrap_or_default();
    format!("{TOMBSTONES}{name}")
}

/// The write of the timer that removes the tombstone of a member at this time.
fn tombstone_removal(member_key: &str, at_ms: u64) -> Write {
    let (_, name) = member_key.rsplit_once('/').unwrap_or_default();
    let removal = Timer::Remove(vec![tombstone_key(member_key)]);
    let timer = timers::key(at_ms, &format!("{name}.failure"));
    Write::Put(timer, removal.encode())
}

/// Converts a store error to a rejection, which requeues the delivery without using an attempt.
fn refusal(error: &StoreError) -> Failure {
    let code = match error {
        StoreError::Precondition { .. } => ErrorCode::Overloaded,
        _ => ErrorCode::StoreUnavailable,
    };
    Failure::new(code, Component::Store, Effect::Refused, error.to_string())
}

/// Converts an error from before the function was called, so that it requeues the delivery without using an attempt.
pub(crate) fn requeue(error: impl Into<Failure>) -> Failure {
    Failure {
        effect: Effect::Refused,
        ..error.into()
    }
}
