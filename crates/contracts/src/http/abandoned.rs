//! Keeps count of the calls that a server may still be running after their callers have left. See docs/adr/0003.

use std::fmt;
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// One in this many slots may be spent on telling the server that a caller has left.
const SLOTS_PER_CANCELLATION: u32 = 20;

/// The abandoned calls of one instance.
///
/// Only its response shows that a server has finished a call, so the connection normally stays open. Closing it lets the
/// server cancel the call, but many servers keep working, so the slot then stays taken until the call's timeout.
pub(super) struct AbandonedCalls {
    count: AtomicU32,
    cancellations: Arc<Semaphore>,
    closing: CancellationToken,
    on_slot_freed: OnceLock<Box<dyn Fn() + Send + Sync>>,
    tasks: TaskTracker,
}

impl AbandonedCalls {
    pub(super) fn new(concurrency: u32) -> Arc<Self> {
        let cancellations_max = (concurrency / SLOTS_PER_CANCELLATION) as usize;
        Arc::new(Self {
            count: AtomicU32::new(0),
            cancellations: Arc::new(Semaphore::new(cancellations_max)),
            closing: CancellationToken::new(),
            on_slot_freed: OnceLock::new(),
            tasks: TaskTracker::new(),
        })
    }

    pub(super) fn count(&self) -> u32 {
        self.count.load(Ordering::Acquire)
    }

    /// Counts a call, at most `until` its timeout. `response` owns the connection, and completes when the server begins to
    /// respond or closes it.
    pub(super) fn add(
        self: &Arc<Self>,
        response: impl Future<Output = ()> + Send + 'static,
        until: Instant,
    ) {
        // The runtime may be gone while the process exits.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        self.count.fetch_add(1, Ordering::AcqRel);
        let cancellation = Arc::clone(&self.cancellations).try_acquire_owned().ok();
        let response = cancellation.is_none().then_some(response);
        let finished = async move {
            match response {
                Some(response) => response.await,
                None => pending().await,
            }
        };
        let calls = Arc::clone(self);
        let task = async move {
            let _ = timeout_at(until, calls.closing.run_until_cancelled(finished)).await;
            drop(cancellation);
            calls.count.fetch_sub(1, Ordering::AcqRel);
            if let Some(notify) = calls.on_slot_freed.get() {
                notify();
            }
        };
        self.tasks.spawn_on(task, &runtime);
    }

    /// Ends all current and future calls.
    pub(super) fn close(&self) {
        self.closing.cancel();
    }

    pub(super) fn on_slot_freed(&self, notify: Box<dyn Fn() + Send + Sync>) {
        // An instance belongs to one pool, which registers once.
        let _ = self.on_slot_freed.set(notify);
    }
}

impl fmt::Debug for AbandonedCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AbandonedCalls")
            .field("count", &self.count())
            .finish_non_exhaustive()
    }
}
