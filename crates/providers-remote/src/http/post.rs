//! Posts notifications to callback and destination URLs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::settings::HttpSettings;
use http_client::{ForbiddenAddress, OutboundPolicy, UrlSource, find_forbidden};
use http1::RetryHints;
use protocol::{Component, Effect, ErrorCode, Failure, FailureResponse, shown_origin};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use support::error_chain;
use url::Url;

use super::client::{BuildError, retry_hints};
use super::resetting_client::ResettingClient;
use providers::headers::status_failure;

/// Bytes of an answer that are read, to reuse its connection and to quote it in a failure.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Posts to any URL that the guard allows. It follows no redirects: only the URL that was named gets the notification.
#[derive(Debug)]
pub struct NotificationClient {
    client: ResettingClient,
    guard: Option<Arc<OutboundPolicy>>,
    timeout: Duration,
}

/// The headers and the body of a request.
#[derive(Debug)]
pub struct Notification {
    /// Headers, by name in lower case; invalid ones are left out.
    pub headers: Vec<(String, Bytes)>,
    /// The media type of the body.
    pub content_type: String,
    /// The body.
    pub body: Bytes,
}

impl NotificationClient {
    /// Makes a poster with a client of its own. Without a guard it posts to any URL.
    ///
    /// # Errors
    /// As [`super::Webhook::new`].
    ///
    /// # Panics
    /// When the process has not installed its rustls provider.
    pub fn new(
        settings: &HttpSettings,
        timeout: Duration,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        Ok(Self {
            client: ResettingClient::new(settings, UrlSource::User(guard.clone()))?,
            guard,
            timeout,
        })
    }

    /// Posts, and waits for a status of 2xx.
    ///
    /// # Errors
    /// Why it failed, with the status if there was one.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection; the notification may have been received.
    pub async fn post(&self, url: &str, notification: Notification) -> Result<(), Failure> {
        let url = Url::parse(url).map_err(|error| {
            let why = format!("the destination is not a URL: {error}");
            failure(ErrorCode::InvalidRequest, Effect::Refused, why)
        })?;
        if let Some(guard) = &self.guard {
            guard
                .check_literal(&url)
                .map_err(|error| forbidden(&error))?;
        }
        let mut headers = headers(&notification);
        let client = self.client.client(&url, &mut headers).map_err(|error| {
            failure(ErrorCode::Unreachable, Effect::Refused, error_chain(&error))
        })?;
        let request = client
            .post(url.clone())
            .headers(headers)
            .timeout(self.timeout)
            .body(notification.body);
        let mut response = match request.send().await {
            Ok(response) => response,
            Err(error) => return Err(self.classify(&url, &error.without_url())),
        };
        self.client.check_response(&url, &response);
        let status = response.status();
        let retry_hints = retry_hints(response.headers());
        let mut body = Vec::new();
        while let Ok(Some(piece)) = response.chunk().await {
            body.extend_from_slice(&piece);
            if body.len() > ANSWER_BYTES_MAX {
                break;
            }
        }
        if status.is_success() {
            return Ok(());
        }
        Err(status_error(
            &url,
            status.as_u16(),
            retry_hints.as_deref(),
            &body,
        ))
    }

    fn classify(&self, url: &Url, error: &reqwest::Error) -> Failure {
        if let Some(found) = find_forbidden(error) {
            return forbidden(found);
        }
        let origin = shown_origin(url.as_str());
        if error.is_timeout() {
            let why = format!("{origin} did not respond within {:?}", self.timeout);
            return failure(ErrorCode::DeadlineExceeded, Effect::Interrupted, why);
        }
        let (code, effect) = if error.is_builder() || error.is_connect() {
            (ErrorCode::Unreachable, Effect::Refused)
        } else {
            (ErrorCode::Interrupted, Effect::Interrupted)
        };
        failure(
            code,
            effect,
            format!("posting to {origin}: {}", error_chain(error)),
        )
    }
}

fn headers(notification: &Notification) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(notification.headers.len() + 1);
    for (name, value) in &notification.headers {
        let name = HeaderName::from_bytes(name.as_bytes());
        let value = HeaderValue::from_maybe_shared(value.clone());
        if let (Ok(name), Ok(value)) = (name, value) {
            headers.append(name, value);
        }
    }
    if let Ok(content_type) = HeaderValue::from_str(&notification.content_type) {
        headers.insert(CONTENT_TYPE, content_type);
    }
    headers
}

fn forbidden(error: &ForbiddenAddress) -> Failure {
    failure(ErrorCode::Forbidden, Effect::Refused, error.to_string())
}

fn status_error(url: &Url, status: u16, retry_hints: Option<&RetryHints>, body: &[u8]) -> Failure {
    let (why, answered): (String, Option<FailureResponse>) =
        match status_failure(status, retry_hints, body) {
            crate::Error::Failed { why, answered } => (why, answered),
            other => (other.to_string(), None),
        };
    let why = format!("{} responded with {why}", shown_origin(url.as_str()));
    Failure {
        answered: answered.map(Box::new),
        ..failure(ErrorCode::FunctionFailed, Effect::Finished, why)
    }
}

fn failure(code: ErrorCode, effect: Effect, why: String) -> Failure {
    Failure::new(code, Component::Provider, effect, why)
}

#[cfg(test)]
mod tests;
