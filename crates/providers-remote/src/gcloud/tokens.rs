//! ID tokens of service accounts, cached until they expire.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use config::settings::HttpSettings;
use parking_lot::Mutex;
use protocol::function::{GcloudFunctionProvider, ServiceAccountKey};
use protocol::time::duration_ms;
use protocol::{FailureResponse, Function, FunctionId, Space, Version};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::{Value, json};
use url::Url;

use crate::Error;
use crate::http::client::{ApiRequest, ApiResponse, Client, Credential, retry_hints};
use crate::http::{BuildError, OutboundPolicy, unreachable};
use providers::headers::retry_after;

/// How long an assertion is valid, the most that Google accepts:
/// <https://developers.google.com/identity/protocols/oauth2/service-account>.
const ASSERTION_AGE: Duration = Duration::from_hours(1);

/// How long before its expiry a token is no longer used, to allow for the duration of a call and for clocks that differ.
const EXPIRY_MARGIN: Duration = Duration::from_mins(1);

/// Bytes of an answer with a token.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// At this number of functions, the tokens of those without a call are forgotten.
const TOKENS_MAX: usize = 4096;

/// Characters of an error that are quoted.
const MESSAGE_CHARS_MAX: usize = 512;

type Slot = Arc<tokio::sync::Mutex<Option<Token>>>;

/// Requests tokens, one request at a time for a function; its other calls wait for the outcome.
#[derive(Debug)]
pub(super) struct Tokens {
    client: Client,
    slots: Mutex<HashMap<FunctionKey, Slot>>,
}

/// A function, or a version of one.
type FunctionKey = (Space, FunctionId, Option<Version>);

/// A token, with the key and the audience that it was made for: a changed record needs another one.
struct Token {
    credential: Credential,
    key: ServiceAccountKey,
    audience: String,
    good_until: SystemTime,
}

impl Tokens {
    pub(super) fn new(
        settings: &HttpSettings,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        Ok(Self {
            client: Client::new(settings, guard)?,
            slots: Mutex::default(),
        })
    }

    /// Returns the token of a function, as its header.
    ///
    /// # Errors
    /// When no token can be obtained; the function was not called.
    pub(super) async fn token(
        &self,
        function: &Function,
        provider: &GcloudFunctionProvider,
    ) -> Result<Credential, Error> {
        let audience = audience(provider);
        let slot = self.slot(function);
        let mut cached = slot.lock().await;
        let is_good = |token: &&Token| {
            token.good_until > SystemTime::now()
                && token.audience == audience
                && token.key == provider.service_account_key
        };
        if let Some(token) = cached.as_ref().filter(is_good) {
            return Ok(token.credential.clone());
        }
        let token = self
            .request_token(&provider.service_account_key, audience)
            .await?;
        Ok(cached.insert(token).credential.clone())
    }

    pub(super) fn forget(&self, space: &Space, function_id: &FunctionId) {
        let mut slots = self.slots.lock();
        slots.retain(|(key_space, id, _), _| key_space != space || id != function_id);
    }

    fn slot(&self, function: &Function) -> Slot {
        let space = function.space.clone();
        let id = function.function_id.clone();
        let key = (space, id, function.version);
        let mut slots = self.slots.lock();
        if slots.len() >= TOKENS_MAX && !slots.contains_key(&key) {
            slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        }
        Arc::clone(slots.entry(key).or_default())
    }

    async fn request_token(
        &self,
        key: &ServiceAccountKey,
        audience: String,
    ) -> Result<Token, Error> {
        let location = format!(
            "Google Cloud, a token for {} at {}",
            key.client_email(),
            protocol::shown_origin(key.token_uri())
        );
        let url = Url::parse(key.token_uri());
        let url = url.map_err(|error| unreachable(format!("{location}: not a URL: {error}")))?;
        let now = SystemTime::now();
        let assertion = assertion(key, &audience, now).map_err(|why| Error::Refused {
            why: format!("{location}: {why}"),
            answered: None,
        })?;
        let body: String = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer")
            .append_pair("assertion", &assertion)
            .finish();
        let form = HeaderValue::from_static("application/x-www-form-urlencoded");
        let request = ApiRequest {
            url,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, form)]),
            body: body.into(),
        };
        let response = self.client.post(request, ANSWER_BYTES_MAX).await;
        // The function was not called, whatever happened to this request.
        let response = response.map_err(|error| match error {
            Error::Forbidden { .. } => error,
            other => unreachable(format!("{location}: {other}")),
        })?;
        if !(200..300).contains(&response.status) {
            return Err(error_from_response(&location, &response));
        }
        let (token, expires_at) = read(&response).ok_or_else(|| Error::Refused {
            why: format!("{location}: the response has no id_token with an expiry"),
            answered: None,
        })?;
        Ok(Token {
            credential: Credential::new(AUTHORIZATION, &format!("Bearer {token}"))?,
            key: key.clone(),
            audience,
            good_until: expires_at.checked_sub(EXPIRY_MARGIN).unwrap_or(UNIX_EPOCH),
        })
    }
}

