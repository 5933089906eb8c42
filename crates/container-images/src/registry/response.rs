//! Reads the responses of a registry, and classifies its failures.

use http_client::find_forbidden;
use reqwest::Response;
use serde_json::Value;
use support::root_cause;

use super::token::Challenge;
use crate::{Error, manifest};

pub(super) const DENIED: &str = "the registry denied access (unauthorized); check the name, and the credentials in docker.registries or docker.credentials_file";

/// Why one attempt of a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("{DENIED}")]
    Unauthorized(Challenge),
    #[error("the request to the registry failed: {}", root_cause(.0))]
    Transport(#[from] reqwest::Error),
    #[error(transparent)]
    Other(#[from] Error),
}

impl RequestError {
    pub(super) fn classify(self) -> Error {
        match self {
            Self::Unauthorized(_) => Error::NotFound(self.to_string()),
            Self::Transport(error) if error.is_redirect() || find_forbidden(&error).is_some() => {
                Error::Forbidden(root_cause(&error))
            }
            Self::Transport(_) => Error::Unavailable(self.to_string()),
            Self::Other(error) => error,
        }
    }
}

/// Whether a retry may succeed. Status 416 only rejects the attempt to resume a download.
pub(super) fn is_temporary(response: &Response) -> bool {
    matches!(response.status().as_u16(), 408 | 416 | 429 | 500..)
}

/// Converts an error response. Only bodies in the registry error format are quoted, because users choose the host and
/// must not be able to read other services through the node.
pub(super) async fn failure(response: Response) -> RequestError {
    let status = response.status();
    let is_temporary = is_temporary(&response);
    if status == 401 {
        return RequestError::Unauthorized(Challenge::of(&response));
    }
    let body = read("the error", response).await.unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let first = &body["errors"][0];
    let why = match first["message"].as_str() {
        Some(message) if status.is_client_error() && first["code"].is_string() => {
            format!("the registry responded: {message:.300}")
        }
        _ => format!("the registry responded with status {}", status.as_u16()),
    };
    if is_temporary || first["code"] == "TOOMANYREQUESTS" {
        return Error::Unavailable(why).into();
    }
    Error::NotFound(why).into()
}

/// Reads a body up to the size of a document.
pub(super) async fn read(what: &str, mut response: Response) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        manifest::check_size(what, body.len() as u64)?;
    }
    Ok(body)
}
