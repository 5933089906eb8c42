//! CORS for subscriptions and custom events.
//!
//! The semantics follow the Go library `rs/cors` 1.2, as Event Gateway's clients expect.

use std::sync::Arc;

use gateway_core::access::named_space;
use gateway_core::{Error, GatewayState, Node};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD,
    ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::CorsRecord;
use protocol::jwt::is_loopback;
use protocol::subscription::Cors;

use crate::names;
use crate::target::Target;

/// The rules for requests from other origins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules<'a, S> {
    /// Allowed origins. `*` allows all, and a single `*` within an origin matches any characters.
    pub(crate) origins: &'a [S],
    /// Allowed methods. `OPTIONS` is always allowed.
    pub(crate) methods: &'a [S],
    /// Allowed headers. `*` allows all, and `Origin` is always allowed.
    pub(crate) headers: &'a [S],
    /// Whether credentials may be sent.
    pub(crate) allow_credentials: bool,
}

/// The rules for custom events without a CORS configuration.
pub(crate) const CUSTOM: Rules<'static, &'static str> = Rules {
    origins: &["*"],
    methods: &["HEAD", "GET", "POST", "PUT", "PATCH", "DELETE"],
    headers: &["*"],
    allow_credentials: true,
};

impl<'a> From<&'a Cors> for Rules<'a, String> {
    fn from(cors: &'a Cors) -> Self {
        Self {
            origins: &cors.origins,
            methods: &cors.methods,
            headers: &cors.headers,
            allow_credentials: cors.allow_credentials,
        }
    }
}

impl<'a> From<&'a CorsRecord> for Rules<'a, String> {
    fn from(cors: &'a CorsRecord) -> Self {
        Self {
            origins: &cors.allowed_origins,
            methods: &cors.allowed_methods,
            headers: &cors.allowed_headers,
            allow_credentials: cors.allow_credentials,
        }
    }
}

/// The headers of every response to a custom event. They follow the CORS configuration for its method and path; without one, the
/// page that emitted the event may read the response.
pub(crate) fn of_custom(node: &dyn Node, parts: &Parts) -> HeaderMap {
    let method = &parts.method;
    let fields = &parts.headers;
    match configured(node, method.as_str(), parts) {
        Some(cors) => Rules::from(&*cors).actual(method, fields),
        None => CUSTOM.actual(method, fields),
    }
}

/// Like [`of_custom`], for methods other than POST. Returns no headers without a CORS configuration.
pub(crate) fn of_typed(node: &dyn Node, parts: &Parts) -> HeaderMap {
    let method = &parts.method;
    let fields = &parts.headers;
    configured(node, method.as_str(), parts).map_or_else(HeaderMap::new, |cors| {
        Rules::from(&*cors).actual(method, fields)
    })
}

/// The headers of the response to a preflight for a custom event.
pub(crate) fn of_custom_preflight(node: &dyn Node, parts: &Parts) -> HeaderMap {
    let fields = &parts.headers;
    let method = preflight_method(&parts.method, fields).and_then(|method| method.to_str().ok());
    match configured(node, method.unwrap_or_default(), parts) {
        Some(cors) => Rules::from(&*cors).preflight(fields),
        None => CUSTOM.preflight(fields),
    }
}

/// Rejects an event from a web page of another site, if the node has no authentication and no CORS configuration allows
/// the page. Otherwise any site that the user visits could run functions on this machine, and read their results.
pub(crate) fn check_sender(shared: &GatewayState, parts: &Parts) -> Result<(), Error> {
    let origin = parts.headers.get(ORIGIN);
    let Some(origin) = origin.filter(|_| !shared.requires_token) else {
        return Ok(());
    };
    let origin = String::from_utf8_lossy(origin.as_bytes());
    let is_allowed = origin.parse().is_ok_and(|url| is_loopback(&url))
        || configured(&*shared.node, parts.method.as_str(), parts)
            .is_some_and(|cors| Rules::from(&*cors).allowed_origin(&parts.headers).is_some());
    if is_allowed {
        Ok(())
    } else {
        Err(Error::foreign_page(&origin))
    }
}

fn configured(node: &dyn Node, method: &str, parts: &Parts) -> Option<Arc<CorsRecord>> {
    let registry = node.registry();
    if registry.cors.is_empty() {
        return None;
    }
    let target = Target::of(&parts.uri, &parts.headers).ok()?;
    let space = named_space(&parts.headers).ok()?;
    let path = target.route_path();
    let record = registry.cors.find(space.as_ref(), method, &path);
    record.cloned()
}

/// The requested method of a preflight; `None` for other requests.
pub(crate) fn preflight_method<'a>(
    method: &Method,
    fields: &'a HeaderMap,
) -> Option<&'a HeaderValue> {
    let requested = fields.get(ACCESS_CONTROL_REQUEST_METHOD)?;
    (method == Method::OPTIONS && !requested.is_empty()).then_some(requested)
}

