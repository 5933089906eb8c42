//! Functions of type `azurefunction`: Azure's functions with an HTTP trigger, called with a key.

use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::{CloudSettings, HttpSettings};
use protocol::function::Provider;
use protocol::{FailureResponse, Function, FunctionId, Space};
use reqwest::header::HeaderName;

use crate::cloud::check_size;
use crate::http::client::Credential;
use crate::http::{Answer, Authorize, BuildError, OutboundPolicy, Webhook};
use crate::{AnswerLimits, Error};

/// The header of a key: <https://learn.microsoft.com/azure/azure-functions/function-keys-how-to>.
const KEY: HeaderName = HeaderName::from_static("x-functions-key");

/// Bytes of a request, 100 MiB: <https://learn.microsoft.com/azure/azure-functions/functions-bindings-http-webhook-trigger#limits>.
const PAYLOAD_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Makes the provider for functions of Azure. Without a guard it calls any URL.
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
    Ok(Webhook::new(http, limits, guard)?.with_authorization(Arc::new(Keys), cloud))
}

/// Authenticates calls with the key of the record.
#[derive(Debug)]
struct Keys;

#[boxed_async]
impl Authorize for Keys {
    fn check(&self, payload: &Bytes) -> Result<(), Error> {
        check_size("Azure", payload.len(), PAYLOAD_BYTES_MAX)
    }

    async fn credential(&self, function: &Function) -> Result<Option<Credential>, Error> {
        let Provider::AzureFunction(provider) = &function.provider else {
            return Ok(None);
        };
        let key = provider.function_key.as_deref();
        key.map(|key| Credential::new(KEY, key)).transpose()
    }

    /// The host answers 401 without a body before the function sees a request; a 401 of the function has a body.
    fn refusal(&self, function: &Function, answer: &Answer) -> Option<Error> {
        if answer.status() != 401 || !answer.is_empty() {
            return None;
        }
        let Provider::AzureFunction(provider) = &function.provider else {
            return None;
        };
        let origin = protocol::shown_origin(&provider.url);
        let key = &provider.function_key;
        let why = match key {
            Some(_) => "provider.functionKey is not a valid key for this function",
            None => "the function requires a key, but provider.functionKey is not set",
        };
        Some(Error::Refused {
            why: format!("Azure, function at {origin}: status 401: {why}"),
            answered: Some(FailureResponse {
                status: 401,
                said: String::new(),
                retry_after_ms: None,
            }),
        })
    }

    fn forget(&self, _space: &Space, _function_id: &FunctionId) {}
}

#[cfg(test)]
mod tests;
