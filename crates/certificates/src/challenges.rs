//! Serves HTTP-01 challenges from the store, because the CA may ask before a watch reports the challenge.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::Store;
use store::retry::STORE_TIMEOUT;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use crate::records::{CHALLENGES_PREFIX, challenge_key};

/// The minimum interval between store reads. Requests are unauthenticated, so all waiting ones share a read.
const READ_INTERVAL: Duration = Duration::from_millis(250);
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The record of a challenge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Challenge {
    pub(crate) token: String,
    pub(crate) response: String,
}

#[derive(Debug, Default)]
pub(crate) struct Challenges(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    by_key: BTreeMap<String, Challenge>,
    next_read_at: Option<Instant>,
    /// The start time of the last completed read.
    read_at: Option<Instant>,
}

impl Challenges {
    pub(crate) async fn response(
        &self,
        store: &dyn Store,
        host: &str,
        token: &str,
    ) -> Option<String> {
        let key = challenge_key(host);
        let asked_at = Instant::now();
        let find = async {
            let mut cache = self.0.lock().await;
            let is_stale = cache.read_at.is_none_or(|read_at| read_at <= asked_at);
            if is_stale && cache.response(&key, token).is_none() {
                cache.read(store).await;
            }
            cache.response(&key, token)
        };
        timeout(WAIT_MAX, find).await.ok()?
    }
}

impl Cache {
    fn response(&self, key: &str, token: &str) -> Option<String> {
        let challenge = self.by_key.get(key)?;
        (challenge.token == token).then(|| challenge.response.clone())
    }

    async fn read(&mut self, store: &dyn Store) {
        if let Some(next_read_at) = self.next_read_at {
            sleep_until(next_read_at).await;
        }
        let begun = Instant::now();
        self.next_read_at = Some(begun + READ_INTERVAL);
        if let Ok(listing) = store.list_within(CHALLENGES_PREFIX, STORE_TIMEOUT).await {
            let entries = listing.entries.into_iter();
            self.by_key = entries
                .filter_map(|entry| Some((entry.key.clone(), entry.decode().ok()?)))
                .collect();
        }
        self.read_at = Some(begun);
    }
}
