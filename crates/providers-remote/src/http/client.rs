//! Calls webhooks that need TLS, a password in the URL or custom headers, using a library client with its own
//! connection pool.

use std::error::Error as _;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use config::settings::HttpSettings;
use http_client::{OutboundPolicy, UrlSource, find_forbidden};
use http1::answer::BUFFERED_BYTES_MAX;
use http1::{AnswerOptions, RetryHints};
use protocol::Invocation;
use protocol::invocation::Headers;
use reqwest::Response;
use reqwest::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use support::error_chain;
use url::Url;

use super::resetting_client::ResettingClient;
use super::target::Target;
use super::{Answer, Content, Rest, forbidden};
use crate::Error;
use providers::headers::{EventHeaders, answer_content_type, answer_headers};

/// Calls any URL that the guard allows.
#[derive(Debug)]
pub(crate) struct Client {
    client: ResettingClient,
    guard: Option<Arc<OutboundPolicy>>,
}

/// A header that authenticates the caller. `Debug` hides its value.
#[derive(Debug, Clone)]
pub(crate) struct Credential {
    pub(crate) name: HeaderName,
    pub(crate) value: HeaderValue,
}

impl Credential {
    /// # Errors
    /// When the text cannot be the value of a header.
    pub(crate) fn new(name: HeaderName, value: &str) -> Result<Self, Error> {
        let value = HeaderValue::from_str(value);
        let mut value = value.map_err(|_| Error::Refused {
            why: format!("the credential is not a valid value of the header {name}"),
            answered: None,
        })?;
        value.set_sensitive(true);
        Ok(Self { name, value })
    }
}

