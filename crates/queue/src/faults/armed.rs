//! The fault point at which this process kills itself.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

static ARMED: OnceLock<(String, AtomicI64)> = OnceLock::new();

/// Makes the process kill itself when it reaches this point for the `nth` time.
pub(super) fn arm(point: &str, nth: i64) {
    ARMED
        .set((point.to_owned(), AtomicI64::new(nth)))
        .expect("a process has one fault point");
}

/// Kills the process with SIGKILL if this is its fault point, so that it writes, sends and drops nothing more.
pub(crate) fn reach(point: &str) {
    let is_reached = ARMED
        .get()
        .is_some_and(|(armed, left)| armed == point && left.fetch_sub(1, Ordering::AcqRel) == 1);
    if is_reached {
        kill(Pid::this(), Signal::SIGKILL).expect("a process may kill itself");
        std::process::abort();
    }
}
