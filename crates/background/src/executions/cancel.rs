//! Cancels executions. Every node watches `cancelled/<id>`, stops its local run, and removes the delivery from its
//! queue. A requeued delivery is identified by `cancelled/<id>/<fencing token>`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::execution::Status;
use protocol::{Execution, ExecutionId, Space};
use queue::DeliveryId;
use store::{Change, Follower, WatchEvent, Write};

use super::{
    CANCELLED, Error, Executions, PendingNotification, Record, count, delivery_id, end, not_found,
    now_ms,
};

impl Executions {
    /// Cancels an execution on any node, and returns its record and any pending notification. Cancelling twice is not
    /// an error.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`], [`Error::Store`], or [`Error::Ended`] if the execution finished with another
    /// status.
    pub async fn cancel(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Option<PendingNotification>), Error> {
        let now = now_ms();
        let changed = self.change(space, id, Duration::ZERO, |record| {
            let execution = &mut record.execution;
            if execution.status.is_end() {
                return None;
            }
            end(execution, Status::Cancelled, now);
            record.has_pending_notifications = execution.callback.is_some();
            Some(marks(record, now))
        });
        let (record, is_written) = changed.await?.ok_or_else(|| not_found(space, id))?;
        let notification = record.pending_notification();
        let execution = record.execution;
        if execution.status != Status::Cancelled {
            let status = execution.status;
            return Err(Error::Ended { id, status });
        }
        if is_written {
            count(Status::Cancelled);
            // This node does not wait for the watch.
            self.running.lock().cancel(id);
            self.remove_waiting(delivery_id(id, record.fencing_token))
                .await;
        }
        Ok((execution, notification))
    }

    /// Applies the cancellations of all nodes to this one. Never returns.
    pub(super) async fn follow_cancellations(&self) {
        let (listing, mut follower) = Follower::start(&self.store, CANCELLED).await;
        let mut events = vec![WatchEvent::Reset(listing)];
        loop {
            let mut removals = Vec::new();
            for (id, fencing_token) in marked(events) {
                self.recent.forget(id);
                self.running.lock().cancel(id);
                removals.push(self.remove_waiting(delivery_id(id, fencing_token)));
            }
            join_all(removals).await;
            events = follower.next().await;
        }
    }

    /// Removes a delivery that is waiting on this node. If it is leased, or the removal fails, it is skipped later.
    pub(super) async fn remove_waiting(&self, id: DeliveryId) {
        if let Some(queue) = &self.queue
            && queue.has_waiting(id)
            && let Err(error) = queue.cancel(id).await
        {
            tracing::debug!(delivery = %id, %error, "removing the delivery of a cancelled or refused execution failed");
        }
    }
}

/// The writes that announce a cancellation. A delayed execution needs none, because no node has queued it.
fn marks(record: &Record, now: u64) -> Vec<Write> {
    if record.is_delayed {
        return Vec::new();
    }
    let id = record.execution.id;
    let fencing_token = record.fencing_token;
    let mut keys = vec![format!("{CANCELLED}{id}")];
    if fencing_token > 1 {
        keys.push(format!("{CANCELLED}{id}/{fencing_token}"));
    }
    let put = |key| Write::Put(key, Bytes::from(now.to_string()));
    keys.into_iter().map(put).collect()
}

/// The write that makes any node remove this delivery from its queue. With the token 0, the two kinds of ID are equal.
pub(crate) fn removal_mark(id: DeliveryId) -> Write {
    Write::Put(format!("{CANCELLED}{id}/0"), now_ms().to_string().into())
}

/// Extracts the execution IDs and fencing tokens of new cancellations.
fn marked(events: Vec<WatchEvent>) -> Vec<(ExecutionId, u32)> {
    let mut marked = Vec::new();
    for event in events {
        match event {
            WatchEvent::Changes { changes, .. } => {
                let puts = changes
                    .iter()
                    .filter(|change| matches!(change, Change::Put(_)));
                marked.extend(puts.filter_map(|change| parse_mark(change.key())));
            }
            WatchEvent::Reset(listing) => {
                let entries = listing.entries.iter();
                marked.extend(entries.filter_map(|entry| parse_mark(&entry.key)));
            }
        }
    }
    marked
}

fn parse_mark(key: &str) -> Option<(ExecutionId, u32)> {
    let name = key.strip_prefix(CANCELLED)?;
    let (id, fencing_token) = name.split_once('/').unwrap_or((name, "1"));
    Some((id.parse().ok()?, fencing_token.parse().ok()?))
}
