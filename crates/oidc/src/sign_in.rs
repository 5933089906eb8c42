//! The authorization code flow. The node is the provider's client; the console or the command line holds the PKCE verifier.

mod claims;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use config::settings::{OidcSettings, Secret};
use http::Request;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http_client::UrlSource;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, ExtraTokenFields,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope,
    StandardRevocableToken, StandardTokenResponse, TokenResponse, TokenUrl,
};
use protocol::jwt::secure_url;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use store::Store;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use url::Url;

use self::claims::UserClaims;
use crate::fetch::{HttpTransport, Metadata, Transport};
use crate::issuer::TokenSource;
use crate::{Error, Verifier};

/// Kept short, so that Hearth reports a provider outage instead of redirecting to a browser error page.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);
/// Limits concurrent code exchanges, which anyone can trigger.
const EXCHANGES_MAX: usize = 32;

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type Client = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;
type Discovery = Result<Arc<Metadata>, Error>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: String,
}

impl ExtraTokenFields for IdToken {}

/// Signs users in through the configured identity provider.
pub struct SignIn {
    settings: OidcSettings,
    issuer: String,
    client: Client,
    verifier: Verifier,
    metadata: Mutex<Option<(Instant, Discovery)>>,
    exchanges: Semaphore,
}

/// The PKCE challenge and nonce that bind a sign-in's callback to its start.
#[derive(Debug, Serialize, Deserialize)]
pub struct Attempt {
    challenge: String,
    nonce: String,
}

/// A user authenticated by the provider.
#[derive(Debug)]
pub struct AuthenticatedUser {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
    /// The email, unless the provider calls it unverified.
    pub email: Option<String>,
    /// The user's name and login, for display only.
    pub label: Option<String>,
    /// The values of `oidc.groups_claim`.
    pub groups: BTreeSet<String>,
}

impl Attempt {
    /// Starts an attempt with the PKCE challenge of the method `S256`.
    pub fn new(challenge: String) -> Self {
        Self {
            challenge,
            nonce: CsrfToken::new_random().into_secret(),
        }
    }
}

impl SignIn {
    /// `None` if the settings name no provider.
    pub fn new(
        settings: &OidcSettings,
        secret: Option<&Secret>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Option<Self> {
        let transport = Arc::new(HttpTransport::new(UrlSource::Operator));
        Self::with_transport(settings, secret, transport, store, tasks)
    }

    fn with_transport(
        settings: &OidcSettings,
        secret: Option<&Secret>,
        transport: Arc<dyn Transport>,
        store: Arc<dyn Store>,
        tasks: TaskTracker,
    ) -> Option<Self> {
        let redirect = RedirectUrl::new(settings.redirect_url.clone()?).ok()?;
        let mut client =
            Client::new(ClientId::new(settings.client_id.clone()?)).set_redirect_uri(redirect);
        if let Some(secret) = secret {
            client = client.set_client_secret(ClientSecret::new(secret.expose().to_owned()));
        }
        Some(Self {
            settings: settings.clone(),
            issuer: settings.issuer.clone()?,
            client,
            verifier: Verifier::with_transport(transport, store, tasks),
            metadata: Mutex::default(),
            exchanges: Semaphore::new(EXCHANGES_MAX),
        })
    }

    /// The `[oidc]` settings.
    pub fn settings(&self) -> &OidcSettings {
        &self.settings
    }

    /// Like [`Verifier::probe`].
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn probe(&self) -> Result<(), Error> {
        self.verifier.probe(&self.issuer).await
    }

    /// The page at which a person signs in.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn authorization_url(&self, attempt: &Attempt, state: String) -> Result<Url, Error> {
        let metadata = self.metadata().await?;
        let url = endpoint(
            "authorization_endpoint",
            metadata.authorization_endpoint.as_deref(),
        )?;
        let client = self.client.clone().set_auth_uri(AuthUrl::from_url(url));
        let scopes = self
            .settings
            .scopes
            .iter()
            .filter(|scope| *scope != "openid");
        let request = client
            .authorize_url(|| CsrfToken::new(state))
            .add_scope(Scope::new("openid".to_owned()))
            .add_scopes(scopes.cloned().map(Scope::new))
            .add_extra_param("nonce", &attempt.nonce)
            .add_extra_param("code_challenge", &attempt.challenge)
            .add_extra_param("code_challenge_method", "S256");
        Ok(request.url().0)
    }

