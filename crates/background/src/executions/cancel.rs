//! Cancels executions. Every node watches `cancelled/<id>`, stops its local run, and removes the delivery from its
//! queue. A requeued delivery is identified by `cancelled/<id>/<fencing token>`.
//!
//! A running job is cancelled in two steps. `cancelled/<id>/stop/<space>` makes the node with its instance stop the run. The
//! node that holds its delivery then records the end.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::execution::Status;
use protocol::{Execution, ExecutionId, Space};
use queue::DeliveryId;
use store::{Change, Follower, WatchEvent, Write};

use super::{
    CANCELLED, Error, Executions, PendingNotification, Record, concurrent_change, count,
    delivery_id, end, not_found, now_ms,
};

/// What a key below `cancelled/` asks for, besides stopping the execution's run.
#[derive(Debug)]
enum Mark {
    /// Remove the delivery with this fencing token.
    Remove(u32),
    /// Record the end of the run, in this space.
    Stop(Space),
}

impl Executions {
    /// Cancels an execution on any node, and returns its record and any pending notification. A running job keeps its status
    /// until its run has ended. Cancelling twice is not an error.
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
            if record.execution.status.is_end() {
                return None;
            }
            if !self.will_report_end(record) {
                return Some(record.end_cancelled(now));
            }
            record.execution.cancel_requested_at_ms.get_or_insert(now);
            let key = format!("{CANCELLED}{id}/stop/{space}");
            Some(vec![Write::Put(key, now.to_string().into())])
        });
        let (record, is_written) = changed.await?.ok_or_else(|| not_found(space, id))?;
        let notification = record.pending_notification();
        let execution = record.execution;
        let status = execution.status;
        if status.is_end() && status != Status::Cancelled {
            return Err(Error::Ended { id, status });
        }
        if is_written {
            // This node does not wait for the watch.
            self.stop_here(id);
        }
        if is_written && status == Status::Cancelled {
            count(Status::Cancelled);
            self.remove_waiting(delivery_id(id, record.fencing_token))
                .await;
        }
        Ok((execution, notification))
    }

    /// Marks a job as cancelled after its run has ended, and returns its pending notification. Does nothing if the job has
    /// already finished.
    ///
    /// # Errors
    /// Fails if the job was not cancelled, so that its delivery is kept, or if the store is unavailable for longer than
    /// `executions.record_timeout`.
    pub(crate) async fn finish_cancel(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<PendingNotification>, Error> {
        let changed = self.change(space, id, self.settings.record_timeout, |record| {
            let is_cancelling = record.execution.is_cancelling();
            is_cancelling.then(|| record.end_cancelled(now_ms()))
        });
        match changed.await? {
            Some((record, true)) => {
                count(Status::Cancelled);
                Ok(record.pending_notification())
            }
            Some((record, false)) if !record.execution.status.is_end() => {
                Err(concurrent_change().into())
            }
            _ => Ok(None),
        }
    }

    /// Applies the cancellations of all nodes to this one. Never returns.
    pub(super) async fn follow_cancellations(&self) {
        let (listing, mut follower) = Follower::start(&self.store, CANCELLED).await;
        let mut events = vec![WatchEvent::Reset(listing)];
        loop {
            let marks = marked(events).into_iter();
            join_all(marks.map(|(id, mark)| self.apply_mark(id, mark))).await;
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

    /// Whether the execution is a running job whose node will record the end of its run.
    fn will_report_end(&self, record: &Record) -> bool {
        let holder = record.holder().filter(|_| !record.is_synchronous);
        let both = self.node.as_ref().zip(holder);
        both.is_some_and(|(node, holder)| node.reports_stopped_jobs(holder))
    }

    async fn apply_mark(&self, id: ExecutionId, mark: Mark) {
        self.recent.forget(id);
        let is_held_here = self.stop_here(id);
        match mark {
            Mark::Remove(fencing_token) => {
                self.remove_waiting(delivery_id(id, fencing_token)).await;
            }
            Mark::Stop(_) if is_held_here => {}
            Mark::Stop(space) => {
                if let Err(error) = Box::pin(self.finish_lost_run(&space, id)).await {
                    tracing::debug!(execution = %id, %error, "completing a cancellation failed");
                }
            }
        }
    }

    /// Stops a run on this node's instances. Returns whether this node holds the execution's delivery.
    fn stop_here(&self, id: ExecutionId) -> bool {
        if let Some(node) = &self.node {
            node.stop_job(&id.invocation_id());
        }
        self.running.lock().cancel(id)
    }

    /// Completes the cancellation of a run that this node started but no longer has, for example because it has restarted. The
    /// sweep sends the notification.
    async fn finish_lost_run(&self, space: &Space, id: ExecutionId) -> Result<(), Error> {
        let stored = self.read(space, id).await?;
        if stored.is_some_and(|stored| stored.record.holder() == Some(self.node_name())) {
            self.finish_cancel(space, id).await?;
        }
        Ok(())
    }
}

impl Record {
    /// The name of the node that has started the running attempt.
    fn holder(&self) -> Option<&str> {
        let last = self.execution.attempts.last()?;
        (self.execution.status == Status::Running).then_some(last.node.as_str())
    }

    /// Returns the writes that announce the cancellation.
    fn end_cancelled(&mut self, now: u64) -> Vec<Write> {
        end(&mut self.execution, Status::Cancelled, now);
        self.has_pending_notifications = self.execution.callback.is_some();
        marks(self, now)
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

/// Extracts the new cancellations.
fn marked(events: Vec<WatchEvent>) -> Vec<(ExecutionId, Mark)> {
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

fn parse_mark(key: &str) -> Option<(ExecutionId, Mark)> {
    let name = key.strip_prefix(CANCELLED)?;
    let (id, rest) = name.split_once('/').unwrap_or((name, "1"));
    let mark = match rest.strip_prefix("stop/") {
        Some(space) => Mark::Stop(space.parse().ok()?),
        None => Mark::Remove(rest.parse().ok()?),
    };
    Some((id.parse().ok()?, mark))
}
