//! Verifies the tokens of all identity providers.

use std::fmt;
use std::sync::Arc;

use foldhash::HashMap;
use http_client::{OutboundPolicy, UrlSource};
use parking_lot::Mutex;
use protocol::JwtRequirement;
use protocol::jwt::{KeySource, secure_url};
use store::Store;
use support::clock::now_ms;
use tokio_util::task::TaskTracker;

use crate::cache::TokenCache;
use crate::fetch::{HttpTransport, ProxiedTransport, Transport};
use crate::issuer::{Issuer, TokenSource};
use crate::token::{Expected, Purpose, check_size};
use crate::{Error, VerifiedToken, signatures};

/// The maximum number of issuers whose keys are cached.
const ISSUERS_MAX: usize = 1_000;

/// Verifies tokens. It contacts only the issuers that its callers name, never one that a token names.
pub struct Verifier {
    pub(crate) transport: Arc<dyn Transport>,
    /// The transport for keys whose URL an admin configured or allowed.
    proxied: Arc<dyn Transport>,
    policy: Option<Arc<OutboundPolicy>>,
    sign_in_issuer: Option<String>,
    store: Arc<dyn Store>,
    tasks: TaskTracker,
    /// By key source, and by whether the keys may be fetched through the proxy.
    issuers: Mutex<HashMap<(KeySource, bool), Arc<Issuer>>>,
    cache: TokenCache,
}

