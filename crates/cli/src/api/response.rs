//! Parses buffered responses, and converts error responses into command failures.

use std::collections::BTreeMap;

use protocol::api::{Errors, InvokeError};
use protocol::{ErrorCode, Reason};
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value;
use url::Url;

use super::Endpoint;
use crate::failure::{Exit, Failure};

/// How much of an unknown response is shown: enough to recognise the server.
const FOREIGN_CHARS_MAX: usize = 200;

/// The hint for a request that was rejected because it had no token.
pub(crate) const LOG_IN_HINT: &str = "log in with `hearth login EMAIL` (omit EMAIL for single sign-on), or pass an API key or the admin token with \
 --token-file FILE or HEARTH_TOKEN_FILE";

/// The complete response to a [`Call`](super::Call).
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// Method and URL of the request.
    pub(super) request_line: String,
    /// The API that responded.
    pub(super) endpoint: Endpoint,
    /// Whether a token was sent.
    pub(super) has_token: bool,
}

impl ApiResponse {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.body
    }

    /// The body as text, with U+FFFD for invalid UTF-8.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Checks that the intended API responded. Nodes identify the API in error responses.
    ///
    /// # Errors
    /// When `base` is the address of another of Hearth's APIs.
    pub(super) fn check_api(&self, base: &Url) -> Result<(), Failure> {
        let found = match self.header("x-hearth-api") {
            Some("config") => Endpoint::Config,
            Some("functions") => Endpoint::Functions,
            Some("events") => Endpoint::Events,
            // The inner listener serves two APIs.
            _ => return Ok(()),
        };
        if found == self.endpoint {
            return Ok(());
        }
        let found = found.name();
        let needed = self.endpoint.name();
        let message = format!("{base} is Hearth's {found}, but this request is for the {needed}");
        let mut failure = Failure::new(Exit::Failed, message).hint(self.endpoint.address_hint());
        failure.body = self.failure().body;
        Err(failure)
    }

    /// The error code of the response; empty if it has none.
    pub(crate) fn code(&self) -> &str {
        let error = self.header("x-hearth-error").unwrap_or_default();
        error.split(';').next().unwrap_or_default()
    }

    /// Whether a removal found nothing to remove.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.header("x-hearth-unchanged").is_some()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns a success unchanged, and an error as a failure.
    ///
    /// # Errors
    /// When the status is not 2xx.
    pub(crate) fn accept(self) -> Result<Self, Failure> {
        if self.status.is_success() {
            Ok(self)
        } else {
            Err(self.failure())
        }
    }

    /// Parses the body.
    ///
    /// # Errors
    /// When the body has another format, for example from another version or another server.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body).map_err(|error| self.unreadable(&error))
    }

    /// Parses an array field as untyped records, so that one record of an unknown type does not hide the others.
    ///
    /// # Errors
    /// Like [`ApiResponse::json`].
    pub(crate) fn list(&self, member: &'static str) -> Result<Vec<Value>, Failure> {
        let mut members: BTreeMap<String, Value> = self.json()?;
        let listed = members.remove(member);
        let listed = listed.ok_or_else(|| serde_json::Error::missing_field(member));
        listed
            .and_then(Vec::deserialize)
            .map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, error: &serde_json::Error) -> Failure {
        let Self {
            request_line,
            endpoint,
            ..
        } = self;
        Failure::new(Exit::Failed, format!("cannot parse the response to {request_line}: {error}")).hint(format!(
        "check that this is Hearth's {} and that its version matches this command's; --json prints the response unchanged",
            endpoint.name()
        ))
    }

    /// Converts an error response into a failure with hints.
    pub(crate) fn failure(&self) -> Failure {
        let exit = match self.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Exit::Unauthorised,
            _ => Exit::Failed,
        };
        let mut failure = match self.api_message() {
            Some(message) => Failure::new(exit, message),
            None => self.unrecognized(exit),
        };
        if serde_json::from_slice::<serde::de::IgnoredAny>(&self.body).is_ok() {
            failure.body = Some(self.text());
        }
        failure.reason = self.header("x-hearth-reason").and_then(Reason::from_name);
        failure.field = self
            .header("x-hearth-field")
            .map(|path| path.to_owned().into());
        failure.is_unauthenticated = self.status == StatusCode::UNAUTHORIZED;
        if failure.is_unauthenticated && !self.has_token {
            failure = failure.hint(LOG_IN_HINT);
            failure.hints.extend(super::ci::set_up_hint());
        }
        if let Some(seconds) = self.header("retry-after")
            && !self.needs_intervention(&failure)
        {
            failure = failure.hint(format!("try again after {seconds} s"));
        }
        failure
    }

    /// Whether the error persists until someone fixes it. `Retry-After` is no indication: every 429 and 503 includes
    /// it.
    fn needs_intervention(&self, failure: &Failure) -> bool {
        let code = self.code();
        let is_disabled =
            code == ErrorCode::RateLimited.as_str() && failure.has_reason(Reason::LimitIsZero);
        is_disabled
            || code == ErrorCode::StartFailed.as_str()
            || code == ErrorCode::EngineUnavailable.as_str()
    }

    /// Extracts the message from any of the APIs' error formats.
    fn api_message(&self) -> Option<String> {
        /// A short error of the functions API, or the reason why a node is not ready.
        #[derive(Deserialize)]
        struct Short {
            #[serde(alias = "why")]
            error: String,
        }
        if let Ok(Errors { errors }) = serde_json::from_slice(&self.body) {
            return Some(
                errors
                    .into_iter()
                    .map(|error| error.message)
                    .collect::<Vec<_>>()
                    .join("; "),
            );
        }
        if let Ok(InvokeError {
            error,
            code,
            component,
            node,
            invocation,
            ..
        }) = serde_json::from_slice(&self.body)
        {
            return Some(format!(
                "{error} (code {code}, component {component}, node {node}, invocation {invocation})"
            ));
        }
        serde_json::from_slice(&self.body)
            .ok()
            .map(|Short { error }| error)
    }

    fn unrecognized(&self, exit: Exit) -> Failure {
        let Self {
            request_line,
            status,
            endpoint,
            ..
        } = self;
        let text: String = self.text().trim().chars().take(FOREIGN_CHARS_MAX).collect();
        let separator = if text.is_empty() { "" } else { ": " };
        Failure::new(
            exit,
            format!("{request_line} returned {status}{separator}{text}"),
        )
        .hint(format!(
            "check that this is Hearth's {}; set its address with {}; its default port is {}",
            endpoint.name(),
            endpoint.option(),
            endpoint.default_port()
        ))
    }
}
