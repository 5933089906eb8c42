//! The authorization code flow. The node is the provider's client; the console or the command line holds the PKCE verifier.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use config::Store;
use config::settings::{OidcSettings, Secret};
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
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use url::Url;

use crate::fetch::{HttpTransport, Metadata};
use crate::issuer::TokenSource;
use crate::token::texts;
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
            verifier: Verifier::with_transport(
                Arc::new(HttpTransport::new(UrlSource::Operator)),
                store,
                tasks,
            ),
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
    /// Fails if the provider is unavailable or rejects the code, or if the verifier or ID token does not match this
    /// attempt.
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
        let mut email = email_of(claims);
        let mut groups = self.groups_of(claims);
        // Providers may omit the email and groups from the ID token, so fall back to the userinfo endpoint.
        if let Some(url) = metadata
            .userinfo_endpoint
            .as_ref()
            .filter(|_| email.is_none() || groups.is_none())
        {
            let more: Value = self
                .verifier
                .transport
                .read_json(url, Some(tokens.access_token().secret()))
                .await?;
            if more["sub"] != subject {
                return Err(Error::SignIn(
                    "the user info belongs to another subject".to_owned(),
                ));
            }
            email = email.or_else(|| email_of(&more));
            groups = groups.or_else(|| self.groups_of(&more));
        }
        Ok(AuthenticatedUser {
            issuer: self.issuer.clone(),
            subject: subject.to_owned(),
            email,
            groups: groups.unwrap_or_default(),
        })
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

    fn groups_of(&self, claims: &Value) -> Option<BTreeSet<String>> {
        let claim = match self.settings.groups_claim.as_str() {
            // An unverified email proves nothing.
            "email" | "/email" if claims["email_verified"] != true => None,
            path if path.starts_with('/') => claims.pointer(path),
            name => claims.get(name),
        };
        Some(texts(claim?).map(str::to_owned).collect())
    }
}

impl<'a> oauth2::AsyncHttpClient<'a> for SignIn {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<oauth2::HttpResponse, Error>> + Send + 'a>>;

    fn call(&'a self, request: oauth2::HttpRequest) -> Self::Future {
        self.verifier.transport.send(request)
    }
}

fn email_of(claims: &Value) -> Option<String> {
    let verified = &claims["email_verified"];
    let email = claims["email"]
        .as_str()
        .filter(|_| *verified != false && *verified != "false");
    email.map(str::to_owned)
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