/// A request to an API.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The response from an API.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Why the client could not be built.
#[derive(Debug, thiserror::Error)]
#[error("the client for webhooks cannot be built")]
pub struct BuildError(#[from] reqwest::Error);

impl From<BuildError> for Error {
    fn from(error: BuildError) -> Self {
        super::unreachable(error_chain(&error))
    }
}

impl Client {
    pub(crate) fn new(
        settings: &HttpSettings,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        let client = ResettingClient::new(settings, UrlSource::User(guard.clone()))?;
        Ok(Self { client, guard })
    }

    /// Makes a client for hosts that no user chooses. It has no guard, which could not see the addresses that a proxy connects to.
    pub(crate) fn for_operator(settings: &HttpSettings) -> Result<Self, BuildError> {
        Ok(Self {
            client: ResettingClient::new(settings, UrlSource::Operator)?,
            guard: None,
        })
    }

    /// Makes one request.
    pub(super) async fn call(
        &self,
        target: &Target,
        invocation: &Invocation,
        (events, credentials): (&EventHeaders, &[Credential]),
        options: AnswerOptions,
    ) -> Result<Answer, Error> {
        self.check(&target.url)?;
        let mut headers = events.for_invocation(invocation);
        target.strip_headers(&mut headers);
        for Credential { name, value } in credentials {
            if target.is_own_origin() {
                headers.insert(name, value.clone())
            } else {
                headers.remove(name)
            };
        }
        if options.is_of_head {
            // Some servers send a body all the same, which would be read as the next answer.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let client = self.client.client(&target.url, &mut headers)?;
        let request = client.request(target.method()?, target.url.clone());
        let request = request.headers(headers);
        let request = if target.has_payload {
            request.body(invocation.payload.clone())
        } else {
            request
        };
        let response = request.send().await.map_err(classify)?;
        self.client.check_response(&target.url, &response);
        let fields = response.headers();
        Ok(Answer {
            status: response.status().as_u16(),
            content_type: answer_content_type(fields),
            headers: if options.has_headers {
                answer_headers(fields, options.is_of_head)
            } else {
                Headers::default()
            },
            retry_hints: retry_hints(fields),
            challenge: text(fields, WWW_AUTHENTICATE),
            body: content(response, options).await?,
        })
    }

    /// Posts to an API, and reads its answer whole.
    pub(crate) async fn post(
        &self,
        request: ApiRequest,
        bytes_max: usize,
    ) -> Result<ApiResponse, Error> {
        self.send(reqwest::Method::POST, request, bytes_max).await
    }

    /// Sends a request to an API, and reads its answer whole.
    pub(crate) async fn send(
        &self,
        method: reqwest::Method,
        request: ApiRequest,
        bytes_max: usize,
    ) -> Result<ApiResponse, Error> {
        let ApiRequest {
            url,
            mut headers,
            body,
        } = request;
        self.check(&url)?;
        let client = self.client.client(&url, &mut headers)?;
        if method == reqwest::Method::PUT {
            // The library omits the length of an empty body, which S3 requires.
            headers.insert(reqwest::header::CONTENT_LENGTH, body.len().into());
        }
        let request = client
            .request(method, url.clone())
            .headers(headers)
            .body(body);
        let response = request.send().await.map_err(classify)?;
        self.client.check_response(&url, &response);
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let options = AnswerOptions {
            body_bytes_max: bytes_max,
            ..AnswerOptions::default()
        };
        let body = match content(response, options).await? {
            Content::Whole(body) => body,
            Content::Rest(_) => Bytes::new(),
        };
        Ok(ApiResponse {
            status,
            headers,
            body,
        })
    }

    fn check(&self, url: &Url) -> Result<(), Error> {
        match &self.guard {
            Some(guard) => guard.check_literal(url).map_err(|error| forbidden(&error)),
            None => Ok(()),
        }
    }
}

fn text(fields: &HeaderMap, name: HeaderName) -> Option<String> {
    fields.get(name)?.to_str().ok().map(str::to_owned)
}

pub(crate) fn retry_hints(fields: &HeaderMap) -> Option<Box<RetryHints>> {
    let location = text(fields, LOCATION);
    let retry_after = text(fields, RETRY_AFTER);
    let has_hints = location.is_some() || retry_after.is_some();
    has_hints.then(|| {
        Box::new(RetryHints {
            location,
            retry_after,
        })
    })
}

async fn content(mut response: Response, options: AnswerOptions) -> Result<Content, Error> {
    let too_large = |bytes_max: usize| Error::AnswerTooLarge {
        bytes_max: bytes_max as u64,
    };
    let length = response.content_length().filter(|_| !options.is_of_head);
    let is_short = length.is_some_and(|bytes| bytes <= BUFFERED_BYTES_MAX as u64);
    if let Some(bytes_max) = options.stream_bytes_max.filter(|_| !is_short) {
        return match length {
            Some(length) if length > bytes_max as u64 => Err(too_large(bytes_max)),
            _ => Ok(Content::Rest(Box::new(Rest::Client {
                response,
                length,
                bytes_left: bytes_max as u64,
                bytes_max: bytes_max as u64,
            }))),
        };
    }
    let bytes_max = options.body_bytes_max;
    if length.is_some_and(|length| length > bytes_max as u64) {
        return Err(too_large(bytes_max));
    }
    let mut body = BytesMut::new();
    while let Some(chunk) = next(&mut response).await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Content::Whole(body.freeze()))
}

/// The next piece of a body; `None` at its end.
pub(super) async fn next(response: &mut Response) -> Result<Option<Bytes>, Error> {
    response.chunk().await.map_err(classify)
}

fn classify(error: reqwest::Error) -> Error {
    if let Some(refusal) = find_forbidden(&error) {
        return forbidden(refusal);
    }
    // The path and query of a URL may be a credential.
    let origin = error.url().map(|url| url.origin().ascii_serialization());
    let error = error.without_url();
    let why = match origin {
        Some(origin) => format!("{origin}: {}", error_chain(&error)),
        None => error_chain(&error),
    };
    if error.is_builder() || error.is_connect() {
        return super::unreachable(why);
    }
    if is_parse_error(&error) {
        Error::Malformed { why }
    } else {
        Error::Interrupted { why }
    }
}

/// Whether the answer is not HTTP.
fn is_parse_error(error: &reqwest::Error) -> bool {
    let mut source = error.source();
    while let Some(error) = source {
        if error
            .downcast_ref::<hyper::Error>()
            .is_some_and(hyper::Error::is_parse)
        {
            return true;
        }
        source = error.source();
    }
    false
}