    /// Redeems an attempt's authorization code.
    ///
    /// # Errors
    /// Fails if the provider is unavailable or rejects the code, if the verifier or ID token does not match this
    /// attempt, if the user's groups cannot be read, or if a required claim is missing.
    pub async fn finish(
        &self,
        attempt: &Attempt,
        code: &Secret,
        verifier: &Secret,
    ) -> Result<AuthenticatedUser, Error> {
        let verifier = PkceCodeVerifier::new(verifier.expose().to_owned());
        // Checked here too, since a provider may ignore PKCE. The lengths are those of RFC 7636.
        if !(43..=128).contains(&verifier.secret().len())
            || PkceCodeChallenge::from_code_verifier_sha256(&verifier).as_str() != attempt.challenge
        {
            return Err(Error::SignIn("it was started by another client".to_owned()));
        }
        let _permit = self
            .exchanges
            .try_acquire()
            .map_err(|_| Error::Unavailable("too many sign-ins are in progress".to_owned()))?;
        let metadata = self.metadata().await?;
        let tokens = self.redeem(&metadata, code, verifier).await?;
        let id_token = &tokens.extra_fields().id_token;
        let client_id = self.client.client_id().as_str();
        let verified = self
            .verifier
            .verify_uncached(id_token, &self.issuer, client_id, TokenSource::Provider)
            .await?;
        let claims = &verified.authorization()["claims"];
        let subject = claims["sub"].as_str().unwrap_or_default();
        if subject.is_empty()
            || claims["nonce"] != attempt.nonce
            || claims.get("azp").is_some_and(|party| party != client_id)
        {
            return Err(Error::SignIn(
                "the ID token has no subject, or belongs to another sign-in".to_owned(),
            ));
        }
        let mut claims = UserClaims::new(claims.clone());
        let is_sufficient =
            claims.groups(&self.settings)?.is_some() && claims.check(&self.settings).is_ok();
        // Providers may omit claims from the ID token, so fall back to the userinfo endpoint.
        if let Some(url) = &metadata.userinfo_endpoint
            && (!is_sufficient || claims.email().is_none())
        {
            match self.user_info(url, tokens.access_token().secret()).await {
                Ok(user_info) if user_info["sub"] == subject => claims.add_user_info(user_info),
                Ok(_) => {
                    return Err(Error::SignIn(
                        "the user info belongs to another subject".to_owned(),
                    ));
                }
                Err(error) if is_sufficient => {
                    tracing::warn!(%error, "reading the user info failed, so the user has no email");
                }
                Err(error) => return Err(error),
            }
        }
        claims.check(&self.settings)?;
        Ok(AuthenticatedUser {
            issuer: self.issuer.clone(),
            subject: subject.to_owned(),
            email: claims.email(),
            label: claims.label(),
            groups: claims.groups(&self.settings)?.unwrap_or_default(),
        })
    }

    /// Reads the userinfo endpoint. A signed response is trusted like a plain one, because both come over TLS.
    async fn user_info(&self, url: &str, access_token: &str) -> Result<Value, Error> {
        let failed = |why: &str| Error::Unavailable(format!("{url:.200} {why}"));
        let request = Request::get(url)
            .header(ACCEPT, "application/json, application/jwt")
            .header(AUTHORIZATION, format!("Bearer {access_token}"))
            .body(Vec::new())
            .map_err(|_| failed("cannot be requested"))?;
        let response = self.verifier.transport.send(request).await?;
        if !response.status().is_success() {
            return Err(failed(&format!("responded with {}", response.status())));
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        let body = response.body().trim_ascii();
        let claims =
            if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/jwt")) {
                jsonwebtoken::dangerous::insecure_decode_claims(body).ok()
            } else {
                serde_json::from_slice(body).ok()
            };
        claims
            .map(Value::Object)
            .ok_or_else(|| failed("responded with neither a JSON object nor a signed JWT"))
    }

    async fn redeem(
        &self,
        metadata: &Metadata,
        code: &Secret,
        verifier: PkceCodeVerifier,
    ) -> Result<Tokens, Error> {
        let url = endpoint("token_endpoint", metadata.token_endpoint.as_deref())?;
        let mut client = self.client.clone().set_token_uri(TokenUrl::from_url(url));
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        if methods
            .is_some_and(|methods| !methods.iter().any(|method| method == "client_secret_basic"))
        {
            client = client.set_auth_type(AuthType::RequestBody);
        }
        let request = client
            .exchange_code(AuthorizationCode::new(code.expose().to_owned()))
            .set_pkce_verifier(verifier);
        // Boxed, or the compiler cannot prove that the futures of callers are `Send`.
        let sent: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(request.request_async(self));
        sent.await.map_err(|error| match error {
            RequestTokenError::ServerResponse(refusal) => Error::SignIn(format!(
                "the provider responded with {:.300}",
                refusal.to_string()
            )),
            RequestTokenError::Request(error) => error,
            _ => Error::Unavailable("its token_endpoint responded without an ID token".to_owned()),
        })
    }

    /// Concurrent callers share one request, and its failure.
    async fn metadata(&self) -> Discovery {
        let mut last = self.metadata.lock().await;
        if let Some((_, discovery)) = last
            .as_ref()
            .filter(|(at, _)| at.elapsed() < METADATA_AGE_MAX)
        {
            return discovery.clone();
        }
        let discovery = self
            .verifier
            .transport
            .discover(&self.issuer)
            .await
            .map(Arc::new);
        *last = Some((Instant::now(), discovery.clone()));
        discovery
    }
}

impl<'a> oauth2::AsyncHttpClient<'a> for SignIn {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<oauth2::HttpResponse, Error>> + Send + 'a>>;

    fn call(&'a self, request: oauth2::HttpRequest) -> Self::Future {
        let sent = self.verifier.transport.send(request);
        Box::pin(async move { Ok(sent.await?.map(without_unused_fields)) })
    }
}

/// Removes the fields of a token response that Hearth does not use, and that some providers send with a type that
/// `oauth2` rejects. For example, Entra v1 sends `expires_in` as a string.
fn without_unused_fields(body: Vec<u8>) -> Vec<u8> {
    let Ok(mut fields) = serde_json::from_slice::<Map<String, Value>>(&body) else {
        return body;
    };
    fields.retain(|name, _| !matches!(name.as_str(), "expires_in" | "scope"));
    Value::Object(fields).to_string().into_bytes()
}

fn endpoint(name: &str, url: Option<&str>) -> Result<Url, Error> {
    url.and_then(secure_url).ok_or_else(|| {
        Error::Unavailable(format!(
            "its discovery document has no https URL for {name}"
        ))
    })
}

impl fmt::Debug for SignIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignIn")
            .field("issuer", &self.issuer)
            .finish_non_exhaustive()
    }
}
