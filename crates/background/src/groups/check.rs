//! Prevents a lost delivery from blocking its group.
//!
//! A released member that makes no progress is requeued with a new fencing token, which invalidates the earlier
//! delivery. Checks back off exponentially, so a member that is merely waiting in a long queue eventually runs.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use protocol::Function;
use protocol::time::duration_ms;
use serde::{Deserialize, Serialize};
use store::{
    Entry, Error as StoreError, Precondition, Revision, Transaction, Write, unless_conflict,
};
use support::clock;

use super::timers::{self, LEASE_MS, Timer};
use super::view::{Released, read_head, released_of};
use super::{Error, GroupDispatcher, GroupId, Groups, MemberRecord, to_json};

/// The time from the release of a member to its first check, once it is in a queue.
pub(super) const CHECK_AFTER_MS: u64 = 600_000;

/// How long after its release a queued member's first check is postponed. This leaves most of [`LEASE_MS`] for the commit.
const POSTPONE_AFTER_MS: u64 = 2_000;

/// The maximum interval between checks of a queued member.
const CHECK_PAUSE_MAX_MS: u64 = 24 * 3_600_000;

/// The maximum interval between retries while the queue is full.
const OFFER_PAUSE_MAX_MS: u64 = 60_000;

/// How long after the timeout of its last attempt, and the function's own backoff, a member counts as lost.
const IDLE_MAX_MS: u64 = 3_600_000;

/// The timer of a released member.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Check {
    pub(super) group: GroupId,
    pub(super) name: String,
    pub(super) released_at_ms: u64,
    /// Whether a queue has confirmed the member's delivery.
    pub(super) is_queued: bool,
}

/// The checks of the members that this node has just queued, by member name.
///
/// A release stores a check that is due after [`LEASE_MS`], in case its node dies before it has queued the member. Most
/// members leave within seconds and delete that check, so postponing it can wait.
#[derive(Debug, Default)]
pub(super) struct FirstChecks(Mutex<HashMap<String, Check>>);

/// The result of checking a released member.
pub(crate) enum MemberState {
    /// The member has left its group.
    Gone,
    /// The member is running, or is waiting for a known reason.
    Active,
    /// The member must be requeued with this fencing token.
    Lost(u32),
}

impl Check {
    pub(super) fn put(&self, at_ms: u64) -> Write {
        let timer = Timer::Check(self.clone());
        Write::Put(timers::key(at_ms, &self.name), timer.encode())
    }

    /// Builds a transaction that replaces `timer` with this check, unless another node has leased that timer.
    pub(super) fn replacing(&self, timer: String, at_ms: u64) -> Transaction {
        Transaction {
            preconditions: vec![(timer.clone(), Precondition::Present)],
            writes: vec![Write::Delete(timer), self.put(at_ms)],
        }
    }
}

impl FirstChecks {
    /// Notes that a queue has confirmed the delivery of a released member.
    pub(super) fn note_queued(&self, check: Check) {
        self.0.lock().insert(check.name.clone(), check);
    }

    /// Forgets a member that is leaving, and returns the keys at which its check may be stored.
    pub(super) fn take_timers(&self, member: &Released) -> Vec<String> {
        let key_after = |delay_ms| timers::key(member.at_ms + delay_ms, &member.name);
        if self.0.lock().remove(&member.name).is_some() {
            vec![key_after(LEASE_MS)]
        } else if clock::now_ms() < member.at_ms + LEASE_MS {
            vec![key_after(LEASE_MS), key_after(CHECK_AFTER_MS)]
        } else {
            vec![key_after(CHECK_AFTER_MS)]
        }
    }

    fn take_due(&self, now_ms: u64) -> Vec<Check> {
        let mut checks = self.0.lock();
        let due = checks.extract_if(|_, check| check.released_at_ms + POSTPONE_AFTER_MS <= now_ms);
        due.map(|(_, check)| check).collect()
    }
}

impl Groups {
    /// Postpones the first checks of the queued members that have not left yet. If this fails, a check requeues its member
    /// with a new fencing token, unless it has started.
    pub(super) async fn postpone_first_checks(&self, now_ms: u64) -> Result<(), StoreError> {
        let mut commits = Vec::new();
        for mut check in self.first_checks.take_due(now_ms) {
            let first = timers::key(check.released_at_ms + LEASE_MS, &check.name);
            check.is_queued = true;
            let postponed = check.replacing(first, check.released_at_ms + CHECK_AFTER_MS);
            commits.push(async move { unless_conflict(self.commits.commit(postponed).await) });
        }
        try_join_all(commits).await.map(drop)
    }
}

