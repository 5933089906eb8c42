//! How long a node waits for the store: reads that it needs are retried until they succeed, and others fail soon when the store is
//! unreachable.

use std::time::Duration;

use support::Backoff;
use tokio::time::{Instant, sleep};

use super::{Listing, Store};
use support::failure_log::{FailureLog, FailureSummary};

/// How long a read waits for an unreachable store, when the node can use its own copy instead: the timeout of
/// [`Store::get_within`].
pub const STORE_TIMEOUT: Duration = Duration::from_millis(500);

/// The pauses between attempts to reach the store.
pub const OUTAGE_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), PAUSE_MAX);

/// The longest pause between two attempts.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pauses between attempts to change a record that other nodes change too.
const CONFLICT_BACKOFF: Backoff =
    Backoff::capped(Duration::from_micros(500), Duration::from_millis(50));

/// Sleeps after a commit failed on a precondition. Attempts count from 0.
pub async fn pause_after_conflict(attempt: u32) {
    sleep(CONFLICT_BACKOFF.pause_at(attempt)).await;
}

/// Reads all records under a prefix. Retries until that succeeds, and logs failures.
///
/// # Cancel safety
/// No state is kept: the next call starts again.
pub async fn list_with_retries(store: &dyn Store, prefix: &str) -> Listing {
    let mut backoff = OUTAGE_BACKOFF;
    let mut failures = FailureLog::default();
    loop {
        match store.list(prefix).await {
            Ok(listing) => {
                if let Some(seconds) = failures.reset(Instant::now()) {
                    tracing::info!(prefix, seconds, "the config store is reachable");
                }
                return listing;
            }
            Err(error) => {
                if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                    tracing::warn!(prefix, %error, times, seconds, "listing records of the config store failed; retrying");
                }
            }
        }
        backoff.sleep().await;
    }
}
