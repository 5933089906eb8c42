//! Follows the records under a prefix: lists them, then reports every later change.

use std::fmt;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use metrics::Counter;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::{Instant, sleep};

use crate::retry::{OUTAGE_BACKOFF, PAUSE_MAX};
use crate::{Listing, Store, WATCH_BUFFER, Watch, WatchEvent};

/// An endless stream of the changes after a listing, which survives outages. If individual changes are unavailable, for
/// example after the store was restored or wiped, a [`WatchEvent::Reset`] replaces all known records, possibly at a
/// lower revision.
pub struct Follower(BoxStream<'static, Vec<WatchEvent>>);

struct Source {
    store: Arc<dyn Store>,
    prefix: &'static str,
    failed_listings: Counter,
}

impl Follower {
    /// Lists the records under a prefix, and starts watching them. Logs failures and retries until the store responds.
    pub async fn start(store: &Arc<dyn Store>, prefix: &'static str) -> (Listing, Self) {
        Self::start_counting(store, prefix, Counter::noop()).await
    }

    /// Like [`Follower::start`], and counts the listings that fail.
    pub async fn start_counting(
        store: &Arc<dyn Store>,
        prefix: &'static str,
        failed_listings: Counter,
    ) -> (Listing, Self) {
        let source = Source {
            store: Arc::clone(store),
            prefix,
            failed_listings,
        };
        let (listing, watch) = source.list_and_watch().await;
        // The stream keeps an unfinished `receive`, which makes `next` safe to cancel.
        let events = stream::unfold((source, watch), |(source, mut watch)| async move {
            Some((source.receive(&mut watch).await, (source, watch)))
        });
        (listing, Self(events.boxed()))
    }

    /// Waits for an event, and returns it with those that have arrived behind it, so that a burst is applied together.
    ///
    /// # Cancel safety
    /// Safe: no event is lost.
    pub async fn next(&mut self) -> Vec<WatchEvent> {
        self.0.next().await.expect("the stream has no end")
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Follower")
    }
}

impl Source {
    async fn receive(&self, watch: &mut Watch) -> Vec<WatchEvent> {
        let mut events = Vec::new();
        if watch.recv_many(&mut events, WATCH_BUFFER).await > 0 {
            return events;
        }
        // `self` keeps the store alive, so the watch task must have panicked.
        tracing::error!(prefix = self.prefix, "store watch ended; listing again");
        sleep(PAUSE_MAX).await;
        let listing;
        (listing, *watch) = self.list_and_watch().await;
        vec![WatchEvent::Reset(listing)]
    }

    async fn list_and_watch(&self) -> (Listing, Watch) {
        let prefix = self.prefix;
        let mut backoff = OUTAGE_BACKOFF;
        let mut failures = FailureLog::default();
        loop {
            match self.store.list(prefix).await {
                Ok(listing) => {
                    if let Some(seconds) = failures.reset(Instant::now()) {
                        tracing::info!(prefix, seconds, "the config store is reachable");
                    }
                    let watch = self.store.watch(prefix, listing.revision);
                    return (listing, watch);
                }
                Err(error) => {
                    self.failed_listings.increment(1);
                    if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now())
                    {
                        tracing::warn!(prefix, %error, times, seconds, "listing records of the config store failed; retrying");
                    }
                }
            }
            backoff.sleep().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::time::timeout;

    use super::*;
    use crate::MemoryStore;

    #[tokio::test(start_paused = true)]
    async fn changes_after_the_listing_arrive_together() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        store.put("a/1", "".into(), None).await.unwrap();
        let (listing, mut follower) = Follower::start(&store, "a/").await;
        assert_eq!(listing.entries.len(), 1);
        assert!(timeout(PAUSE_MAX, follower.next()).await.is_err());
        for key in ["a/2", "b/1", "a/3"] {
            store.put(key, "".into(), None).await.unwrap();
        }
        sleep(PAUSE_MAX).await;
        assert_eq!(follower.next().await.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn ended_watch_is_replaced_after_a_reset() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        store.put("a/1", "".into(), None).await.unwrap();
        let source = Source {
            store: Arc::clone(&store),
            prefix: "a/",
            failed_listings: Counter::noop(),
        };
        let (_, mut watch) = tokio::sync::mpsc::channel(1);
        let listing = store.list("a/").await.unwrap();
        assert_eq!(
            source.receive(&mut watch).await,
            [WatchEvent::Reset(listing)]
        );
        store.delete("a/1", None).await.unwrap();
        let events = source.receive(&mut watch).await;
        assert_matches!(events[..], [WatchEvent::Changes { .. }]);
    }
}
