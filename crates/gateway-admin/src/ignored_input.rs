//! Middleware that compares a request with the OpenAPI description of its route, and warns about query parameters, headers and
//! bodies that the route ignores. It rejects the request if they are evidently mistakes, or if ignoring them could lose data.

use std::collections::HashMap;
use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use gateway_core::{Error, headers, warnings};
use http::Method;
use utoipa::openapi::path::{Operation, ParameterIn};
use utoipa::openapi::{Paths, RefOr};

mod selectors;

/// Headers that make a change conditional. Ignoring one would make a change that the client has ruled out.
const PRECONDITIONS: [&str; 3] = ["if-match", "if-none-match", "if-unmodified-since"];

/// Other headers with which a client expects to control a change. Proxies and libraries add many more, which are not reported.
const CONTROL_HEADERS: [&str; 2] = ["idempotency-key", "prefer"];

/// Identity providers add parameters of their own to this route.
const SIGN_IN_CALLBACK: &str = "/api/v1/oidc/callback";

/// Some clients send `{}` or `null` in place of an empty body.
const PLACEHOLDER_BYTES_MAX: u64 = 4;

/// The ends of Event Gateway's routes that change a record without taking a body. Its clients may send one anyway.
const EVENT_GATEWAY_RECORDS: [&str; 4] = [
    "/functions/{id}",
    "/subscriptions/{id}",
    "/eventtypes/{name}",
    "/cors/{id}",
];

/// What an API does with a query parameter that selects records, on a route that does not take it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnIgnoredSelector {
    Reject,
    Warn,
}

/// The input that each route of an API takes.
pub(crate) struct RouteInputs {
    /// By path template, then by method.
    routes: HashMap<String, HashMap<&'static str, Inputs>>,
    on_selector: OnIgnoredSelector,
}

struct Inputs {
    query: Vec<String>,
    headers: Vec<String>,
    has_body: bool,
}

/// Runs a request unless it is rejected, and adds the warnings to its response.
pub(crate) async fn report(
    State(routes): State<Arc<RouteInputs>>,
    request: Request,
    next: Next,
) -> Response {
    match routes.check(&request) {
        Ok(found) => warnings::attach(next.run(request).await, found),
        Err(error) => error.into_response(),
    }
}

impl RouteInputs {
    pub(crate) fn new(described: &Paths, on_selector: OnIgnoredSelector) -> Arc<Self> {
        let mut routes = HashMap::new();
        for (path, item) in &described.paths {
            let operations = [
                ("GET", &item.get),
                ("PUT", &item.put),
                ("POST", &item.post),
                ("DELETE", &item.delete),
                ("OPTIONS", &item.options),
                ("PATCH", &item.patch),
            ];
            let methods = operations
                .into_iter()
                .filter_map(|(method, operation)| Some((method, Inputs::of(operation.as_ref()?))));
            routes.insert(path.clone(), methods.collect());
        }
        routes.remove(SIGN_IN_CALLBACK);
        Arc::new(Self {
            routes,
            on_selector,
        })
    }

    fn check(&self, request: &Request) -> Result<Vec<String>, Error> {
        let Some(inputs) = self.find(request) else {
            return Ok(Vec::new());
        };
        let mut found = Vec::from_iter(self.check_query(inputs, request)?);
        found.extend(check_space_header(request)?);
        let is_ignored = |name: &&str| {
            !request.method().is_safe()
                && request.headers().contains_key(*name)
                && !inputs.headers.iter().any(|taken| taken == name)
        };
        if let Some(name) = PRECONDITIONS.into_iter().find(is_ignored) {
            let method = request.method();
            let path = request.uri().path();
            return Err(Error::invalid(format!(
                "{method} {path} cannot check the {name} header, expected no such header"
            )));
        }
        found.extend(CONTROL_HEADERS.into_iter().filter(is_ignored).map(|name| {
            format!("the {name} header was ignored, because this route does not support it")
        }));
        if !inputs.has_body && request.body().size_hint().lower() > PLACEHOLDER_BYTES_MAX {
            if is_own_change(request) {
                let method = request.method();
                let path = request.uri().path();
                return Err(Error::invalid(format!(
                    "{method} {path} has no fields, expected an empty body"
                )));
            }
            found.push("the body was ignored, because this route takes none".to_owned());
        }
        Ok(found)
    }

