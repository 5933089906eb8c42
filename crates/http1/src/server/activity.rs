//! Whether a connection is serving a request or waiting for one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Connection state shared with the code that enforces timeouts and shutdown.
#[derive(Debug)]
pub struct Activity {
    wait: Mutex<Option<(Instant, bool)>>,
    is_closing: AtomicBool,
}

impl Default for Activity {
    /// Returns the state of a newly opened connection.
    fn default() -> Self {
        Self {
            wait: Mutex::new(Some((Instant::now(), false))),
            is_closing: AtomicBool::new(false),
        }
    }
}

impl Activity {
    /// Returns when the connection started waiting for a request head, and whether it has served a request before.
    /// Returns `None` during a request.
    pub fn idle_since(&self) -> Option<(Instant, bool)> {
        *self.wait.lock()
    }

    /// Resolves when the first request head takes longer than `first`, or a later one exceeds both limits. Partial
    /// input does not extend the timeout.
    pub async fn head_timeout(&self, first: Duration, idle: Duration) {
        let idle = idle.max(first);
        loop {
            let now = Instant::now();
            let due = match self.idle_since() {
                Some((since, false)) => since + first,
                Some((since, true)) => since + idle,
                None => now + idle,
            };
            if due <= now {
                return;
            }
            sleep_until(due).await;
        }
    }

    /// Makes the current request the last one. Returns whether there is one; if not, the caller drops the connection. Must be called
    /// in the task that serves it.
    pub fn close_after_request(&self) -> bool {
        self.is_closing.store(true, Ordering::Relaxed);
        self.idle_since().is_none()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    pub(super) fn begin_request(&self) {
        *self.wait.lock() = None;
    }

    pub(super) fn end_request(&self) {
        *self.wait.lock() = Some((Instant::now(), true));
    }
}
