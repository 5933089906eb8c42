//! The time limit of request heads. hyper uses this as its timer, and so reports when a wait for a head begins and ends. No request
//! sets a timer of the runtime: it would be created, registered, removed and freed within microseconds.
//!
//! hyper also counts an idle connection as waiting for its next head. That wait has a limit of its own, so that clients which
//! reuse connections for a minute do not send a request on one that the node is closing.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::rt;
use tokio::time::{self, Instant};

use super::open_files::Idle;

/// One connection's limit; clones share it.
#[derive(Debug, Clone)]
pub(super) struct HeadTimer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// How long the connection may wait for its first head, and for each later one.
    first: Duration,
    idle: Duration,
    /// The current wait for a head; `None` while there is none.
    wait: Mutex<Option<Wait>>,
    has_begun: AtomicBool,
}

/// The wait for one head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wait {
    since: Instant,
    is_first: bool,
}

/// The sleep that hyper holds while it waits for a head. It never ends: the connection's task enforces the limit.
#[derive(Debug)]
struct Waiting {
    shared: Arc<Shared>,
}

/// A connection is idle when two checks in a row find the same wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl HeadTimer {
    /// The timeout that hyper must be given. The deadlines that it passes are then the beginnings of its waits.
    pub(super) const HYPER_TIMEOUT: Duration = Duration::ZERO;

    /// For a new connection, with the limits of its first head and of the later ones.
    pub(super) fn new(first: Duration, idle: Duration) -> Self {
        let shared = Shared {
            first,
            idle: idle.max(first),
            wait: Mutex::default(),
            has_begun: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Waits until the connection is idle and `is_wanted` holds, and returns its wait; `None` when a head is late before that.
    pub(super) async fn wait_until_idle(&self, is_wanted: impl Fn() -> bool) -> Option<Wait> {
        loop {
            let (wait, now) = (*self.shared.wait(), Instant::now());
            let due = wait.map_or(now + self.shared.first, |wait| self.due(wait));
            time::sleep_until(due.min(now + CHECK_INTERVAL)).await;
            if wait.is_none() || *self.shared.wait() != wait {
                continue;
            }
            if Instant::now() >= due {
                return None;
            }
            if is_wanted() {
                return wait;
            }
        }
    }

    /// Continues a wait after hyper's state was dropped, and returns when it is late. So a head that trickles in gains no time.
    pub(super) fn resume(&self, wait: Wait) -> Instant {
        *self.shared.wait() = Some(wait);
        self.due(wait)
    }

    fn due(&self, wait: Wait) -> Instant {
        match wait.is_first {
            true => wait.since + self.shared.first,
            false => wait.since + self.shared.idle,
        }
    }
}

impl rt::Timer for HeadTimer {
    fn sleep(&self, _duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        self.sleep_until(self.now())
    }

    #[expect(clippy::disallowed_types, reason = "hyper's own signature")]
    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn rt::Sleep>> {
        self.shared.wait().get_or_insert_with(|| Wait {
            since: Instant::from_std(deadline),
            is_first: !self.shared.has_begun.swap(true, Ordering::Relaxed),
        });
        Box::pin(Waiting {
            shared: Arc::clone(&self.shared),
        })
    }

    #[expect(clippy::disallowed_types, reason = "hyper's own signature")]
    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

impl Idle for HeadTimer {
    fn idle_since(&self) -> Option<(Instant, bool)> {
        let wait = (*self.shared.wait())?;
        Some((wait.since, !wait.is_first))
    }
}

impl rt::Sleep for Waiting {}

impl Future for Waiting {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        *self.shared.wait() = None;
    }
}

impl Shared {
    fn wait(&self) -> std::sync::MutexGuard<'_, Option<Wait>> {
        self.wait.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