impl Verifier {
    /// Creates a verifier for routes, domains and CI jobs. Key fetches are subject to the outbound policy, unless they go
    /// through the outgoing proxy.
    pub fn new(
        policy: Option<Arc<OutboundPolicy>>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Self {
        let direct: Arc<dyn Transport> =
            Arc::new(HttpTransport::new(UrlSource::User(policy.clone())));
        let proxied = Arc::new(ProxiedTransport::new(Arc::clone(&direct)));
        Self::with_transport(direct, store, tasks).with_proxy(proxied, policy)
    }

    /// Sets `oidc.issuer`, whose keys routes and domains then also fetch through the outgoing proxy.
    #[must_use]
    pub fn with_sign_in_issuer(mut self, issuer: Option<String>) -> Self {
        self.sign_in_issuer = issuer;
        self
    }

    pub(crate) fn with_transport(
        transport: Arc<dyn Transport>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Self {
        signatures::install();
        Self {
            proxied: Arc::clone(&transport),
            transport,
            policy: None,
            sign_in_issuer: None,
            store,
            tasks,
            issuers: Mutex::default(),
            cache: TokenCache::default(),
        }
    }

    pub(crate) fn with_proxy(
        mut self,
        proxied: Arc<dyn Transport>,
        policy: Option<Arc<OutboundPolicy>>,
    ) -> Self {
        self.proxied = proxied;
        self.policy = policy;
        self
    }

    /// Verifies a CI job's token, whose issuer an admin configured. The audience must be in `aud`.
    ///
    /// # Errors
    /// [`Error::Token`]; [`Error::Unavailable`] if no node has ever fetched the issuer's keys, and this one cannot.
    pub async fn verify_ci(
        &self,
        token: &[u8],
        issuer: &str,
        audience: &str,
    ) -> Result<Arc<VerifiedToken>, Error> {
        self.verify_cached(token, Expected::of_login(issuer, audience))
            .await
    }

    /// Verifies the token of a request to a route or a domain. The caller checks its scopes and required claims. A token
    /// that was verified in the last minute costs a lookup, and awaits nothing.
    ///
    /// # Errors
    /// Like [`Verifier::verify_ci`].
    pub async fn verify_request(
        &self,
        token: &[u8],
        required: &JwtRequirement,
    ) -> Result<Arc<VerifiedToken>, Error> {
        let expected = Expected {
            purpose: Purpose::Request,
            issuer: &required.issuer,
            jwks_url: required.jwks_url.as_deref(),
            audience: &required.audience,
        };
        self.verify_cached(token, expected).await
    }

    /// Fetches the keys of an issuer that an admin configured before a token needs them, unless they are fresh.
    ///
    /// # Errors
    /// Why the last fetch failed, even if earlier keys are still in use.
    pub async fn probe(&self, issuer: &str) -> Result<(), Error> {
        let issuer = self.issuer(KeySource::discovered(issuer), Purpose::Login);
        issuer.probe(&self.tasks).await
    }

    /// Like [`Verifier::probe`], for the keys of a route or a domain.
    ///
    /// # Errors
    /// Why the last fetch failed, even if earlier keys are still in use.
    pub async fn probe_keys(&self, key_source: &KeySource) -> Result<(), Error> {
        let issuer = self.issuer(key_source.clone(), Purpose::Request);
        issuer.probe(&self.tasks).await
    }

    pub(crate) async fn verify_uncached(
        &self,
        token: &str,
        issuer: &str,
        audience: &str,
        source: TokenSource,
    ) -> Result<VerifiedToken, Error> {
        self.verify_with_keys(token, Expected::of_login(issuer, audience), source)
            .await
    }

    async fn verify_cached(
        &self,
        token: &[u8],
        expected: Expected<'_>,
    ) -> Result<Arc<VerifiedToken>, Error> {
        let now_ms = now_ms();
        if let Some(verified) = self.cache.find(expected.jwks_url, token, now_ms) {
            return verified.check(expected, now_ms).map(|()| verified);
        }
        let text = std::str::from_utf8(token).map_err(|_| Error::MALFORMED)?;
        let verifying = self.verify_with_keys(text, expected, TokenSource::Caller);
        let verified = Arc::new(Box::pin(verifying).await?);
        self.cache
            .insert(expected.jwks_url, token, Arc::clone(&verified), now_ms);
        Ok(verified)
    }

    async fn verify_with_keys(
        &self,
        token: &str,
        expected: Expected<'_>,
        source: TokenSource,
    ) -> Result<VerifiedToken, Error> {
        // A provider's own response has a larger limit, since an ID token may list hundreds of groups.
        if source == TokenSource::Caller {
            check_size(token)?;
        }
        let (header, claimed) = VerifiedToken::read(token)?;
        claimed.check(expected, now_ms())?;
        let key_source = KeySource {
            issuer: expected.issuer.to_owned(),
            jwks_url: expected.jwks_url.map(str::to_owned),
        };
        self.issuer(key_source, expected.purpose)
            .verify((&header, token), source, &self.tasks)
            .await?;
        Ok(claimed)
    }

    fn issuer(&self, key_source: KeySource, purpose: Purpose) -> Arc<Issuer> {
        let may_use_proxy = purpose == Purpose::Login || self.is_approved(&key_source);
        let id = (key_source, may_use_proxy);
        let mut issuers = self.issuers.lock();
        if let Some(issuer) = issuers.get(&id) {
            return Arc::clone(issuer);
        }
        if issuers.len() >= ISSUERS_MAX {
            let oldest = issuers.values().map(|issuer| issuer.refresh_at()).min();
            issuers.retain(|_, issuer| Some(issuer.refresh_at()) != oldest);
        }
        let transport = if may_use_proxy {
            &self.proxied
        } else {
            &self.transport
        };
        let issuer = Arc::new(Issuer::new(
            id.0.clone(),
            Arc::clone(transport),
            Arc::clone(&self.store),
        ));
        issuers.insert(id, Arc::clone(&issuer));
        issuer
    }

    /// Whether an admin configured or allowed the first URL that is requested for these keys. Without authentication
    /// there is no policy, and everybody is an admin.
    fn is_approved(&self, key_source: &KeySource) -> bool {
        let url = key_source.jwks_url.as_ref().unwrap_or(&key_source.issuer);
        self.sign_in_issuer.as_ref() == Some(url)
            || self
                .policy
                .as_ref()
                .is_none_or(|policy| secure_url(url).is_some_and(|url| policy.lists_host(&url)))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}
