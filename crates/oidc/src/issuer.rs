//! Schedules key fetches for one issuer. One fetch runs at a time, in its own task, so it survives a cancelled caller.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::Header;
use protocol::jwt::KeySource;
use serde_json::Value;
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use crate::fetch::Transport;
use crate::keys::KeySet;
use crate::{Error, stored_keys};

/// How long keys are used without asking whether they were withdrawn.
const KEYS_AGE_MAX: Duration = Duration::from_mins(5);
/// The shortest time between two fetches for unknown keys, and the pause after a failure.
const FETCH_INTERVAL: Duration = Duration::from_mins(1);
/// The shorter retry delay while no keys are known, since no request can be served until then.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a token that verifies with the cached keys waits for a refresh.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long any other token waits: two requests to the provider, and one to the store.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(12);
/// How long a deploy or `hearth doctor` waits.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Where a token comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenSource {
    /// An untrusted client.
    Caller,
    /// The provider itself, so an unknown key is new, and its fetch is not throttled.
    Provider,
}

/// An issuer, and what this node knows of its keys.
pub(crate) struct Issuer {
    key_source: KeySource,
    transport: Arc<dyn Transport>,
    store: Arc<dyn Store>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    keys: Option<Arc<KeySet>>,
    /// Why the last fetch failed.
    failure: Option<Error>,
    is_fetching: bool,
    /// Whether saving the last fetched keys to the store failed.
    is_unsaved: bool,
    refresh_at: Option<Instant>,
    /// Until then, an unknown key causes no fetch.
    throttled_until: Option<Instant>,
}

impl Issuer {
    pub(crate) fn new(
        key_source: KeySource,
        transport: Arc<dyn Transport>,
        store: Arc<dyn Store>,
    ) -> Self {
        Self {
            key_source,
            transport,
            store,
            state: watch::Sender::default(),
        }
    }

    /// When the keys become stale. An earlier time means that the issuer has been unused for longer.
    pub(crate) fn refresh_at(&self) -> Option<Instant> {
        self.state.borrow().refresh_at
    }

    /// Checks the signature of a token, with new keys if they are due.
    pub(crate) async fn verify(
        self: &Arc<Self>,
        (header, token): (&Header, &str),
        source: TokenSource,
        tasks: &TaskTracker,
    ) -> Result<(), Error> {
        let known = self.keys();
        let verdict = known.clone().and_then(|keys| keys.verify(header, token));
        if self.claim_fetch(&verdict, source) {
            tasks.spawn(Arc::clone(self).refresh());
        }
        let wait_max = if verdict.is_ok() {
            REFRESH_WAIT_MAX
        } else {
            FETCH_WAIT_MAX
        };
        // A provider that is known to be down delays no valid token.
        let is_settled =
            |state: &State| !state.is_fetching || (verdict.is_ok() && state.failure.is_some());
        let _ = timeout(wait_max, self.state.subscribe().wait_for(is_settled)).await;
        let keys = self.keys()?;
        if known.is_ok_and(|known| Arc::ptr_eq(&known, &keys)) {
            return verdict;
        }
        keys.verify(header, token)
    }

    /// Fetches the keys if they are due, and reports how the last fetch ended.
    pub(crate) async fn probe(self: &Arc<Self>, tasks: &TaskTracker) -> Result<(), Error> {
        if self.claim_fetch(&Ok(()), TokenSource::Caller) {
            tasks.spawn(Arc::clone(self).refresh());
        }
        let _ = timeout(
            PROBE_WAIT_MAX,
            self.state.subscribe().wait_for(|state| !state.is_fetching),
        )
        .await;
        if self.keys()?.is_empty() {
            let why = "none of its keys is a signing key for a supported algorithm";
            return Err(Error::Unavailable(why.to_owned()));
        }
        self.state.borrow().failure.clone().map_or(Ok(()), Err)
    }

    fn keys(&self) -> Result<Arc<KeySet>, Error> {
        let state = self.state.borrow();
        let pending = || Error::Unavailable(format!("{} has not answered yet", self.key_source));
        state
            .keys
            .clone()
            .ok_or_else(|| state.failure.clone().unwrap_or_else(pending))
    }

    /// Claims the next fetch if one is due. The caller must start it if this returns true.
    fn claim_fetch(&self, verdict: &Result<(), Error>, source: TokenSource) -> bool {
        let now = Instant::now();
        let has_passed = |time: Option<Instant>| time.is_none_or(|time| now >= time);
        let is_unknown = *verdict == Err(Error::UNKNOWN_KEY);
        self.state.send_if_modified(|state| {
            let is_due = has_passed(state.refresh_at)
                || (is_unknown && has_passed(state.throttled_until))
                || (verdict.is_err() && source == TokenSource::Provider);
            if state.is_fetching || !is_due {
                return false;
            }
            if is_unknown {
                state.throttled_until = Some(now + FETCH_INTERVAL);
            }
            state.is_fetching = true;
            true
        })
    }

    async fn refresh(self: Arc<Self>) {
        let fetched = self.fetch().await.map(Arc::new);
        let outcome = if fetched.is_ok() {
            "succeeded"
        } else {
            "failed"
        };
        metrics::counter!("hearth_issuer_key_fetches_total", "outcome" => outcome).increment(1);
        let keys = match &fetched {
            Ok(keys) => Some(Arc::clone(keys)),
            Err(error) => {
                tracing::warn!(issuer = %self.key_source, %error, "fetching the keys of an issuer failed");
                // Another node may have stored newer keys, unless this one could not store its own.
                let stored = if self.state.borrow().is_unsaved {
                    None
                } else {
                    stored_keys::load(&*self.store, &self.key_source).await
                };
                stored.map(Arc::new).or_else(|| self.keys().ok())
            }
        };
        let pause = match (&fetched, &keys) {
            (Ok(_), _) => KEYS_AGE_MAX,
            (Err(_), Some(_)) => FETCH_INTERVAL,
            (Err(_), None) => RETRY_INTERVAL,
        };
        self.state.send_modify(|state| {
            state.keys = keys;
            state.failure = fetched.as_ref().err().cloned();
            state.refresh_at = Some(Instant::now() + pause);
            state.is_fetching = false;
        });
        if let Ok(keys) = fetched {
            let saved = stored_keys::save(&*self.store, &self.key_source, &keys).await;
            self.state
                .send_modify(|state| state.is_unsaved = saved.is_err());
        }
    }

    async fn fetch(&self) -> Result<KeySet, Error> {
        let KeySource { issuer, jwks_url } = &self.key_source;
        let url = match jwks_url {
            Some(url) => url.clone(),
            None => self.transport.discover(issuer).await?.jwks_uri,
        };
        let document: Value = self.transport.read_json(&url).await?;
        // An empty list is an outage, so the known keys stay. A list of unusable keys does withdraw them.
        if document["keys"].as_array().is_some_and(Vec::is_empty) {
            return Err(Error::Unavailable(format!(
                "{url:.200} has an empty list of keys"
            )));
        }
        let keys = KeySet::read(&document);
        keys.ok_or_else(|| Error::Unavailable(format!("{url:.200} has no list of keys")))
    }
}