/// The audience of a token: the function's URL, unless the record names another one.
fn audience(provider: &GcloudFunctionProvider) -> String {
    let from_url = || {
        let url = &provider.url;
        url.split(['?', '#']).next().unwrap_or_default().to_owned()
    };
    provider.audience.clone().unwrap_or_else(from_url)
}

/// A JWT that identifies the account, signed with its key (RFC 7523).
fn assertion(key: &ServiceAccountKey, audience: &str, now: SystemTime) -> Result<String, String> {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut header = json!({ "alg": "RS256", "typ": "JWT" });
    if !key.private_key_id().is_empty() {
        header["kid"] = json!(key.private_key_id());
    }
    let claims = json!({
        "iss": key.client_email(),
        "sub": key.client_email(),
        "aud": key.token_uri(),
        "target_audience": audience,
        "iat": now.as_secs(),
        "exp": (now + ASSERTION_AGE).as_secs(),
    });
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let mut jwt = format!("{}.{}", encode(&header), encode(&claims));
    let pair = read_key(key.private_key())?;
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        jwt.as_bytes(),
        &mut signature,
    )
    .map_err(|_| "the assertion cannot be signed".to_owned())?;
    jwt.push('.');
    URL_SAFE_NO_PAD.encode_string(&signature, &mut jwt);
    Ok(jwt)
}

/// Reads PKCS #8 in PEM (RFC 7468).
fn read_key(pem: &str) -> Result<RsaKeyPair, String> {
    let wrong = |why: &str| {
        format!(
            "provider.serviceAccountKey.private_key is {why}, expected an RSA key in PKCS #8, as Google issues it"
        )
    };
    let inner = pem.split_once("-----BEGIN PRIVATE KEY-----");
    let inner = inner.and_then(|(_, rest)| rest.split_once("-----END PRIVATE KEY-----"));
    let (inner, _) = inner.ok_or_else(|| wrong("not a private key in PEM"))?;
    let inner: String = inner.split_whitespace().collect();
    let der = STANDARD.decode(inner).map_err(|_| wrong("not base64"))?;
    RsaKeyPair::from_pkcs8(&der).map_err(|error| wrong(&format!("rejected ({error})")))
}

/// Returns a token and the expiry that it claims.
fn read(response: &ApiResponse) -> Option<(String, SystemTime)> {
    let answer: Value = serde_json::from_slice(&response.body).ok()?;
    let token = answer.get("id_token")?.as_str()?;
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    let expires_at = Duration::from_secs(claims.get("exp")?.as_u64()?);
    Some((token.to_owned(), UNIX_EPOCH.checked_add(expires_at)?))
}

/// Makes the error of an answer without a token. Errors of OAuth (RFC 6749, section 5.2) are permanent.
fn error_from_response(location: &str, response: &ApiResponse) -> Error {
    let status = response.status;
    let said: String = String::from_utf8_lossy(&response.body)
        .trim()
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .collect();
    let why = format!("{location}: status {status}: {said}");
    match status {
        429 => Error::Throttled {
            why,
            retry_after_ms: retry_after(retry_hints(&response.headers).as_deref()).map(duration_ms),
        },
        500.. => unreachable(why),
        _ => Error::Refused {
            why,
            answered: Some(FailureResponse {
                status,
                said,
                retry_after_ms: None,
            }),
        },
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("audience", &self.audience)
            .field("good_until", &self.good_until)
            .finish_non_exhaustive()
    }
}
