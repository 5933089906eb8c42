//! Recognizes the requests to AWS's paths, reads their bodies, and prepares them for the router.

use std::sync::Arc;

use bytes::Bytes;
use gateway_core::{Error, GatewayState, body, headers};
use http::request::Parts;
use http::{HeaderMap, Method, Request};
use http1::server::Incoming;
use protocol::{ErrorCode, InvocationId};

use crate::context::{Context, LambdaCaller};
use crate::{code, download, invoke};

/// Whether a path is one of AWS's: each begins with the date of its operation's API version, such as `/2015-03-31/`.
pub fn is_path(path: &str) -> bool {
    let is_valid = |(position, byte): (usize, u8)| match position {
        0 | 11 => byte == b'/',
        5 | 8 => byte == b'-',
        _ => byte.is_ascii_digit(),
    };
    path.len() > 12 && path.bytes().take(12).enumerate().all(is_valid)
}

/// Whether a request to one of AWS's paths calls a function.
pub fn is_invocation(method: &Method, path: &str) -> bool {
    let mut segments = path.split('/').skip(2);
    let is_call = matches!(
        (segments.next(), segments.nth(1), segments.next()),
        (
            Some("functions"),
            Some("invocations" | "response-streaming-invocations"),
            None
        )
    );
    is_call && method == Method::POST
}

/// Whether a path is a download URL, whose handler checks the token in the path.
pub fn is_download(path: &str) -> bool {
    path.starts_with(download::PATH_PREFIX)
}

/// Reads a body within the limits of its operation.
///
/// # Errors
/// As [`body::read`], with AWS's messages for a body that is too large.
pub async fn read_body(
    shared: &GatewayState,
    parts: &Parts,
    body: &mut Incoming,
) -> Result<Bytes, Error> {
    let upload_limits = code::upload_limits(shared, parts);
    let limits = upload_limits.as_ref().unwrap_or(&shared.limits);
    let body = body::read(&parts.headers, body, limits).await;
    body.map_err(|error| match error.code() {
        ErrorCode::PayloadTooLarge if upload_limits.is_some() => code::too_large(shared),
        ErrorCode::PayloadTooLarge if invoke::is_path(parts.uri.path()) => {
            let max = shared.limits.body_max.min(shared.lambda.payload_max);
            invoke::too_large(max.as_u64())
        }
        _ => error,
    })
}

/// Prepares a request for the operations' router.
pub fn prepare(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    mut parts: Parts,
    body: Bytes,
    caller: LambdaCaller,
) -> Request<axum::body::Body> {
    parts.extensions.insert(Context::new(id, caller, shared));
    trim_trailing_slash(&mut parts.uri);
    Request::from_parts(parts, body.into())
}

/// Adds the AWS request ID to a response: the execution's ID if there is one, else `id`.
pub fn add_request_id(fields: &mut HeaderMap, id: &InvocationId) {
    let request_id = fields.get(headers::INVOCATION).cloned();
    let request_id = request_id.unwrap_or_else(|| headers::text(id.as_str()));
    fields.insert(headers::AWS_REQUEST_ID, request_id);
}

/// Older SDKs end the paths of some collections with a slash, such as `/2015-03-31/event-source-mappings/`.
fn trim_trailing_slash(uri: &mut http::Uri) {
    if let Some(path) = uri.path().strip_suffix('/')
        && is_path(path)
        && let Ok(trimmed) = format!("{path}?{}", uri.query().unwrap_or_default()).parse()
    {
        *uri = trimmed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aws_paths_are_recognized_by_date_prefix() {
        assert!(is_path("/2015-03-31/functions"));
        assert!(is_path("/2015-03-31/x"));
        for other in [
            "/",
            "/2015-03-31/",
            "/2015-03-31",
            "/2015-03-3x/f",
            "/api/v1/functions",
            "/2015/03/31/f",
        ] {
            assert!(!is_path(other), "{other}");
        }
    }
}
