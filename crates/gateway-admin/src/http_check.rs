//! Encodes the `GET` of a deploy check for functions that receive HTTP requests as JSON events.

use bytes::Bytes;
use protocol::event::AwsAccount;
use protocol::function::{Contract, EventFormat};
use protocol::invocation::Body;
use protocol::{Function, InvocationId, Reply};
use serde_json::{Value, json};
use support::clock::now_ms;

#[cfg(test)]
mod tests;

/// A `GET` request that checks whether a function works.
pub(crate) struct HttpCheck<'a> {
    pub(crate) function: &'a Function,
    /// The host of the function's domain, if it has one.
    pub(crate) host: Option<&'a str>,
}

impl HttpCheck<'_> {
    /// Encodes `GET target` as the function's payload. Returns `None` if the function expects a plain HTTP request.
    pub(crate) fn event(
        &self,
        target: &str,
        _id: &InvocationId,
        _account: &AwsAccount,
    ) -> Option<Bytes> {
        takes_requests_as_events(self.function).then(|| {
            request_event(target, self.host.unwrap_or("localhost"))
                .to_string()
                .into()
        })
    }

    /// Returns the HTTP status of the reply. A function that receives an event reports it in the body.
    pub(crate) fn status(&self, reply: &Reply) -> u16 {
        let in_body = match &reply.body {
            Body::Whole(body) if takes_requests_as_events(self.function) => {
                serde_json::from_slice::<Value>(body).ok()
            }
            _ => None,
        };
        let status = in_body.and_then(|answer| answer["statusCode"].as_u64()?.try_into().ok());
        status.unwrap_or(reply.status)
    }
}

fn takes_requests_as_events(function: &Function) -> bool {
    function.contract() == Some(Contract::Lambda)
        || matches!(
            function.event_format(),
            EventFormat::ApigatewayV2
                | EventFormat::ApigatewayV1
                | EventFormat::Alb
                | EventFormat::AlbMultiValue
        )
}

/// A `GET` in the payload format 2.0 of AWS, with the fields by which handlers of the earlier formats route.
fn request_event(target: &str, host: &str) -> Value {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let http = json!({"method": "GET", "path": path, "protocol": "HTTP/1.1", "sourceIp": "127.0.0.1", "userAgent": "hearth"});
    json!({
        "version": "2.0",
        "routeKey": "$default",
        "rawPath": path,
        "rawQueryString": query,
        "httpMethod": "GET",
        "path": path,
        "headers": {"host": host, "x-forwarded-proto": "https", "x-forwarded-for": "127.0.0.1"},
        "requestContext": {"http": http, "domainName": host, "routeKey": "$default", "stage": "$default", "timeEpoch": now_ms()},
        "isBase64Encoded": false,
    })
}
