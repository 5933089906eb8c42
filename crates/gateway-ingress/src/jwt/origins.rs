//! Decides what pages of other origins may do on a route or domain that requires a token. See docs/adr/0084.

use gateway_core::client::Client;
use gateway_core::{AnswerBody, Error};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, UPGRADE, VARY,
    WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use protocol::JwtRequirement;

use crate::response;

const PREFLIGHT_MAX_AGE_SECONDS: u32 = 600;

/// Lets only the pages in `jwt.origins` read the response to a request with credentials, whatever the function says.
pub(crate) struct CredentialPolicy {
    /// The request's origin, if it is listed.
    listed: Option<HeaderValue>,
}

impl CredentialPolicy {
    /// The policy for a request. Without one, the function and the route's CORS rules decide.
    pub(crate) fn of(required: Option<&JwtRequirement>, request: &HeaderMap) -> Option<Self> {
        let required = required.filter(|required| Self::applies_to(required))?;
        Some(Self {
            listed: listed_origin(required, request).cloned(),
        })
    }

    /// Whether a requirement restricts credentials. A proxy may fill the header of `jwt.from` from a cookie.
    pub(crate) fn applies_to(required: &JwtRequirement) -> bool {
        required.from.is_some() || !required.origins.is_empty()
    }

    /// Sets the CORS headers of a response, which must have the function's headers in its map.
    pub(crate) fn apply(
        &self,
        answered: Result<Response<AnswerBody>, Error>,
    ) -> Result<Response<AnswerBody>, Error> {
        let granted = self
            .listed
            .as_ref()
            .map(grant_credentials)
            .unwrap_or_default();
        let mut response = match answered {
            Ok(response) => response,
            Err(error) => return Err(error.with_fields(granted)),
        };
        let fields = response.headers_mut();
        fields.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        fields.extend(granted);
        fields.append(VARY, ORIGIN.into());
        Ok(response)
    }
}

/// Responds to a preflight for a domain. Preflights carry no token, so they must not reach the function. Any origin may
/// send a token, but only a listed one may send cookies.
pub(crate) fn preflight(required: &JwtRequirement, request: &HeaderMap) -> Response<AnswerBody> {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    *response.headers_mut() = allow_request(grant_origin(required, request), request);
    response
}

/// The headers of the response to a preflight, if its origin is listed.
pub(crate) fn listed_preflight(
    required: &JwtRequirement,
    request: &HeaderMap,
) -> Option<HeaderMap> {
    let granted = grant_credentials(listed_origin(required, request)?);
    Some(allow_request(granted, request))
}

/// The CORS headers of a rejection. A page of another origin must be able to see that it needs a new token.
pub(super) fn rejection_fields(required: &JwtRequirement, request: &HeaderMap) -> HeaderMap {
    let mut fields = grant_origin(required, request);
    fields.insert(ACCESS_CONTROL_EXPOSE_HEADERS, WWW_AUTHENTICATE.into());
    fields
}

/// Whether a foreign page tries to act with the user's cookie. Browsers send forms and WebSocket handshakes to any origin
/// without a preflight. A request that says nothing about its origin is not from a browser.
pub(super) fn is_forged(required: &JwtRequirement, parts: &Parts) -> bool {
    let fields = &parts.headers;
    let only_reads = parts.method.is_safe() && !fields.contains_key(UPGRADE);
    if only_reads || listed_origin(required, fields).is_some() {
        return false;
    }
    // Browsers send this header only to HTTPS and loopback origins. It is right even if a proxy changed the host, or a
    // referrer policy turned the origin into `null`.
    if let Some(site) = fields.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let client = parts.extensions.get::<Client>();
    fields
        .get(ORIGIN)
        .is_some_and(|origin| !client.is_some_and(|client| is_own_origin(origin, client)))
}

/// An HTTPS page also counts for a plain request, because a proxy that the node does not trust may have terminated TLS.
fn is_own_origin(origin: &HeaderValue, client: &Client) -> bool {
    let (authority, default_port) = match origin.to_str().unwrap_or_default().split_once("://") {
        Some(("https", authority)) => (authority, ":443"),
        Some(("http", authority)) if !client.is_https => (authority, ":80"),
        _ => return false,
    };
    client.host.as_deref().is_some_and(|host| {
        let host = host.trim_suffix(default_port);
        host.eq_ignore_ascii_case(authority)
    })
}

fn listed_origin<'a>(required: &JwtRequirement, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
    let origin = request.get(ORIGIN)?;
    let is_listed = required.origins.iter().any(|listed| origin == listed);
    is_listed.then_some(origin)
}

/// Allows a listed origin with credentials, and any other without.
fn grant_origin(required: &JwtRequirement, request: &HeaderMap) -> HeaderMap {
    listed_origin(required, request).map_or_else(
        || HeaderMap::from_iter([(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"))]),
        grant_credentials,
    )
}

fn grant_credentials(origin: &HeaderValue) -> HeaderMap {
    HeaderMap::from_iter([
        (ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
        (
            ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        ),
    ])
}

/// Adds the method and the headers that a preflight asks for.
fn allow_request(mut granted: HeaderMap, request: &HeaderMap) -> HeaderMap {
    granted.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_SECONDS.into());
    granted.insert(VARY, ORIGIN.into());
    for (asked, allowed) in [
        (ACCESS_CONTROL_REQUEST_METHOD, ACCESS_CONTROL_ALLOW_METHODS),
        (ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_ALLOW_HEADERS),
    ] {
        granted.extend(request.get(asked).map(|value| (allowed, value.clone())));
    }
    granted
}
