//! Limits how much a pull or import writes, and cancels its blocking work when its future is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::Error;

/// The bytes that may still be written; clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Budget {
    what: &'static str,
    bytes_max: u64,
    bytes_left: Arc<AtomicU64>,
    cancelled: CancellationToken,
}

impl Budget {
    /// Creates a budget for `what`. Dropping the guard cancels it.
    pub(crate) fn new(what: &'static str, bytes_max: u64) -> (Self, DropGuard) {
        let cancelled = CancellationToken::new();
        let guard = cancelled.clone().drop_guard();
        let budget = Self {
            what,
            bytes_max,
            bytes_left: Arc::new(AtomicU64::new(bytes_max)),
            cancelled,
        };
        (budget, guard)
    }

    pub(crate) fn spend(&self, bytes: u64) -> Result<(), Error> {
        if self.cancelled.is_cancelled() {
            return Err(Error::Unavailable("the transfer was cancelled".into()));
        }
        let subtract = |left: u64| left.checked_sub(bytes);
        let left = &self.bytes_left;
        match left.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract) {
            Ok(_) => Ok(()),
            Err(_) => Err(Error::TooLarge {
                what: self.what,
                bytes_max: self.bytes_max,
            }),
        }
    }
}
