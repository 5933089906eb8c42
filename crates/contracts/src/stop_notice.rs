//! Lets a contract finish its work in an instance before the provider stops it.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Debug, Default)]
pub struct StopNotice {
    is_required: AtomicBool,
    given: CancellationToken,
    handled: CancellationToken,
}

impl StopNotice {
    /// Asks the provider for a notice.
    pub(crate) fn require(&self) {
        self.is_required.store(true, Ordering::Release);
    }

    pub fn is_required(&self) -> bool {
        self.is_required.load(Ordering::Acquire)
    }

    pub(crate) fn is_given(&self) -> bool {
        self.given.is_cancelled()
    }

    /// Gives the notice, and waits until the contract has handled it, which has a time limit. The instance must not be frozen.
    pub async fn give(&self) {
        self.given.cancel();
        self.handled.cancelled().await;
    }

    /// Waits for the notice. It counts as handled when this future or its result is dropped.
    pub(crate) async fn wait(&self) -> DropGuard {
        let guard = self.handled.clone().drop_guard();
        self.given.cancelled().await;
        guard
    }
}
