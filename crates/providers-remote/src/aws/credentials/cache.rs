//! Keeps credentials between requests, and renews them before they expire. Only a request starts a load.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use boxed_async::boxed_async;
use futures_util::FutureExt;
use support::failure_log::FailureLog;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

/// How long before their expiry credentials are renewed. EC2 has new ones five minutes before.
const RENEW_MARGIN: Duration = Duration::from_mins(5);

/// How long before their expiry credentials are no longer used, since a request takes time to arrive.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

/// The time limit of a load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a failed load, and between loads that refused requests cause.
const LOAD_PAUSE: Duration = Duration::from_secs(1);

/// The pause between such loads of temporary credentials, each of which is a request to AWS.
const TEMPORARY_RELOAD_PAUSE: Duration = Duration::from_secs(30);

/// A source of credentials.
#[boxed_async]
pub(super) trait Load: Send + Sync + fmt::Debug + 'static {
    /// Returns credentials, or why there are none.
    async fn load(&self) -> Result<Credentials, String>;
}

/// The credentials of a source. One load runs at a time, in a task, so that a caller who gives up does not cancel it.
#[derive(Debug)]
pub(super) struct Cache {
    source: Arc<dyn Load>,
    state: watch::Sender<State>,
    tasks: TaskTracker,
}

#[derive(Debug, Default)]
struct State {
    credentials: Option<Credentials>,
    usable_until: Option<Instant>,
    /// The time after which a request triggers a reload; `None` if the credentials do not expire.
    load_at: Option<Instant>,
    /// When a refused request last started a load.
    reloaded_at: Option<Instant>,
    is_loading: bool,
    error: Option<String>,
    failures: FailureLog,
}

impl Cache {
    pub(super) fn new(source: Arc<dyn Load>) -> Self {
        let state = State {
            load_at: Some(Instant::now()),
            ..State::default()
        };
        Self {
            source,
            state: watch::Sender::new(state),
            tasks: TaskTracker::new(),
        }
    }

    /// Returns usable credentials. It waits for a load only if there are none.
    pub(super) async fn current(&self) -> Result<Credentials, String> {
        self.load_if(|state| state.load_at.is_some_and(|at| at <= Instant::now()));
        let usable = self.state.borrow().usable();
        match usable {
            Ok(credentials) => Ok(credentials),
            Err(_) => self.loaded().await,
        }
    }

    /// Returns the credentials that have replaced the refused ones, if there are any.
    pub(super) async fn reload(&self, refused: &Credentials) -> Option<Credentials> {
        let pause = refused
            .expiry()
            .map_or(LOAD_PAUSE, |_| TEMPORARY_RELOAD_PAUSE);
        self.load_if(|state| {
            let is_due = state.credentials.as_ref() == Some(refused)
                && state.reloaded_at.is_none_or(|at| at.elapsed() >= pause);
            if is_due {
                state.reloaded_at = Some(Instant::now());
            }
            is_due
        });
        self.loaded()
            .await
            .ok()
            .filter(|current| current != refused)
    }

    async fn loaded(&self) -> Result<Credentials, String> {
        let mut states = self.state.subscribe();
        let state = states.wait_for(|state| !state.is_loading).await;
        state.expect("the cache owns a sender").usable()
    }

    fn load_if(&self, is_due: impl FnOnce(&mut State) -> bool) {
        let starts = self.state.send_if_modified(|state| {
            let starts = !state.is_loading && is_due(state);
            state.is_loading |= starts;
            starts
        });
        if !starts {
            return;
        }
        let source = Arc::clone(&self.source);
        let state = self.state.clone();
        self.tasks.spawn(async move {
            let load = AssertUnwindSafe(source.load()).catch_unwind();
            let outcome = match tokio::time::timeout(LOAD_TIMEOUT, load).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err("loading this node's credentials panicked".to_owned()),
                Err(_) => Err(format!(
                    "this node could not load its credentials within {LOAD_TIMEOUT:?}"
                )),
            };
            state.send_modify(|state| state.finish_load(outcome));
        });
    }
}

