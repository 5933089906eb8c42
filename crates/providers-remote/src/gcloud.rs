//! Functions of type `gcloudfunction`: Google's functions, called with an ID token of a service account.
//!
//! An assertion that is signed with the account's key is exchanged for the token, which is cached until it expires:
//! <https://cloud.google.com/functions/docs/securing/authenticating#exchanging_a_self-signed_jwt_for_a_google-signed_id_token>.

mod tokens;

use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::{CloudSettings, HttpSettings};
use protocol::function::Provider;
use protocol::{FailureResponse, Function, FunctionId, Space};

use self::tokens::Tokens;
use crate::cloud::{NEW_CREDENTIAL_PAUSE_MS, check_size};
use crate::http::client::Credential;
use crate::http::{Answer, Authorize, BuildError, OutboundPolicy, Webhook};
use crate::{AnswerLimits, Error};

/// Bytes of a request, 32 MiB; functions of the first generation take 10: <https://cloud.google.com/functions/quotas#resource_limits>.
const PAYLOAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Makes the provider for functions of Google Cloud. Without a guard it calls any URL.
///
/// # Errors
/// As [`Webhook::new`].
///
/// # Panics
/// When the process has not installed its rustls provider.
pub fn new_webhook(
    (http, cloud): (&HttpSettings, &CloudSettings),
    limits: AnswerLimits,
    guard: Option<Arc<OutboundPolicy>>,
) -> Result<Webhook, BuildError> {
    let tokens = Tokens::new(http, guard.clone())?;
    Ok(Webhook::new(http, limits, guard)?.with_authorization(Arc::new(tokens), cloud))
}

#[boxed_async]
impl Authorize for Tokens {
    fn check(&self, payload: &Bytes) -> Result<(), Error> {
        check_size("Google Cloud", payload.len(), PAYLOAD_BYTES_MAX)
    }

    async fn credential(&self, function: &Function) -> Result<Option<Credential>, Error> {
        let Provider::GcloudFunction(provider) = &function.provider else {
            return Ok(None);
        };
        self.token(function, provider).await.map(Some)
    }

    /// The proxy in front of a function refuses a request with `www-authenticate` (RFC 6750, section 3).
    fn refusal(&self, function: &Function, answer: &Answer) -> Option<Error> {
        let challenge = answer.challenge()?;
        let status = answer.status();
        if !matches!(status, 401 | 403) || !challenge.starts_with("Bearer") {
            return None;
        }
        let Provider::GcloudFunction(provider) = &function.provider else {
            return None;
        };
        self.forget(&function.space, &function.function_id);
        // 401 is about the token, which may have been cached for too long; 403 is about the account's permissions.
        let retry_after_ms = (status == 401).then_some(NEW_CREDENTIAL_PAUSE_MS);
        let origin = protocol::shown_origin(&provider.url);
        let account = provider.service_account_key.client_email();
        Some(Error::Refused {
            why: format!(
                "Google Cloud, function at {origin} as {account}: status {status}: {challenge}"
            ),
            answered: Some(FailureResponse {
                status,
                said: challenge.to_owned(),
                retry_after_ms,
            }),
        })
    }

    fn forget(&self, space: &Space, function_id: &FunctionId) {
        Tokens::forget(self, space, function_id);
    }
}

#[cfg(test)]
mod tests;
