//! Claims: records with which one node reserves a task, such as a release or a backup.
//!
//! The holder renews a claim by rewriting its record. Another node may take over once it has seen no change for the
//! claim's lifetime, so clocks are never compared. The holder's writes need a precondition on the record, because a
//! holder that lost its claim may still be running.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Revision;

/// The lifetime of a claim that [`renew_until_lost`] renews.
pub const LIFETIME: Duration = Duration::from_secs(15);

/// How often a holder rewrites its claim.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// Measures how long this node has seen a claim unchanged.
#[derive(Debug, Clone, Copy)]
pub struct ClaimTimer {
    revision: Revision,
    seen_at: Instant,
}

impl ClaimTimer {
    /// Returns the timer for a claim that was just read. The `known` timer keeps running if the claim is unchanged.
    pub fn observe(known: Option<Self>, revision: Revision) -> Self {
        let unchanged = known.filter(|known| known.revision == revision);
        unchanged.unwrap_or_else(|| Self {
            revision,
            seen_at: Instant::now(),
        })
    }

    /// The time until the claim may be taken over, unless its holder renews it.
    pub fn remaining(&self, lifetime: Duration) -> Duration {
        lifetime.saturating_sub(self.seen_at.elapsed())
    }

    /// Whether the claim may be taken over.
    pub fn has_expired(&self, lifetime: Duration) -> bool {
        self.remaining(lifetime).is_zero()
    }
}

/// Calls `renew` until it returns `false` for a lost claim. A store outage does not count as a loss.
pub async fn renew_until_lost<F: Future<Output = bool>>(mut renew: impl FnMut() -> F) {
    loop {
        sleep(RENEW_INTERVAL).await;
        if !renew().await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_new_revision_extends_a_claim() {
        let first = ClaimTimer::observe(None, Revision(1));
        sleep(RENEW_INTERVAL).await;
        let read_again = ClaimTimer::observe(Some(first), Revision(1));
        let renewed = ClaimTimer::observe(Some(first), Revision(2));
        sleep(read_again.remaining(LIFETIME)).await;
        assert!(first.has_expired(LIFETIME) && read_again.has_expired(LIFETIME));
        assert_eq!(renewed.remaining(LIFETIME), RENEW_INTERVAL);
    }
}
