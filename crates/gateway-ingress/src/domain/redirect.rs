//! Redirects a host to another domain.

use gateway_core::client::Client;
use gateway_core::{AnswerBody, Error, GatewayState};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, Uri, header};
use protocol::domain::may_ascend;
use protocol::{DomainName, Space};

use crate::response;

/// Browsers otherwise keep a permanent redirect forever, which becomes a loop once a release swaps the two hosts.
const LIFETIME: HeaderValue = HeaderValue::from_static("max-age=3600");

/// Redirects a request to a domain of `space`.
pub(super) fn answer(
    shared: &GatewayState,
    space: &Space,
    target: &DomainName,
    parts: &Parts,
) -> Result<Response<AnswerBody>, Error> {
    // The target may have been removed, and then claimed by another space.
    if shared.node.registry().host_space(target.host()) != Some(space) {
        return Err(Error::plain_not_found());
    }
    let location = location(target, parts.extensions.get(), &parts.uri)
        .and_then(|location| HeaderValue::try_from(location).ok())
        .ok_or_else(|| Error::invalid("the path could lead out of the redirect's target"))?;
    let mut response = response::empty(StatusCode::PERMANENT_REDIRECT);
    let fields = response.headers_mut();
    fields.insert(header::LOCATION, location);
    fields.insert(header::CACHE_CONTROL, LIFETIME);
    Ok(response)
}

/// Keeps the client's scheme, port, path and query. A path outside the target's prefix is appended to that prefix.
fn location(target: &DomainName, client: Option<&Client>, uri: &Uri) -> Option<String> {
    let is_https = client.is_some_and(|client| client.is_https);
    let scheme = if is_https { "https" } else { "http" };
    let port = client.and_then(|client| {
        let (_, port) = client.host.as_ref()?.rsplit_once(':')?;
        Some(format!(":{}", port.parse::<u16>().ok()?))
    });
    let path = Some(uri.path()).filter(|path| path.starts_with('/'));
    let path = path.unwrap_or("/");
    if !target.prefix().is_empty() && may_ascend(path) {
        return None;
    }
    let prefix = if target.covers(path) {
        ""
    } else {
        target.prefix()
    };
    let host = target.host();
    let port = port.unwrap_or_default();
    let query = uri.query().map(|query| format!("?{query}"));
    let query = query.unwrap_or_default();
    Some(format!("{scheme}://{host}{port}{prefix}{path}{query}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_stays_within_the_target() {
        #[rustfmt::skip]
        let cases = [
            ("a.example", "www.example", "/x/%2F?q=1&r=%20", Some("https://a.example/x/%2F?q=1&r=%20")),
            ("a.example", "www.example:8443", "/", Some("https://a.example:8443/")),
            ("a.example", "www.example:1@evil.example", "/", Some("https://a.example/")),
            ("a.example", "www.example", "//evil.example/", Some("https://a.example//evil.example/")),
            ("a.example", "www.example", "/\\evil.example", Some("https://a.example/\\evil.example")),
            ("a.example", "www.example", "/%0d%0aa:b", Some("https://a.example/%0d%0aa:b")),
            ("a.example", "www.example", "http://www.example?q", Some("https://a.example/?q")),
            ("a.example", "www.example", "*", Some("https://a.example/")),
            ("a.example/blog", "www.example", "/post", Some("https://a.example/blog/post")),
            ("a.example/blog", "www.example", "/blog/post", Some("https://a.example/blog/post")),
            ("a.example/blog", "www.example", "/../admin", None),
            ("a.example/blog", "www.example", "/blog/%2e%2e/admin", None),
        ];
        for (target, host, uri, expected) in cases {
            let client = Client {
                address: [192, 0, 2, 1].into(),
                is_https: true,
                host: Some(host.to_owned()),
            };
            let found = location(
                &target.parse().unwrap(),
                Some(&client),
                &uri.parse().unwrap(),
            );
            assert_eq!(found.as_deref(), expected, "{host} {uri}");
        }
    }
}
