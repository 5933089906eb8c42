//! Tracks pending notifications. The write that finishes an execution sets a flag, which is cleared once its
//! notifications are queued.

use std::fmt;

use boxed_async::boxed_async;
use protocol::destination::QueuedNotification;
use protocol::{Execution, ExecutionId, Space};

use super::{Error, Executions, Record};

/// A finished execution whose destinations may need to be notified.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingNotification(pub Execution);

/// Sends notifications that the execution's own node did not send.
#[boxed_async]
pub trait CompletionNotifier: Send + Sync + fmt::Debug + 'static {
    /// Queues a notification. Returns `true` on success, or if there is no destination. Implementations log their own
    /// failures.
    async fn notify(&self, notification: PendingNotification) -> bool;
}

impl Executions {
    /// Records which notifications of an execution were queued.
    ///
    /// # Errors
    /// Fails if the store is unavailable for longer than `executions.record_timeout`. The notifications are then sent
    /// again.
    pub async fn mark_notified(
        &self,
        space: &Space,
        id: ExecutionId,
        told: Vec<QueuedNotification>,
    ) -> Result<(), Error> {
        let changed = self.change(space, id, self.settings.record_timeout, |record| {
            if !record.has_pending_notifications {
                return None;
            }
            record.has_pending_notifications = false;
            record.execution.told.clone_from(&told);
            Some(Vec::new())
        });
        changed.await.map(|_| ())
    }
}

impl Record {
    pub(super) fn pending_notification(&self) -> Option<PendingNotification> {
        self.has_pending_notifications
            .then(|| PendingNotification(self.execution.clone()))
    }
}
