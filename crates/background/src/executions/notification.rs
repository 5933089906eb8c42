//! Notifications of ended executions: the write that ends an execution marks one as pending, until it is in a queue.

use std::fmt;

use boxed_async::boxed_async;
use protocol::destination::QueuedNotification;
use protocol::{Execution, ExecutionId, Space};

use super::{Error, Executions, Record};

/// An execution that has ended, and whose destinations may have to be notified.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingNotification(pub Execution);

/// Sends notifications that the execution's own node did not send.
#[boxed_async]
pub trait CompletionNotifier: Send + Sync + fmt::Debug + 'static {
    /// Queues the notification; true when it is in a queue or nothing is to be notified. The notifier logs its failures.
    async fn notify(&self, notification: PendingNotification) -> bool;
}

impl Executions {
    /// Records which notifications of an execution were queued.
    ///
    /// # Errors
    /// The store's, when it was unreachable for longer than `executions.record_timeout`; then the notifications are repeated.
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
    /// The pending notification, if any.
    pub(super) fn pending_notification(&self) -> Option<PendingNotification> {
        self.has_pending_notifications
            .then(|| PendingNotification(self.execution.clone()))
    }
}
