//! Errors for callers that are not authenticated, or not authorized for a call.

use accounts::Scope;
use http::StatusCode;
use protocol::{ErrorCode, Failure, Reason, Space};

use super::Error;

impl Error {
    /// A browser requested a function's plain URL for a page or a script.
    pub fn browser_request() -> Self {
        let message = "/function/ is for programs, so web pages cannot request it: give the function a domain";
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The Host header does not name this machine.
    pub fn host(host: &str) -> Self {
        let message = format!(
            "host {host:?} is not a loopback name; without auth only localhost, 127.0.0.1 and [::1] are served"
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The request comes from a web page whose origin is not listed.
    pub fn origin(origin: &str) -> Self {
        let message = format!("origin {origin:?} is not listed in auth.origins");
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The request asks for an unsupported protocol, such as `websocket`.
    pub fn upgrade(protocol: &str) -> Self {
        let message = format!(
            "upgrade: {protocol} is not supported, expected a plain HTTP request; server-sent events are supported"
        );
        Self::refused(
            StatusCode::NOT_IMPLEMENTED,
            ErrorCode::InvalidRequest,
            message,
        )
    }

    /// The origin of a webhook's handshake is not listed.
    pub fn webhook_origin(origin: &str) -> Self {
        let message = format!("webhook-request-origin {origin:?} is not in listen.webhook_origins");
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// Client connections use all unreserved file descriptors.
    pub fn few_files() -> Self {
        let message = "this node cannot accept more connections, because it is near its limit of open files (ulimit -n)";
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }

    /// The request has no credential.
    pub fn unauthorized() -> Self {
        let message = "a token or an API key is needed: send it as Authorization: Bearer TOKEN";
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
    }

    /// Only administrators may make this call.
    pub fn admin_required() -> Self {
        let message =
            "this operation requires the admin role; an API key also needs the admin scope";
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The call concerns a user's own account, but the caller is not a user, or sent an API key where a session is
    /// required.
    pub fn no_account() -> Self {
        let message =
            "this operation requires the token of a user: log in with POST /api/v1/users/login";
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// Authentication is off, and a local user without the right to do so requested a change.
    pub fn local_user(why: &str) -> Self {
        let message = format!(
            "without authentication, only root, the node's user, its group or a valid token can change the configuration: {why}"
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The key lacks a scope.
    pub fn scope_required(scope: Scope) -> Self {
        let message = format!(
            "this operation requires the scope {}, which the key does not have",
            scope.as_str()
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The caller has no access to the space.
    pub(crate) fn not_allowed(space: &Space, scope: Scope) -> Self {
        let message = format!(
            "access denied in space {space}: the caller must be a member, and an API key must allow this space and have the scope {}",
            scope.as_str()
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
            .with_reason(Reason::SpaceAccessDenied)
    }

    /// The call is for members of the space, and the caller is a viewer.
    pub fn viewer(space: &Space) -> Self {
        let message =
            format!("access denied in space {space}: the caller is a viewer, expected a member");
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
            .with_reason(Reason::SpaceAccessDenied)
    }

    /// The request has no token of a running instance.
    pub fn unknown_instance() -> Self {
        let message = "only instances of this node's functions may call here: send HEARTH_TOKEN as Authorization: Bearer TOKEN";
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
    }

    /// The token belongs to an instance at another address.
    pub fn wrong_instance_address() -> Self {
        let message = "this token was issued to an instance at another address";
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// A function calls into a space that is not its own.
    pub fn other_space(requested: &str, caller_space: &Space) -> Self {
        let message = format!(
            "space {requested} is not the caller's space {caller_space}; with authentication enabled, a \
             function can call only functions in its own space"
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }
}

impl From<accounts::Error> for Error {
    fn from(error: accounts::Error) -> Self {
        match error {
            accounts::Error::Oidc(error) => error.into(),
            accounts::Error::Changed => {
                Self::new(StatusCode::PRECONDITION_FAILED, Failure::from(&error))
            }
            error => Failure::from(&error).into(),
        }
    }
}
