//! How long a node waits for the store, and how it pauses between attempts.

use std::time::Duration;

use support::Backoff;
use tokio::time::sleep;

/// How long a read waits for an unreachable store, when the node can use its own copy instead: the timeout of
/// [`super::Store::get_within`].
pub const STORE_TIMEOUT: Duration = Duration::from_millis(500);

/// The pauses between attempts to reach the store.
pub const OUTAGE_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), PAUSE_MAX);

/// The longest pause between two attempts.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pauses between attempts to change a record that other nodes change too.
const CONFLICT_BACKOFF: Backoff =
    Backoff::capped(Duration::from_micros(500), Duration::from_millis(50));

/// Sleeps after a commit failed on a precondition. Attempts count from 0.
pub async fn pause_after_conflict(attempt: u32) {
    sleep(CONFLICT_BACKOFF.pause_at(attempt)).await;
}
