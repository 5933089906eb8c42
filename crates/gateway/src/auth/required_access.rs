//! The access that a request requires, by listener, method and path: one table, checked before any handler, so that no route is
//! forgotten.

use accounts::Scope;
use gateway_core::invoke;
use gateway_lambda::DurableOperation;
use http::Method;
use protocol::Space;

use crate::console;
use crate::listener::Listener;

/// The paths below a space at which a `POST` changes nothing. Viewers may send it, and the audit log leaves it out.
pub(super) const QUERIES: [&str; 1] = ["events/match"];

/// The access that a caller must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    /// No credential is needed.
    Nothing,
    /// No credential is needed, but while sign-up is closed, the handler accepts only an admin's.
    SignUp,
    /// Any valid credential; the handler shows only what the caller may see.
    Credential,
    /// A credential with this scope; the handler checks the space.
    Any(Scope),
    /// Membership of this space, and a credential with this scope.
    Space(Space, Scope),
    /// The right to read or to write in this space, for a `POST` that changes nothing.
    Query(Space),
    /// The right to read in this space, as a member: code and the raw content of jobs may contain credentials, which
    /// viewers must not get.
    Code(Space),
    /// A user account, also without auth, and a credential with this scope.
    Account(Scope),
    /// The token of a session, also without auth: API keys cannot manage accounts.
    Session,
    /// The role admin.
    Admin,
}

impl RequiredAccess {
    /// The access that a request to this listener requires. Paths of the config API that are not listed below are for admins.
    pub(super) fn of(listener: Listener, method: &Method, path: &str) -> Self {
        let path = match path.len() {
            0 | 1 => path,
            _ => path.trim_suffix('/'),
        };
        match listener {
            Listener::Functions => functions_api_access(method, path),
            Listener::Config => config_api_access(method, path),
            // These listeners have their own rules.
            Listener::Events | Listener::Http | Listener::Https | Listener::Inner => Self::Admin,
        }
    }
}

fn functions_api_access(method: &Method, path: &str) -> RequiredAccess {
    match path {
        "/docs" | "/openapi.json" => RequiredAccess::Nothing,
        "/" => RequiredAccess::Credential,
        invoke::PATH | invoke::batch::PATH => RequiredAccess::Any(Scope::Invoke),
        _ if path.starts_with("/docs/") => RequiredAccess::Nothing,
        _ if is_under(path, console::PAGE) => RequiredAccess::Nothing,
        _ if gateway_lambda::is_path(path) => aws_access(method, path),
        _ => match (path.strip_prefix("/api/v1"), space_access(method, path)) {
            (Some(rest), _) => user_api_access(method, rest),
            (None, Some(required)) => required,
            // No such path exists.
            (None, None) => RequiredAccess::Credential,
        },
    }
}

/// The access required by the Lambda API, where the access key determines the space.
fn aws_access(method: &Method, path: &str) -> RequiredAccess {
    let is_call = path.ends_with("/invocations")
        || path.ends_with("/response-streaming-invocations")
        || is_progress(method, path);
    if is_call && *method == Method::POST {
        RequiredAccess::Any(Scope::Invoke)
    } else {
        RequiredAccess::Any(scope(method))
    }
}

/// Whether a request of AWS's API continues a workflow, which is like an invocation.
fn is_progress(method: &Method, path: &str) -> bool {
    let operation = DurableOperation::of(method, path);
    matches!(
        operation,
        Some(DurableOperation::Checkpoint | DurableOperation::Callback)
    )
}