impl GroupDispatcher {
    /// Checks a released member, and replaces its leased timer.
    pub(super) async fn check_member(
        &self,
        leased: String,
        mut check: Check,
        now_ms: u64,
    ) -> Result<(), Error> {
        let groups = &self.groups;
        let Some((record, revision)) = groups.read(&check.group.key(&check.name)).await? else {
            groups.wakeups.push(check.group, Some(leased));
            return Ok(());
        };
        // A member that was recalled waits again, and gets a new check when it is released.
        let released = released_of(read_head(groups, &check.group).await?.as_ref());
        let is_own =
            |listed: &Released| listed.name == check.name && listed.at_ms == check.released_at_ms;
        if !released.iter().any(is_own) {
            groups.wakeups.push(check.group, Some(leased));
            return Ok(());
        }
        let finding = self.examine(&record, revision, check.is_queued, now_ms);
        let state = match Box::pin(finding).await {
            // A job or workflow with a damaged record can never finish.
            Err(Error::Store(StoreError::Damaged { .. })) => {
                let key = record.member.key();
                let value = to_json(&record);
                groups
                    .set_aside(Entry {
                        key,
                        value,
                        revision,
                    })
                    .await?;
                MemberState::Gone
            }
            state => state?,
        };
        check.is_queued = match state {
            MemberState::Gone => {
                groups.leave(&record.member.key()).await?;
                groups.wakeups.push(check.group, Some(leased));
                return Ok(());
            }
            MemberState::Active => true,
            MemberState::Lost(fencing_token) => {
                metrics::counter!("hearth_group_requeues_total").increment(1);
                Box::pin(self.queue_member(&record, fencing_token, false)).await?
            }
        };
        let age_ms = now_ms.saturating_sub(check.released_at_ms);
        let pause_ms = if check.is_queued {
            age_ms.clamp(CHECK_AFTER_MS, CHECK_PAUSE_MAX_MS)
        } else {
            age_ms.clamp(LEASE_MS, OFFER_PAUSE_MAX_MS)
        };
        let next = check.replacing(leased, now_ms + pause_ms);
        unless_conflict(groups.commits.commit(next).await)?;
        Ok(())
    }

    /// Checks a member, and issues a new fencing token if it has not started an attempt recently.
    async fn examine(
        &self,
        record: &MemberRecord,
        revision: Revision,
        is_queued: bool,
        now_ms: u64,
    ) -> Result<MemberState, Error> {
        let space = &record.member.group.space;
        let function_id = &record.member.group.function_id;
        let registry = self.node.registry();
        if is_queued && registry.is_paused(space, function_id) {
            return Ok(MemberState::Active);
        }
        let registered = registry.function(space, function_id);
        let gap_ms = registered.map_or(0, |registered| {
            duration_ms(attempt_gap_max(&registered.function))
        });
        let idle_since_ms = now_ms.saturating_sub(gap_ms + IDLE_MAX_MS);
        if let Some(id) = record.execution {
            return self.jobs.examine(space, id, idle_since_ms).await;
        }
        if record.started_at_ms >= Some(idle_since_ms) {
            return Ok(MemberState::Active);
        }
        let lost_before = record.lost_attempts.unwrap_or_default();
        let lost_now = record.started_at_ms.map(|_| lost_before + 1);
        let claimed = MemberRecord {
            fencing_token: record.fencing_token + 1,
            started_at_ms: None,
            lost_attempts: lost_now.or(record.lost_attempts),
            ..record.clone()
        };
        let is_claimed = unless_conflict(self.groups.replace(&claimed, revision).await)?.is_some();
        Ok(if is_claimed {
            MemberState::Lost(claimed.fencing_token)
        } else {
            MemberState::Active
        })
    }
}

/// The maximum time between the starts of two attempts under a function's own settings, including up to 50% jitter.
fn attempt_gap_max(function: &Function) -> Duration {
    let backoff = function.delivery.as_ref().and_then(|spec| spec.backoff);
    let (_, pause_max) = backoff
        .unwrap_or_default()
        .pauses((Duration::ZERO, Duration::ZERO));
    function.limits().timeout + pause_max * 3 / 2
}
