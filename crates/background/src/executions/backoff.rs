//! Records when a job's backoff ends, and ends it early on request.
//!
//! The job's delivery waits in the queue of an unknown node. A request at `execution-wakeups/<id>/<attempts>` reaches
//! all nodes, and the one that has the delivery makes it due. The delivery stays the same, so the job cannot run twice.

use std::time::Duration;

use config::store::{Error as StoreError, Transaction, Write};
use futures_util::future::join_all;
use protocol::execution::Status;
use protocol::time::duration_ms;
use protocol::{ExecutionId, Space};
use queue::Queue;
use serde::{Deserialize, Serialize};

use super::{Error, Executions, PAGE, Record, delivery_id, now_ms};
use crate::mirror::Mirror;

const WAKEUPS: &str = "execution-wakeups/";

/// How long a request waits for a node that has the delivery, which may be moving between nodes.
const WAKEUP_AGE_MAX_MS: u64 = 600_000;

/// A request to end the backoff that follows an attempt.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WakeupRequest {
    space: Space,
    id: ExecutionId,
    #[serde(rename = "claim")]
    fencing_token: u32,
    attempts_made: u32,
    at_ms: u64,
}

impl Executions {
    /// Records when the next attempt of a job is due. The time is only for display, so a failure is ignored.
    pub(crate) async fn record_backoff(&self, space: &Space, id: ExecutionId, after: Duration) {
        let at_ms = now_ms() + duration_ms(after);
        let changed = self.change(space, id, Duration::ZERO, |record| {
            record.set_next_attempt(at_ms).then(Vec::new)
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

    /// Applies the requests of all nodes to this node's queue. Never returns.
    pub(crate) async fn follow_wakeups(&self, queue: &dyn Queue) {
        let mut mirror = Mirror::<WakeupRequest>::start(&self.store, WAKEUPS).await;
        loop {
            let mut applying = Vec::new();
            for (entry, request) in mirror.records() {
                let is_expired = now_ms().abs_diff(request.at_ms) > WAKEUP_AGE_MAX_MS;
                let delivery = delivery_id(request.id, request.fencing_token);
                if applying.len() < PAGE && (is_expired || queue.has_waiting(delivery)) {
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
        // A late request must not shorten the backoff of a later attempt.
        let stored = self.read(&request.space, request.id).await?;
        let is_current = stored.is_some_and(|stored| {
            let execution = &stored.record.execution;
            execution.status == Status::Queued && execution.attempts_made == request.attempts_made
        });
        if is_current {
            queue.promote(delivery_id(request.id, request.fencing_token));
        }
        let removal = Transaction {
            preconditions: Vec::new(),
            writes: vec![Write::Delete(key.to_owned())],
        };
        self.commits.commit(removal).await.map(drop)
    }
}

impl Record {
    /// The write that asks the node with the execution's delivery to make it due.
    fn wakeup(&self, at_ms: u64) -> Write {
        let request = WakeupRequest {
            space: self.execution.space.clone(),
            id: self.execution.id,
            fencing_token: self.fencing_token,
            attempts_made: self.execution.attempts_made,
            at_ms,
        };
        let key = format!("{WAKEUPS}{}/{}", request.id, request.attempts_made);
        let value = serde_json::to_vec(&request).expect("a request can be serialized");
        Write::Put(key, value.into())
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