impl State {
    fn usable(&self) -> Result<Credentials, String> {
        let is_usable = self.usable_until.is_none_or(|until| Instant::now() < until);
        match (&self.credentials, &self.error) {
            (Some(credentials), _) if is_usable => Ok(credentials.clone()),
            (_, Some(error)) => Err(error.clone()),
            (_, None) => Err(
                "this node's credentials have expired, and their source has no newer ones"
                    .to_owned(),
            ),
        }
    }

    fn finish_load(&mut self, outcome: Result<Credentials, String>) {
        let now = Instant::now();
        self.is_loading = false;
        match outcome {
            Ok(credentials) => {
                let left = credentials
                    .expiry()
                    .map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
                self.usable_until = left.map(|left| now + left - EXPIRY_MARGIN.min(left / 4));
                self.load_at =
                    left.map(|left| now + (left - RENEW_MARGIN.min(left / 2)).max(LOAD_PAUSE));
                (self.credentials, self.error) = (Some(credentials), None);
                self.failures.reset(now);
            }
            Err(error) => {
                // While the old ones are usable, no caller sees the error.
                if self.usable().is_ok() && self.failures.record(now).is_some() {
                    tracing::warn!(%error, "renewing AWS credentials failed");
                }
                (self.load_at, self.error) = (Some(now + LOAD_PAUSE), Some(error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::SeqCst;
    use std::sync::atomic::{AtomicBool, AtomicU32};

    use tokio::time::advance;

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    /// Issues numbered keys that last an hour.
    #[derive(Debug, Default)]
    struct Issuer {
        loads: AtomicU32,
        is_down: AtomicBool,
    }

    #[boxed_async]
    impl Load for Issuer {
        async fn load(&self) -> Result<Credentials, String> {
            let id = (self.loads.fetch_add(1, SeqCst) + 1).to_string();
            let expiry = SystemTime::now() + 60 * MINUTE;
            if self.is_down.load(SeqCst) {
                Err("down".to_owned())
            } else {
                Ok(Credentials::new(id, "s", None, Some(expiry), "test"))
            }
        }
    }

    /// The key of a request. Also waits for the load that the request started.
    async fn key(cache: &Cache) -> String {
        let current = cache.current().await;
        let _ = cache.loaded().await;
        current.map_or_else(|error| error, |key| key.access_key_id().to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_are_loaded_once_and_renewed_before_expiry() {
        let cache = Cache::new(Arc::new(Issuer::default()));
        assert_eq!(
            tokio::join!(key(&cache), key(&cache)),
            ("1".into(), "1".into())
        );
        advance(54 * MINUTE).await;
        assert_eq!([key(&cache).await, key(&cache).await], ["1", "1"]);
        advance(2 * MINUTE).await;
        assert_eq!([key(&cache).await, key(&cache).await], ["1", "2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_renewal_keeps_credentials_until_expiry() {
        let issuer = Arc::new(Issuer::default());
        let cache = Cache::new(Arc::clone(&issuer) as _);
        assert_eq!(key(&cache).await, "1");
        issuer.is_down.store(true, SeqCst);
        advance(56 * MINUTE).await;
        assert_eq!([key(&cache).await, key(&cache).await], ["1", "1"]);
        advance(4 * MINUTE).await;
        assert_eq!(key(&cache).await, "down");
        issuer.is_down.store(false, SeqCst);
        advance(LOAD_PAUSE).await;
        assert_eq!(key(&cache).await, "4");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_refusals_cause_one_load() {
        let cache = Cache::new(Arc::new(Issuer::default()));
        let first = cache.current().await.unwrap();
        let second = cache.reload(&first).await.unwrap();
        assert_eq!(cache.reload(&second).await, None);
        assert_eq!(cache.reload(&first).await, Some(second));
    }
}
