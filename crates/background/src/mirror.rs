//! A node's copy of a few short-lived records, through which one node asks all others to act.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use store::{Change, Entry, Follower, Listing, Store, WatchEvent};
use tokio::time::sleep;

/// How often the owner looks at the records again, while there are any.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The JSON records under a prefix. Unreadable ones are left out.
#[derive(Debug)]
pub(crate) struct Mirror<T> {
    follower: Follower,
    records: BTreeMap<String, (Entry, T)>,
}

impl<T: DeserializeOwned> Mirror<T> {
    /// Reads the records, and waits for the store if it is unavailable.
    pub(crate) async fn start(store: &Arc<dyn Store>, prefix: &'static str) -> Self {
        let (listing, follower) = Follower::start(store, prefix).await;
        let mut mirror = Self {
            follower,
            records: BTreeMap::new(),
        };
        mirror.reset(listing);
        mirror
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &(Entry, T)> {
        self.records.values()
    }

    /// Waits for changes, and applies them. While there are records, returns after a second at the latest.
    pub(crate) async fn refresh(&mut self) {
        let events = tokio::select! {
            events = self.follower.next() => events,
            () = sleep(POLL_INTERVAL), if !self.records.is_empty() => return,
        };
        for event in events {
            match event {
                WatchEvent::Reset(listing) => self.reset(listing),
                WatchEvent::Changes { changes, .. } => {
                    for change in changes {
                        self.records.remove(change.key());
                        if let Change::Put(entry) = change {
                            self.insert(entry);
                        }
                    }
                }
            }
        }
    }

    fn reset(&mut self, listing: Listing) {
        self.records.clear();
        for entry in listing.entries {
            self.insert(entry);
        }
    }

    fn insert(&mut self, entry: Entry) {
        if let Ok(record) = entry.decode() {
            self.records.insert(entry.key.clone(), (entry, record));
        }
    }
}