/// The access required by paths under `/api/v1`.
fn user_api_access(method: &Method, path: &str) -> RequiredAccess {
    let is_run = path.starts_with("/functions/") && *method == Method::POST;
    match path {
        "/users" if *method == Method::POST => RequiredAccess::SignUp,
        "/users/login" | "/users/refresh" | "/admin/init" | "/admin/recover"
            if *method == Method::POST =>
        {
            RequiredAccess::Nothing
        }
        "/oidc" | "/oidc/callback" if is_read(method) => RequiredAccess::Nothing,
        "/oidc/start" | "/oidc/token" | "/oidc/exchange" if *method == Method::POST => {
            RequiredAccess::Nothing
        }
        "/users/me" if is_read(method) => RequiredAccess::Account(Scope::Read),
        _ if is_under(path, "/users") || is_under(path, "/keys") => RequiredAccess::Session,
        _ if is_run => RequiredAccess::Account(Scope::Invoke),
        _ => RequiredAccess::Account(scope(method)),
    }
}

fn config_api_access(method: &Method, path: &str) -> RequiredAccess {
    match path {
        // Load balancers call these without a credential.
        "/v1/status" | "/v1/ready" => RequiredAccess::Nothing,
        "/docs" | "/openapi.json" => RequiredAccess::Nothing,
        _ if path.starts_with("/docs/") => RequiredAccess::Nothing,
        _ if is_under(path, console::PAGE) => RequiredAccess::Nothing,
        // The root only points to the console.
        "/" if is_read(method) => RequiredAccess::Nothing,
        "/v1/spaces" | "/v1/access" | "/v1/capabilities" => RequiredAccess::Credential,
        // A client needs the address of the functions API to log in.
        "/v1/addresses" => RequiredAccess::Nothing,
        // A client that knows only the CA's hash fetches the CA before it trusts the node with a token.
        "/v1/cluster/authority" => RequiredAccess::Nothing,
        "/v1/cluster/addresses" => RequiredAccess::Credential,
        // The paths from before there were spaces.
        _ if is_under(path, "/v1/functions") || is_under(path, "/v1/subscriptions") => {
            RequiredAccess::Space(Space::default_space(), scope(method))
        }
        _ => space_access(method, path).unwrap_or(RequiredAccess::Admin),
    }
}

/// The access required by a space's paths. Members can read, but not change, the space's own settings such as limits.
fn space_access(method: &Method, path: &str) -> Option<RequiredAccess> {
    let rest = path.strip_prefix("/v1/spaces/")?;
    let (space, below) = match rest.split_once('/') {
        Some((space, below)) => (space, Some(below)),
        None => (rest, None),
    };
    // A name with escapes is for admins only: it is not decoded here, but the router decodes it.
    let Ok(space) = space.parse::<Space>() else {
        return Some(RequiredAccess::Admin);
    };
    let is_below = |root: &str| below.is_some_and(|below| is_under(below, root));
    if *method == Method::POST && below.is_some_and(|below| QUERIES.contains(&below)) {
        return Some(RequiredAccess::Query(space));
    }
    if *method == Method::POST
        && below.is_some_and(|below| {
            below.starts_with("executions/callbacks/") && below.split('/').count() == 4
        })
    {
        return Some(RequiredAccess::Space(space, Scope::Invoke));
    }
    if *method == Method::POST && below == Some("executions/results") {
        return Some(RequiredAccess::Space(space, Scope::Read));
    }
    let is_job_content =
        is_below("executions") && (path.ends_with("/result") || path.ends_with("/payload"));
    if is_read(method) && (is_below("archives") || is_below("blobs") || is_job_content) {
        return Some(RequiredAccess::Code(space));
    }
    let members_may_write =
        below.is_some() && !is_below("members") && !is_below("viewers") && !is_below("trust-rules");
    Some(if is_read(method) || members_may_write {
        RequiredAccess::Space(space, scope(method))
    } else {
        RequiredAccess::Admin
    })
}

