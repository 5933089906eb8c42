//! The CORS headers of function URLs.

use gateway_core::headers::text;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::function_url::Cors;

/// The headers for the response to a request; none if the rules do not allow it.
pub(super) fn headers(rules: &Cors, request: &HeaderMap, is_preflight: bool) -> HeaderMap {
    allow(rules, request, is_preflight).unwrap_or_default()
}

/// Replaces the CORS headers of a response, so that the rules alone decide.
pub(super) fn apply(response: &mut HeaderMap, fields: HeaderMap) {
    let is_cors = |name: &&HeaderName| name.as_str().starts_with("access-control-");
    let replaced: Vec<_> = response.keys().filter(is_cors).cloned().collect();
    for name in replaced {
        response.remove(name);
    }
    response.extend(fields);
    response.append(VARY, HeaderValue::from_static("Origin"));
}

fn allow(rules: &Cors, request: &HeaderMap, is_preflight: bool) -> Option<HeaderMap> {
    let origin = request.get(ORIGIN)?.to_str().ok()?;
    let matched = rules
        .allow_origins
        .iter()
        .find(|rule| match rule.strip_suffix('*') {
            Some(scheme) => origin.starts_with(scheme),
            None => rule.eq_ignore_ascii_case(origin),
        })?;
    let has_credentials = rules.allow_credentials == Some(true);
    // Browsers accept no wildcard together with credentials.
    let is_wildcard = matched == "*" && !has_credentials;
    let mut fields = HeaderMap::new();
    let mut set = |name, value: &str| {
        if !value.is_empty() {
            fields.insert(name, text(value));
        }
    };
    set(
        ACCESS_CONTROL_ALLOW_ORIGIN,
        if is_wildcard { "*" } else { origin },
    );
    set(
        ACCESS_CONTROL_EXPOSE_HEADERS,
        &rules.expose_headers.join(","),
    );
    if has_credentials {
        set(ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
    }
    if is_preflight {
        let methods = grant(&rules.allow_methods, request, ACCESS_CONTROL_REQUEST_METHOD)?;
        let names = grant(
            &rules.allow_headers,
            request,
            ACCESS_CONTROL_REQUEST_HEADERS,
        )?;
        set(ACCESS_CONTROL_ALLOW_METHODS, &methods.to_ascii_uppercase());
        set(ACCESS_CONTROL_ALLOW_HEADERS, &names);
        if let Some(seconds) = rules.max_age {
            set(ACCESS_CONTROL_MAX_AGE, &seconds.to_string());
        }
    }
    Some(fields)
}

/// The allowed methods or headers, if they include all that a header of the preflight lists.
fn grant(allowed: &[String], request: &HeaderMap, name: HeaderName) -> Option<String> {
    let lines = request.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    let requested: Vec<_> = items
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .collect();
    let is_allowed = |item: &str| allowed.iter().any(|known| known.eq_ignore_ascii_case(item));
    if is_allowed("*") {
        Some(requested.join(","))
    } else {
        requested
            .into_iter()
            .all(is_allowed)
            .then(|| allowed.join(","))
    }
}