    fn find(&self, request: &Request) -> Option<&Inputs> {
        let route = request.extensions().get::<MatchedPath>()?;
        let method = match request.method() {
            &Method::HEAD => "GET",
            method => method.as_str(),
        };
        self.routes.get(route.as_str())?.get(method)
    }

    fn check_query(&self, inputs: &Inputs, request: &Request) -> Result<Option<String>, Error> {
        let method = request.method();
        let path = request.uri().path();
        let known: Vec<_> = inputs.query.iter().map(String::as_str).collect();
        let mut ignored = warnings::query_parameters(request.uri());
        ignored.retain(|(name, value)| {
            !known.contains(&selectors::described_name(name))
                && !selectors::is_in_path(path, name, value)
        });
        for (name, value) in &ignored {
            if self.on_selector == OnIgnoredSelector::Reject && selectors::is_selector(name) {
                return Err(Error::invalid(format!(
                    "{method} {path} cannot be narrowed by the query parameter {name:?}, expected no such parameter"
                )));
            }
            if asks_for_dry_run(name, value) && !method.is_safe() {
                let expected = if known.contains(&"dryRun") {
                    "dryRun=true"
                } else {
                    "no such parameter, because this route has no dry run"
                };
                return Err(Error::invalid(format!(
                    "{method} {path} does not take the query parameter {name:?}, expected {expected}"
                )));
            }
        }
        for (name, _) in ignored.iter().filter(|(name, _)| !name.starts_with('_')) {
            if let Some(nearest) = protocol::nearest(name, known.iter().copied()) {
                return Err(Error::invalid(format!(
                    "{method} {path} does not take the query parameter {name:?}; the nearest is {nearest:?}"
                )));
            }
        }
        Ok(warnings::unknown_parameters(&ignored))
    }
}

impl Inputs {
    fn of(operation: &Operation) -> Self {
        let names = |location: ParameterIn| -> Vec<String> {
            let parameters = operation.parameters.iter().flatten();
            parameters
                .filter_map(|parameter| match parameter {
                    RefOr::T(parameter) if parameter.parameter_in == location => {
                        Some(parameter.name.clone())
                    }
                    _ => None,
                })
                .collect()
        };
        Self {
            query: names(ParameterIn::Query),
            headers: names(ParameterIn::Header),
            has_body: operation.request_body.is_some(),
        }
    }
}

/// Only events and invocations take their space from this header.
fn check_space_header(request: &Request) -> Result<Option<String>, Error> {
    let method = request.method();
    let path = request.uri().path();
    let named = request.headers().get(headers::SPACE).map(headers::lossy);
    let Some(named) =
        named.filter(|name| !name.is_empty() && !selectors::is_in_path(path, "space", name))
    else {
        return Ok(None);
    };
    // These routes act on the default space, or on all spaces, although their paths do not say so.
    let has_implicit_space = [
        "/v1/functions",
        "/v1/subscriptions",
        "/v1/cluster/dead-letters/",
    ]
    .iter()
    .any(|prefix| path.starts_with(prefix));
    if has_implicit_space && !method.is_safe() {
        return Err(Error::invalid(format!(
            "the Space header is {named:?}, which {method} {path} would ignore, expected a path that starts with /v1/spaces/SPACE"
        )));
    }
    let warning = "the Space header was ignored: on this API, only a path that starts with /v1/spaces/SPACE selects a space";
    Ok(Some(warning.to_owned()))
}

fn asks_for_dry_run(name: &str, value: &str) -> bool {
    name.replace(['-', '_'], "").eq_ignore_ascii_case("dryrun")
        && value != "0"
        && !value.eq_ignore_ascii_case("false")
}

/// Whether a request changes something through a route that no other product defines.
fn is_own_change(request: &Request) -> bool {
    let route = request.extensions().get::<MatchedPath>();
    let route = route.map_or("", MatchedPath::as_str);
    !request.method().is_safe()
        && route.starts_with("/v1/")
        && !EVENT_GATEWAY_RECORDS.iter().any(|end| route.ends_with(end))
}
