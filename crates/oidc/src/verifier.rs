//! Verifies the tokens of all identity providers.

use std::fmt;
use std::sync::Arc;

use config::Store;
use foldhash::HashMap;
use http_client::{OutboundPolicy, UrlSource};
use parking_lot::Mutex;
use support::clock::now_ms;
use tokio_util::task::TaskTracker;

use crate::cache::TokenCache;
use crate::fetch::{HttpTransport, Transport};
use crate::issuer::{Issuer, TokenSource};
use crate::{Error, VerifiedToken, signatures};

/// The maximum number of issuers whose keys are cached.
const ISSUERS_MAX: usize = 1_000;

/// Verifies tokens. It contacts only the issuers that its callers name, never one that a token names.
pub struct Verifier {
    pub(crate) transport: Arc<dyn Transport>,
    store: Arc<dyn Store>,
    tasks: TaskTracker,
    issuers: Mutex<HashMap<String, Arc<Issuer>>>,
    cache: TokenCache,
}

impl Verifier {
    /// Creates a verifier for user-configured issuers. Key fetches are subject to the outbound policy.
    pub fn new(
        policy: Option<Arc<OutboundPolicy>>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Self {
        Self::with_transport(
            Arc::new(HttpTransport::new(UrlSource::User(policy))),
            store,
            tasks,
        )
    }

    pub(crate) fn with_transport(
        transport: Arc<dyn Transport>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Self {
        signatures::install();
        Self {
            transport,
            store,
            tasks,
            issuers: Mutex::default(),
            cache: TokenCache::default(),
        }
    }

    /// Verifies a token. One that was verified in the last minute costs a lookup, and awaits nothing.
    ///
    /// # Errors
    /// [`Error::Token`]; [`Error::Unavailable`] if no node has ever fetched the issuer's keys, and this one cannot.
    pub async fn verify(
        &self,
        token: &[u8],
        issuer: &str,
        audience: &str,
    ) -> Result<Arc<VerifiedToken>, Error> {
        let now_ms = now_ms();
        if let Some(verified) = self.cache.find(token, now_ms) {
            return verified.check(issuer, audience, now_ms).map(|()| verified);
        }
        let text = std::str::from_utf8(token).map_err(|_| Error::MALFORMED)?;
        let verified = Arc::new(
            Box::pin(self.verify_uncached(text, issuer, audience, TokenSource::Caller)).await?,
        );
        self.cache.insert(token, Arc::clone(&verified), now_ms);
        Ok(verified)
    }

    /// Fetches the keys of an issuer before a token needs them, unless they are fresh.
    ///
    /// # Errors
    /// Why the last fetch failed, even if earlier keys are still in use.
    pub async fn probe(&self, issuer: &str) -> Result<(), Error> {
        self.issuer(issuer).probe(&self.tasks).await
    }

    pub(crate) async fn verify_uncached(
        &self,
        token: &str,
        issuer: &str,
        audience: &str,
        source: TokenSource,
    ) -> Result<VerifiedToken, Error> {
        let (header, claimed) = VerifiedToken::read(token)?;
        claimed.check(issuer, audience, now_ms())?;
        self.issuer(issuer)
            .verify((&header, token), source, &self.tasks)
            .await?;
        Ok(claimed)
    }

    fn issuer(&self, url: &str) -> Arc<Issuer> {
        let mut issuers = self.issuers.lock();
        if let Some(issuer) = issuers.get(url) {
            return Arc::clone(issuer);
        }
        if issuers.len() >= ISSUERS_MAX {
            let oldest = issuers.values().map(|issuer| issuer.refresh_at()).min();
            issuers.retain(|_, issuer| Some(issuer.refresh_at()) != oldest);
        }
        let issuer = Arc::new(Issuer::new(
            url,
            Arc::clone(&self.transport),
            Arc::clone(&self.store),
        ));
        issuers.insert(url.to_owned(), Arc::clone(&issuer));
        issuer
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}
