//! Records when a job's backoff ends, and ends the backoff of a job or a grouped event on request.
//!
//! The delivery waits in the queue of an unknown node. A request below `execution-wakeups/` reaches all nodes, and the
//! one that has the delivery makes it due. The delivery stays the same, so the work cannot run twice.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::execution::Status;
use protocol::time::duration_ms;
use protocol::{ExecutionId, Space};
use queue::{DeliveryId, Queue};
use serde::{Deserialize, Serialize};
use store::{Error as StoreError, Revision, Transaction, Write};

use super::{Error, Executions, PAGE, Record, delivery_id, now_ms};
use crate::content::InputExcerpt;
use crate::groups::StoredMember;
use crate::mirror::Mirror;

const WAKEUPS: &str = "execution-wakeups/";

/// How long a request waits for a node that has the delivery, which may be moving between nodes.
const WAKEUP_AGE_MAX_MS: u64 = 600_000;

/// A request to end the backoff that follows an attempt.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WakeupRequest {
    delivery: String,
    after: FailedAttempt,
    at_ms: u64,
}

/// Identifies an attempt, so that a late request does not shorten the backoff of a later one.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum FailedAttempt {
    Job {
        space: Space,
        id: ExecutionId,
        number: u32,
    },
    /// Each attempt of an event rewrites its member when it starts, and when it fails.
    Event {
        member: String,
        revision: Revision,
        /// Identifies the attempt. Without it, `revision` does.
        #[serde(default)]
        started_at_ms: Option<u64>,
    },
}

impl Executions {
    /// Records when the next attempt of a job is due, and its input. Both are only for display, so a failure is ignored.
    pub(crate) async fn record_backoff(
        &self,
        space: &Space,
        id: ExecutionId,
        after: Duration,
        input: Option<InputExcerpt>,
    ) {
        let at_ms = now_ms() + duration_ms(after);
        let changed = self.change(space, id, Duration::ZERO, |record| {
            record.set_next_attempt(at_ms).then(|| {
                record.input = input.clone().map(Box::new);
                Vec::new()
            })
        });
        if let Err(error) = changed.await {
            tracing::debug!(execution = %id, %error, "cannot record the time of the next attempt");
        }
    }

    /// Makes the next attempt of a job due now. Returns its status. Does nothing unless it is in backoff.
    pub(super) async fn end_backoff(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<Status>, Error> {
        let now = now_ms();
        let changed = self.change(space, id, Duration::ZERO, |record| {
            record
                .set_next_attempt(now)
                .then(|| vec![record.wakeup(now)])
        });
        Ok(changed.await?.map(|(record, _)| record.execution.status))
    }

    /// Makes the next attempt of a grouped event due now, or as soon as its running attempt has failed.
    pub(crate) async fn end_event_backoff(
        &self,
        member: &StoredMember,
        delivery: DeliveryId,
    ) -> Result<(), StoreError> {
        let request = WakeupRequest {
            delivery: delivery.to_string(),
            after: FailedAttempt::Event {
                member: member.key(),
                revision: member.revision(),
                started_at_ms: member.started_at_ms(),
            },
            at_ms: now_ms(),
        };
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: vec![request.put()],
        };
        self.commits.commit(transaction).await.map(drop)
    }

    /// Applies the requests of all nodes to this node's queue. Never returns.
    pub(crate) async fn follow_wakeups(&self, queue: &dyn Queue) {
        let mut mirror = Mirror::<WakeupRequest>::start(&self.store, WAKEUPS).await;
        loop {
            let mut applying = Vec::new();
            for (entry, request) in mirror.records() {
                let is_expired = now_ms().abs_diff(request.at_ms) > WAKEUP_AGE_MAX_MS;
                let is_here = request.delivery().is_some_and(|id| queue.has_waiting(id));
                if applying.len() < PAGE && (is_expired || is_here) {
                    applying.push(self.apply_wakeup(queue, &entry.key, request));
                }
            }
            if let Some(error) = join_all(applying).await.into_iter().find_map(Result::err) {
                tracing::debug!(%error, "ending a backoff failed, retrying");
            }
            mirror.refresh().await;
        }
    }

    async fn apply_wakeup(
        &self,
        queue: &dyn Queue,
        key: &str,
        request: &WakeupRequest,
    ) -> Result<(), StoreError> {
        if let Some(delivery) = request.delivery()
            && self.is_latest(&request.after).await?
        {
            queue.promote(delivery);
        }
        let removal = Transaction {
            preconditions: Vec::new(),
            writes: vec![Write::Delete(key.to_owned())],
        };
        self.commits.commit(removal).await.map(drop)
    }

    async fn is_latest(&self, attempt: &FailedAttempt) -> Result<bool, StoreError> {
        Ok(match attempt {
            FailedAttempt::Job { space, id, number } => {
                self.read_intact(space, *id).await?.is_some_and(|stored| {
                    let execution = &stored.record.execution;
                    // The delivery of a failed job remains while it holds the payload.
                    let is_waiting = matches!(
                        execution.status,
                        Status::Queued | Status::Failed | Status::Expired
                    );
                    is_waiting && execution.attempts_made == *number
                })
            }
            FailedAttempt::Event {
                member,
                revision,
                started_at_ms,
            } => {
                let stored = self.store.get(member).await?;
                let stored = stored.as_ref().and_then(StoredMember::parse);
                stored.is_some_and(|stored| match started_at_ms {
                    Some(_) => stored.started_at_ms() == *started_at_ms,
                    None => stored.revision() == *revision,
                })
            }
        })
    }
}

impl WakeupRequest {
    fn delivery(&self) -> Option<DeliveryId> {
        self.delivery.parse().ok()
    }

    /// Each attempt has its own key, so that removing an earlier request cannot remove this one.
    fn put(&self) -> Write {
        let attempt = match &self.after {
            FailedAttempt::Job { number, .. } => u64::from(*number),
            FailedAttempt::Event { revision, .. } => revision.0,
        };
        let key = format!("{WAKEUPS}{}/{attempt}", self.delivery);
        let value = serde_json::to_vec(self).expect("a request can be serialized");
        Write::Put(key, value.into())
    }
}

impl Record {
    /// The write that asks the node with the execution's delivery to make it due.
    pub(super) fn wakeup(&self, at_ms: u64) -> Write {
        let execution = &self.execution;
        let request = WakeupRequest {
            delivery: delivery_id(execution.id, self.fencing_token).to_string(),
            after: FailedAttempt::Job {
                space: execution.space.clone(),
                id: execution.id,
                number: execution.attempts_made,
            },
            at_ms,
        };
        request.put()
    }

    /// Returns `false`, and changes nothing, unless the execution is in backoff.
    fn set_next_attempt(&mut self, at_ms: u64) -> bool {
        let is_in_backoff = self.execution.is_in_backoff();
        if is_in_backoff && let Some(last) = self.execution.attempts.last_mut() {
            last.next_attempt_at_ms = Some(at_ms);
        }
        is_in_backoff
    }
}