/// Whether a preflight says that the request will have this header.
pub(crate) fn announces_header(fields: &HeaderMap, name: &HeaderName) -> bool {
    let mut announced = text(fields, &ACCESS_CONTROL_REQUEST_HEADERS).split(',');
    announced.any(|announced| announced.trim().eq_ignore_ascii_case(name.as_str()))
}

impl<S: AsRef<str>> Rules<'_, S> {
    /// The response headers for a preflight. A rejected preflight receives only `Vary`.
    pub(crate) fn preflight(&self, request: &HeaderMap) -> HeaderMap {
        let mut answer = HeaderMap::with_capacity(8);
        for name in [
            ORIGIN,
            ACCESS_CONTROL_REQUEST_METHOD,
            ACCESS_CONTROL_REQUEST_HEADERS,
        ] {
            answer.append(VARY, names::canonical_value(&name));
        }
        let method = text(request, &ACCESS_CONTROL_REQUEST_METHOD).to_ascii_uppercase();
        let headers = header_list(text(request, &ACCESS_CONTROL_REQUEST_HEADERS));
        let Some(origin) = self.allowed_origin(request) else {
            return answer;
        };
        if !self.allows_method(&method) || !headers.iter().all(|name| self.allows_header(name)) {
            return answer;
        }
        self.allow(origin, &mut answer);
        insert(&mut answer, ACCESS_CONTROL_ALLOW_METHODS, &method);
        if !headers.is_empty() {
            insert(
                &mut answer,
                ACCESS_CONTROL_ALLOW_HEADERS,
                &headers.join(", "),
            );
        }
        answer
    }

    /// The response headers for a request that is not a preflight.
    pub(crate) fn actual(&self, method: &Method, request: &HeaderMap) -> HeaderMap {
        let mut answer = HeaderMap::new();
        if method == Method::OPTIONS {
            return answer;
        }
        answer.append(VARY, names::canonical_value(&ORIGIN));
        if let Some(origin) = self.allowed_origin(request)
            && self.allows_method(method.as_str())
        {
            self.allow(origin, &mut answer);
        }
        answer
    }

    fn allow(&self, origin: &HeaderValue, answer: &mut HeaderMap) {
        let value = if self.allows_any_origin() && !self.allow_credentials {
            HeaderValue::from_static("*")
        } else {
            origin.clone()
        };
        answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, value);
        if self.allow_credentials {
            let value = HeaderValue::from_static("true");
            answer.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, value);
        }
    }

    fn allowed_origin<'r>(&self, request: &'r HeaderMap) -> Option<&'r HeaderValue> {
        let value = request.get(ORIGIN).filter(|value| !value.is_empty())?;
        if self.allows_any_origin() {
            return Some(value);
        }
        let origin = value.to_str().ok()?.to_ascii_lowercase();
        let matches = |pattern: &S| {
            let pattern = pattern.as_ref().to_ascii_lowercase();
            match pattern.split_once('*') {
                None => pattern == origin,
                Some((start, end)) => {
                    origin.len() >= start.len() + end.len()
                        && origin.starts_with(start)
                        && origin.ends_with(end)
                }
            }
        };
        self.origins.iter().any(matches).then_some(value)
    }

    fn allows_any_origin(&self) -> bool {
        self.origins.iter().any(|origin| origin.as_ref() == "*")
    }

    fn allows_method(&self, method: &str) -> bool {
        let matches = |known: &S| known.as_ref().eq_ignore_ascii_case(method);
        method.eq_ignore_ascii_case("OPTIONS") || self.methods.iter().any(matches)
    }

    fn allows_header(&self, name: &str) -> bool {
        let matches = |known: &S| {
            let known = known.as_ref();
            known == "*" || known.eq_ignore_ascii_case(name)
        };
        name.eq_ignore_ascii_case("Origin") || self.headers.iter().any(matches)
    }
}

fn text<'a>(fields: &'a HeaderMap, name: &HeaderName) -> &'a str {
    let value = fields.get(name);
    value
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

fn insert(answer: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        answer.insert(name, value);
    }
}

