//! Functions of type `openwhisk`: an invocation is a blocking invocation of an action,
//! <https://github.com/apache/openwhisk/blob/master/docs/rest_api.md#actions>.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::{CloudSettings, HttpSettings};
use protocol::function::{OpenWhiskProvider, Provider};
use protocol::invocation::Body;
use protocol::time::duration_ms;
use protocol::{FailureResponse, Function, FunctionId, Invocation, Reply, Space};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::value::RawValue;
use url::Url;

use crate::cloud::{CloudCaller, add_location, check_size};
use crate::http::client::{ApiRequest, ApiResponse, Client, retry_hints};
use crate::http::{BuildError, OutboundPolicy, unreachable};
use crate::{AnswerLimits, Error, Remote};
use providers::headers::retry_after;

/// Bytes of an action's parameters, 1 MiB: <https://github.com/apache/openwhisk/blob/master/docs/reference.md#system-limits>.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of an activation besides its result: ids, annotations, and logs of 10 MiB at most.
const RECORD_BYTES_MAX: usize = 11 * 1024 * 1024;

/// Characters of an error that are quoted.
const MESSAGE_CHARS_MAX: usize = 512;

/// Calls actions of OpenWhisk.
#[derive(Debug)]
pub struct OpenWhisk {
    client: Client,
    calls: CloudCaller,
    answer_bytes_max: usize,
}

/// A call of an action.
#[derive(Debug)]
struct Call {
    url: Url,
    key: HeaderValue,
    /// The action and its API host, for errors.
    location: String,
    payload: Bytes,
}

/// The fields of an activation that are used. One that is only accepted has an id and no response.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Activation {
    #[serde(default)]
    activation_id: String,
    response: Option<Response>,
}

#[derive(Deserialize)]
struct Response {
    status: String,
    result: Option<Box<RawValue>>,
}

/// The body of an error of the API.
#[derive(Deserialize)]
struct ApiError {
    error: String,
}

impl OpenWhisk {
    /// Makes the provider. Without a guard it calls any API host.
    ///
    /// # Errors
    /// As [`crate::http::Webhook::new`].
    ///
    /// # Panics
    /// When the process has not installed its rustls provider.
    pub fn new(
        (http, cloud): (&HttpSettings, &CloudSettings),
        limits: AnswerLimits,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        Ok(Self {
            client: Client::new(http, guard)?,
            calls: CloudCaller::new(http, cloud),
            answer_bytes_max: limits.whole,
        })
    }

    async fn exchange(&self, call: &Call) -> Result<Reply, Error> {
        let json = HeaderValue::from_static("application/json");
        let request = ApiRequest {
            url: call.url.clone(),
            headers: HeaderMap::from_iter([
                (AUTHORIZATION, call.key.clone()),
                (CONTENT_TYPE, json),
            ]),
            body: call.payload.clone(),
        };
        let bytes_max = self.answer_bytes_max.saturating_add(RECORD_BYTES_MAX);
        let response = self.client.post(request, bytes_max).await;
        let response = response.map_err(|error| add_location(error, &call.location))?;
        let activation = serde_json::from_slice::<Activation>(&response.body).ok();
        match activation {
            Some(activation) if activation.response.is_some() || response.status == 202 => {
                self.reply(call, activation)
            }
            _ => Err(error_from_response(call, &response)),
        }
    }

    /// Makes the reply or the error of an activation:
    /// <https://github.com/apache/openwhisk/blob/master/docs/actions.md#understanding-the-activation-record>.
    fn reply(&self, call: &Call, activation: Activation) -> Result<Reply, Error> {
        let location = &call.location;
        let id = activation.activation_id;
        let Some(response) = activation.response else {
            let why = format!(
                "{location}: the action was still running as activation {id} when OpenWhisk stopped waiting for it"
            );
            return Err(Error::Interrupted { why });
        };
        let result = response.result.map_or_else(Bytes::new, |result| {
            Bytes::from(Box::<str>::from(result).into_string())
        });
        if response.status == "success" {
            if result.len() > self.answer_bytes_max {
                let bytes_max = self.answer_bytes_max as u64;
                return Err(Error::AnswerTooLarge { bytes_max });
            }
            return Ok(Reply {
                status: 200,
                content_type: Some("application/json".to_owned()),
                body: Body::Whole(result),
                ..Reply::default()
            });
        }
        let message = excerpt(&result);
        let why = format!("{}: {message} (activation {id})", response.status);
        match response.status.as_str() {
            // OpenWhisk failed, not the action.
            "whisk internal error" => Err(Error::Interrupted {
                why: format!("{location}: {why}"),
            }),
            _ => Err(Error::Failed {
                why,
                answered: None,
            }),
        }
    }
}

#[boxed_async]
impl Remote for OpenWhisk {
    async fn invoke_after(
        &self,
        start: Option<providers::RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        let Provider::OpenWhisk(provider) = &function.provider else {
            let type_name = function.type_name();
            let why = format!("a function of type {type_name} is not an action of OpenWhisk");
            return Err(unreachable(why));
        };
        let call = call(provider, &invocation.payload)?;
        let exchange = || self.exchange(&call);
        self.calls
            .call_with_retries(start, function, invocation, exchange)
            .await
    }

    fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.calls.forget(space, function_id);
    }
}

fn call(provider: &OpenWhiskProvider, payload: &Bytes) -> Result<Call, Error> {
    check_size("OpenWhisk", payload.len(), PAYLOAD_BYTES_MAX)?;
    let is_object = payload
        .trim_ascii_start()
        .first()
        .is_none_or(|first| *first == b'{');
    if !is_object {
        return Err(Error::PayloadRefused {
            why: "OpenWhisk takes a JSON object, the parameters of the action".to_owned(),
        });
    }
    let host = provider.api_url();
    let namespace = provider.namespace();
    let action = &provider.action;
    let origin = protocol::shown_origin(&host);
    let location = format!("OpenWhisk at {origin}, action {namespace}/{action}");
    let wrong = |why: &str| unreachable(format!("{location}: the API host {why}"));
    let mut url = Url::parse(&host).map_err(|error| wrong(&format!("is not a URL: {error}")))?;
    let segments = ["api", "v1", "namespaces", namespace, "actions"];
    url.path_segments_mut()
        .map_err(|()| wrong("is not a valid base URL"))?
        .pop_if_empty()
        .extend(segments.into_iter().chain(action.split('/')));
    // Only the whole activation says whether the action or OpenWhisk failed.
    url.set_query(Some("blocking=true&result=false"));
    let key = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(&provider.key)));
    let mut key = key.map_err(|_| wrong("cannot be sent the key"))?;
    key.set_sensitive(true);
    Ok(Call {
        url,
        key,
        location,
        payload: payload.clone(),
    })
}

/// Makes the error of an answer that is no activation.
fn error_from_response(call: &Call, response: &ApiResponse) -> Error {
    let status = response.status;
    let said = serde_json::from_slice::<ApiError>(&response.body).map(|body| body.error);
    let said = said.unwrap_or_else(|_| excerpt(&response.body));
    let why = format!("{}: status {status}: {said}", call.location);
    match status {
        200..300 => Error::Malformed { why },
        413 => Error::PayloadTooLarge { why },
        429 => Error::Throttled {
            why,
            retry_after_ms: retry_after(retry_hints(&response.headers).as_deref()).map(duration_ms),
        },
        500.. => Error::Interrupted { why },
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

fn excerpt(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(&text[..text.len().min(4 * MESSAGE_CHARS_MAX)]);
    text.trim().chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests;