fn scope(method: &Method) -> Scope {
    if is_read(method) {
        Scope::Read
    } else {
        Scope::Write
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Whether a path is `root` or below it.
fn is_under(path: &str, root: &str) -> bool {
    let rest = path.strip_prefix(root);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(name: &str, scope: Scope) -> RequiredAccess {
        RequiredAccess::Space(name.parse().unwrap(), scope)
    }

    fn check(listener: Listener, line: &str, expected: RequiredAccess) {
        let (method, path) = line.split_once(' ').unwrap();
        let required = RequiredAccess::of(listener, &method.parse().unwrap(), path);
        assert_eq!(required, expected, "{listener:?} {line}");
    }

    #[test]
    fn functions_api_paths_require_expected_access() {
        let requires = |line: &str, expected| check(Listener::Functions, line, expected);
        requires("GET /", RequiredAccess::Credential);
        requires("POST /invoke", RequiredAccess::Any(Scope::Invoke));
        requires("POST /invoke/batch", RequiredAccess::Any(Scope::Invoke));
        requires("GET /docs", RequiredAccess::Nothing);
        requires("GET /docs/app.js", RequiredAccess::Nothing);
        requires("GET /docsx", RequiredAccess::Credential);
        requires("GET /openapi.json", RequiredAccess::Nothing);
        requires("POST /api/v1/users", RequiredAccess::SignUp);
        requires("POST /api/v1/users/login", RequiredAccess::Nothing);
        requires("POST /api/v1/users/refresh", RequiredAccess::Nothing);
        requires("POST /api/v1/admin/init", RequiredAccess::Nothing);
        requires("POST /api/v1/admin/recover", RequiredAccess::Nothing);
        requires("GET /api/v1/users", RequiredAccess::Session);
        requires("GET /api/v1/users/me", RequiredAccess::Account(Scope::Read));
        requires("DELETE /api/v1/users/me", RequiredAccess::Session);
        requires("POST /api/v1/users/me/password", RequiredAccess::Session);
        requires("POST /api/v1/users/logout", RequiredAccess::Session);
        requires("GET /api/v1/keys", RequiredAccess::Session);
        requires("DELETE /api/v1/keys/7", RequiredAccess::Session);
        requires(
            "POST /api/v1/functions",
            RequiredAccess::Account(Scope::Write),
        );
        requires(
            "GET /api/v1/functions/me",
            RequiredAccess::Account(Scope::Read),
        );
        requires(
            "GET /api/v1/functions/f/executions",
            RequiredAccess::Account(Scope::Read),
        );
        requires(
            "POST /api/v1/functions/f",
            RequiredAccess::Account(Scope::Invoke),
        );
        requires(
            "POST /api/v1/functions/execute/f",
            RequiredAccess::Account(Scope::Invoke),
        );
        requires(
            "DELETE /api/v1/functions/f",
            RequiredAccess::Account(Scope::Write),
        );
        requires("GET /api/v1", RequiredAccess::Account(Scope::Read));
        requires("GET /v1/spaces/team/executions", space("team", Scope::Read));
        for content in ["result", "payload/"] {
            let members_only = RequiredAccess::Code("team".parse().unwrap());
            requires(
                &format!("GET /v1/spaces/team/executions/7/{content}"),
                members_only,
            );
        }
        requires(
            "DELETE /v1/spaces/team/executions/7",
            space("team", Scope::Write),
        );
        requires(
            "POST /v1/spaces/team/executions/results",
            space("team", Scope::Read),
        );
        requires("GET /nothing", RequiredAccess::Credential);
    }

    #[test]
    fn aws_paths_require_expected_access() {
        let requires = |line: &str, expected| check(Listener::Functions, line, expected);
        let call = RequiredAccess::Any(Scope::Invoke);
        requires("POST /2015-03-31/functions/f/invocations", call.clone());
        requires(
            "POST /2021-11-15/functions/f/response-streaming-invocations",
            call,
        );
        requires(
            "GET /2015-03-31/functions",
            RequiredAccess::Any(Scope::Read),
        );
        requires(
            "GET /2015-03-31/functions/",
            RequiredAccess::Any(Scope::Read),
        );
        requires(
            "POST /2015-03-31/functions",
            RequiredAccess::Any(Scope::Write),
        );
        requires(
            "DELETE /2015-03-31/functions/f",
            RequiredAccess::Any(Scope::Write),
        );
        requires(
            "PUT /2017-10-31/functions/f/concurrency",
            RequiredAccess::Any(Scope::Write),
        );
        requires("GET /2015-03-3x/functions", RequiredAccess::Credential);
    }

    #[test]
    fn config_api_paths_require_expected_access() {
        let requires = |line: &str, expected| check(Listener::Config, line, expected);
        for open in [
            "/v1/status",
            "/v1/ready",
            "/v1/ready/",
            "/",
            "/docs",
            "/docs/a",
            "/openapi.json",
        ] {
            requires(&format!("GET {open}"), RequiredAccess::Nothing);
        }
        for admins in [
            "/metrics",
            "/debug/actors",
            "/v1/cluster",
            "/v1/cluster/alerts",
            "/v1/cluster/silences",
            "/v1/dead-letters",
            "/v1/users",
            "/v1/audit",
            "/x",
        ] {
            requires(&format!("GET {admins}"), RequiredAccess::Admin);
        }
        requires("GET /v1/spaces", RequiredAccess::Credential);
        requires("GET /v1/spaces/", RequiredAccess::Credential);
        requires("GET /v1/addresses", RequiredAccess::Nothing);
        requires("GET /v1/capabilities", RequiredAccess::Credential);
        requires("GET /v1/cluster/addresses", RequiredAccess::Credential);
        requires("GET /v1/spaces/team", space("team", Scope::Read));
        requires("PUT /v1/spaces/team", RequiredAccess::Admin);
        requires("DELETE /v1/spaces/team/", RequiredAccess::Admin);
        requires("GET /v1/spaces/team/members", space("team", Scope::Read));
        requires("PUT /v1/spaces/team/members/7", RequiredAccess::Admin);
        requires("PUT /v1/spaces/team/viewers/7", RequiredAccess::Admin);
        let team = || "team".parse::<Space>().unwrap();
        requires(
            "POST /v1/spaces/team/events/match",
            RequiredAccess::Query(team()),
        );
        requires("GET /v1/spaces/team/blobs/7", RequiredAccess::Code(team()));
        requires(
            "GET /v1/spaces/team/archives/7",
            RequiredAccess::Code(team()),
        );
        requires("GET /v1/spaces/team/functions", space("team", Scope::Read));
        requires("HEAD /v1/spaces/team/functions", space("team", Scope::Read));
        requires(
            "POST /v1/spaces/team/functions/",
            space("team", Scope::Write),
        );
        requires(
            "POST /v1/spaces/team/schedules/a/run",
            space("team", Scope::Write),
        );
        requires("GET /v1/spaces/team/secrets", space("team", Scope::Read));
        requires("PUT /v1/spaces/team/secrets/a", space("team", Scope::Write));
        requires(
            "DELETE /v1/spaces/team/secrets/a",
            space("team", Scope::Write),
        );
        requires(
            "POST /v1/spaces/team/applications/shop/releases",
            space("team", Scope::Write),
        );
        requires("DELETE /v1/functions/f", space("default", Scope::Write));
        requires("GET /v1/subscriptions", space("default", Scope::Read));
        requires("GET /v1/functionsx", RequiredAccess::Admin);
        requires("PUT /v1/cluster/acme", RequiredAccess::Admin);
        requires(
            "PUT /v1/spaces/team/certificates/shop.dev",
            space("team", Scope::Write),
        );
    }

    /// The router decodes `%74eam` to `team`, so only admins may use such a path.
    #[test]
    fn escaped_space_in_path_requires_admin() {
        for path in [
            "/v1/spaces/%74eam/functions",
            "/v1/spaces/a%2Fb/x",
            "/v1/spaces//x",
            "/v1/spaces/../x",
        ] {
            let required = RequiredAccess::of(Listener::Config, &Method::GET, path);
            let is_closed =
                matches!(&required, RequiredAccess::Admin) || required == space("..", Scope::Read);
            assert!(is_closed, "{path} {required:?}");
        }
    }
}
