//! Refuses a query parameter that selects records on a route that would ignore it, and act on more than the caller meant.

use std::sync::Arc;

use axum::extract::{MatchedPath, Query, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use gateway_core::Error;
use http::Method;
use utoipa::openapi::Paths;

/// The name under which routes describe all parameters that begin with `metadata.`.
const METADATA: &str = "metadata.KEY";

/// The parameters that select records on some route. Others stay ignored, as clients add their own, for example against caches.
const SELECTORS: [&str; 12] = [
    "space",
    "function",
    "group",
    "status",
    "since",
    "until",
    "code",
    "invocation",
    "search",
    "sinceMs",
    "untilMs",
    METADATA,
];

/// Answers 400 if the query has a selector that the description of its route lacks.
pub(super) async fn refuse_ignored(
    State(described): State<Arc<Paths>>,
    request: Request,
    next: Next,
) -> Response {
    match ignored_selector(&described, &request) {
        Some(name) => {
            let (method, path) = (request.method(), request.uri().path());
            let why = format!(
                "{method} {path} cannot be narrowed by the query parameter {name:?}, expected no such parameter"
            );
            Error::invalid(why).into_response()
        }
        None => next.run(request).await,
    }
}

fn ignored_selector(described: &Paths, request: &Request) -> Option<String> {
    let uri = request.uri();
    uri.query()?;
    let Query(mut query) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    query.retain(|(name, value)| {
        SELECTORS.contains(&described_name(name)) && !is_in_path(uri.path(), name, value)
    });
    query.first()?;
    let route = request.extensions().get::<MatchedPath>()?;
    let operations = serde_json::to_value(described.paths.get(route.as_str())?).ok()?;
    let method = match request.method() {
        &Method::HEAD => "get".to_owned(),
        method => method.as_str().to_lowercase(),
    };
    let parameters = operations.get(method)?["parameters"].as_array();
    let is_taken = |name: &str| {
        let mut parameters = parameters.into_iter().flatten();
        parameters.any(|taken| taken["in"] == "query" && taken["name"] == described_name(name))
    };
    let mut names = query.into_iter().map(|(name, _)| name);
    names.find(|name| !is_taken(name))
}

fn described_name(name: &str) -> &str {
    if name.starts_with("metadata.") {
        METADATA
    } else {
        name
    }
}

/// Whether the path selects the same already.
fn is_in_path(path: &str, name: &str, value: &str) -> bool {
    let segments: Vec<_> = path.split('/').skip(2).collect();
    match (name, &segments[..]) {
        ("space", ["spaces", space, ..]) => *space == value,
        ("space", ["functions" | "subscriptions", ..]) => value == "default",
        ("function", ["spaces", _, "functions", id, ..] | ["functions", id, ..]) => *id == value,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_query_parameter_has_a_decision() {
        // These page, format or name things; `id` is also the name of parameters in paths.
        let others = [
            "limit",
            "after",
            "range",
            "follow",
            "etcd",
            "name",
            "id",
            "force",
            "dryRun",
            "unbuilt",
            "expiresInSeconds",
        ];
        let (_, described) = crate::config_api::routes(true).split_for_parts();
        let paths = serde_json::to_value(described.paths).unwrap();
        let operations = paths
            .as_object()
            .unwrap()
            .values()
            .flat_map(|path| path.as_object().unwrap().values());
        let parameters = operations
            .filter_map(|operation| operation["parameters"].as_array())
            .flatten();
        let in_query = parameters.filter(|parameter| parameter["in"] == "query");
        let names: Vec<_> = in_query
            .map(|parameter| parameter["name"].as_str().unwrap())
            .collect();
        assert!(names.contains(&METADATA));
        for name in names {
            assert!(
                SELECTORS.contains(&name) || others.contains(&name),
                "{name}"
            );
        }
    }
}
