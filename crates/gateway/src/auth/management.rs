//! Classifies management API requests by method and path.

use accounts::Caller;
use gateway_lambda::DurableOperation;
use http::{Method, Uri};
use protocol::Space;

use super::required_access::QUERIES;
use crate::listener::Listener;

/// Whether a request may change something. All do, except reads, invocations, events, the progress of jobs, checkpoints and heartbeats of workflows, refreshes and logouts.
pub(crate) fn is_change(listener: Listener, method: &Method, path: &str) -> bool {
    let is_managing = matches!(
        listener,
        Listener::Config | Listener::Functions | Listener::Inner
    );
    let is_checkpoint = DurableOperation::of(method, path) == Some(DurableOperation::Checkpoint);
    if !is_managing || method.is_safe() || is_checkpoint {
        return false;
    }
    let is_post = *method == Method::POST;
    let is_lambda = gateway_lambda::is_path(path);
    match segments(path)[..] {
        [
            _,
            "functions",
            _,
            "invocations" | "response-streaming-invocations",
        ]
        | [_, "durable-execution-callbacks", _, "heartbeat"]
            if is_lambda =>
        {
            !is_post
        }
        ["api", "v1", "functions", _, ..]
        | ["api", "v1", "oidc", "start"]
        | ["api", "v1", "users", "refresh" | "logout"] => !is_post,
        ["v1", "spaces", _, "functions", _, "check"]
        | ["v1", "spaces", _, "missing-blobs"]
        | ["v1", "spaces", _, "executions", "results"]
        | ["v1", "spaces", _, "executions", "callbacks", _, "heartbeat"] => !is_post,
        ["v1", "spaces", _, "executions", _, "progress"] => *method != Method::PUT,
        ["v1", "spaces", _, ref below @ ..] => {
            !(is_post && QUERIES.contains(&below.join("/").as_str()))
        }
        ["v1" | "api", ..] => true,
        _ => is_lambda || listener == Listener::Config,
    }
}

/// Whether a request is a dry run on a route that supports them. The parameter alone must not exempt other routes from
/// auditing.
pub(crate) fn is_dry_run(method: &Method, uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    *method == Method::POST
        && parameters.any(|pair| pair == "dryRun=true")
        && matches!(
            segments(uri.path())[..],
            [
                "v1",
                "spaces",
                _,
                "applications",
                _,
                "releases" | "rollback"
            ]
        )
}

/// The space that a request acts in; `None` if it concerns the cluster or an account.
pub(crate) fn space_of(path: &str, caller: &Caller) -> Option<Space> {
    if gateway_lambda::is_path(path) {
        return Some(caller.home_space());
    }
    match segments(path)[..] {
        ["v1", "spaces", space, ..] => space.parse().ok(),
        ["v1", "functions" | "subscriptions", ..] => Some(Space::default_space()),
        ["api", "v1", "functions", ..] => caller.own_space().cloned(),
        _ => None,
    }
}

fn segments(path: &str) -> Vec<&str> {
    path.trim_end_matches('/').split('/').skip(1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_have_dry_runs() {
        for (target, expected) in [
            ("applications/a/releases?dryRun=true&unbuilt=true", true),
            ("applications/a/rollback?dryRun=true", true),
            ("applications/a/releases?dryRun=false", false),
            ("applications/a/releases?x=dryRun=true", false),
            ("functions?dryRun=true", false),
        ] {
            let uri: Uri = format!("/v1/spaces/team/{target}").parse().unwrap();
            assert_eq!(is_dry_run(&Method::POST, &uri), expected, "{target}");
        }
    }

    #[test]
    fn all_but_reads_and_calls_are_changes() {
        use Listener::{Config, Events, Functions};
        for (listener, line, expected) in [
            (Config, "GET /v1/users", false),
            (Config, "PATCH /v1/users/7", true),
            (Config, "POST /v1/spaces/team/added-later", true),
            (Config, "POST /v1/spaces/team/events/match", false),
            (Config, "POST /v1/spaces/team/functions/f/check", false),
            (Config, "POST /v1/spaces/team/missing-blobs", false),
            (Config, "POST /v1/spaces/team/executions/results", false),
            (Config, "POST /v1/spaces/team/schedules/a/run", true),
            (Config, "POST /debug/actors/router/kill", true),
            (
                Config,
                "POST /v1/spaces/t/executions/callbacks/7/succeed",
                true,
            ),
            (
                Config,
                "POST /v1/spaces/t/executions/callbacks/7/heartbeat",
                false,
            ),
            (
                Functions,
                "POST /2025-12-01/durable-execution-callbacks/7/fail",
                true,
            ),
            (
                Functions,
                "POST /2025-12-01/durable-execution-callbacks/7/heartbeat",
                false,
            ),
            (
                Functions,
                "POST /2025-12-01/durable-executions/7/checkpoint",
                false,
            ),
            (Events, "POST /v1/spaces/team/functions", false),
            (Functions, "POST /", false),
            (Functions, "POST /api/v1/functions", true),
            (Functions, "POST /api/v1/functions/f", false),
            (Functions, "DELETE /api/v1/functions/f", true),
            (Functions, "POST /api/v1/users", true),
            (Functions, "POST /api/v1/users/login", true),
            (Functions, "POST /api/v1/users/refresh", false),
            (Functions, "POST /api/v1/oidc/exchange", true),
            (Functions, "POST /api/v1/oidc/start", false),
            (Functions, "POST /v1/spaces/team/executions/7/retry", true),
            (
                Functions,
                "PUT /v1/spaces/team/executions/7/progress",
                false,
            ),
            (Functions, "POST /2015-03-31/functions/", true),
            (Functions, "POST /2015-03-31/functions/f/invocations", false),
            (Functions, "POST /2017-03-31/tags/invocations", true),
        ] {
            let (method, path) = line.split_once(' ').unwrap();
            let method = method.parse().unwrap();
            assert_eq!(is_change(listener, &method, path), expected, "{line}");
        }
    }
}