/// Splits a list of header names, capitalizes them, and removes invalid characters.
fn header_list(list: &str) -> Vec<String> {
    let names = list.split([',', ' ']).map(|name| {
        let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let mut is_start = true;
        let mut canonical = String::with_capacity(name.len());
        for c in name.chars() {
            if is_allowed(&c) {
                canonical.push(if is_start {
                    c.to_ascii_uppercase()
                } else {
                    c.to_ascii_lowercase()
                });
            }
            is_start = matches!(c, '-' | '_');
        }
        canonical
    });
    names.filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: Rules<'static, &'static str> = Rules {
        origins: &["http://A.example", "https://*.b.example"],
        methods: &["get", "PUT"],
        headers: &["X-One", "content-type"],
        allow_credentials: false,
    };
    const SECRET: Rules<'static, &'static str> = Rules {
        allow_credentials: true,
        ..STRICT
    };
    const OPEN: Rules<'static, &'static str> = Rules {
        origins: &["http://x", "*"],
        methods: &["GET"],
        headers: &["*"],
        allow_credentials: false,
    };

    fn fields(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
        pairs
            .map(|(name, value)| {
                let name = HeaderName::from_static(name);
                (name, HeaderValue::from_static(value))
            })
            .collect()
    }

    /// What a response allows: origin, methods, headers, credentials.
    fn shown(answer: &HeaderMap) -> [&str; 4] {
        [
            text(answer, &ACCESS_CONTROL_ALLOW_ORIGIN),
            text(answer, &ACCESS_CONTROL_ALLOW_METHODS),
            text(answer, &ACCESS_CONTROL_ALLOW_HEADERS),
            text(answer, &ACCESS_CONTROL_ALLOW_CREDENTIALS),
        ]
    }

    const REFUSED: [&str; 4] = [""; 4];

    fn preflight(
        rules: Rules<'_, &str>,
        [origin, method, headers]: [&'static str; 3],
        expected: [&str; 4],
    ) {
        let request = fields(&[
            ("origin", origin),
            ("access-control-request-method", method),
            ("access-control-request-headers", headers),
        ]);
        let answer = rules.preflight(&request);
        let requested = (origin, method, headers);
        assert_eq!(shown(&answer), expected, "{requested:?}");
        let vary: Vec<_> = answer.get_all(VARY).iter().collect();
        let expected = [
            "Origin",
            "Access-Control-Request-Method",
            "Access-Control-Request-Headers",
        ];
        assert_eq!(vary, expected, "{requested:?}");
    }

    /// Section 9: the response to a preflight.
    #[test]
    fn preflight_headers_follow_cors_rules() {
        let a = "http://a.example";
        preflight(STRICT, [a, "GET", ""], [a, "GET", "", ""]);
        preflight(STRICT, [a, "put", "x-one"], [a, "PUT", "X-One", ""]);
        preflight(
            STRICT,
            [a, "PUT", "origin,CONTENT-type , x-one"],
            [a, "PUT", "Origin, Content-Type, X-One", ""],
        );
        preflight(STRICT, [a, "OPTIONS", ""], [a, "OPTIONS", "", ""]);
        preflight(SECRET, [a, "GET", ""], [a, "GET", "", "true"]);
        let upper = "HTTP://A.EXAMPLE";
        preflight(STRICT, [upper, "GET", ""], [upper, "GET", "", ""]);
        let below = "https://x.y.b.example";
        preflight(STRICT, [below, "GET", ""], [below, "GET", "", ""]);
        preflight(STRICT, ["", "GET", ""], REFUSED);
        preflight(STRICT, ["http://evil.example", "GET", ""], REFUSED);
        preflight(STRICT, ["https://b.example", "GET", ""], REFUSED);
        preflight(STRICT, [a, "POST", ""], REFUSED);
        preflight(STRICT, [a, "GET", "x-two"], REFUSED);
        preflight(STRICT, [a, "GET", "x-one,x-two"], REFUSED);
        preflight(
            OPEN,
            [a, "GET", "x-9_b, any"],
            ["*", "GET", "X-9_B, Any", ""],
        );
        preflight(CUSTOM, [a, "PATCH", "event"], [a, "PATCH", "Event", "true"]);
        preflight(CUSTOM, [a, "TRACE", "event"], REFUSED);
    }

    fn actual(
        rules: Rules<'_, &str>,
        method: Method,
        origin: &'static str,
        expected: [&str; 4],
        vary: &str,
    ) {
        let answer = rules.actual(&method, &fields(&[("origin", origin)]));
        assert_eq!(shown(&answer), expected, "{method} {origin}");
        assert_eq!(text(&answer, &VARY), vary, "{method} {origin}");
    }

    /// Section 9: the response to other requests.
    #[test]
    fn actual_request_headers_follow_cors_rules() {
        let a = "http://a.example";
        actual(STRICT, Method::GET, a, [a, "", "", ""], "Origin");
        actual(STRICT, Method::POST, a, REFUSED, "Origin");
        actual(STRICT, Method::GET, "http://b", REFUSED, "Origin");
        actual(STRICT, Method::GET, "", REFUSED, "Origin");
        actual(STRICT, Method::OPTIONS, a, REFUSED, "");
        actual(SECRET, Method::PUT, a, [a, "", "", "true"], "Origin");
        actual(OPEN, Method::GET, a, ["*", "", "", ""], "Origin");
        actual(CUSTOM, Method::POST, a, [a, "", "", "true"], "Origin");
    }
}
