//! Signed requests to any AWS service, with the node's credentials.
//!
//! The policy for URLs of users does not apply: endpoints are AWS's own or come from the operator. So these requests may
//! pass the proxies of the environment, as those of AWS's programs do.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use bytes::Bytes;
use config::settings::{AwsSettings, HttpSettings};
use http::{HeaderMap, Method};
use protocol::Space;
use url::Url;

use super::credentials::NodeCredentials;
use super::sign::{Unsigned, sign};
use super::{default_endpoint, refusal};
use crate::Error;
use crate::http::BuildError;
use crate::http::client::{ApiRequest, Client};

/// The time limit for an upload or download of an object.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_mins(5);

/// Bytes of an error that are read, however short the expected response is.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Bytes of a response of SQS: ten messages of 1 MiB, which JSON may escape to six times their size.
const SQS_RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Sends requests with the node's credentials. Clones share connections and credentials.
#[derive(Debug, Clone)]
pub struct AwsClient {
    pub(super) http: Arc<Client>,
    pub(super) credentials: Arc<NodeCredentials>,
    pub(super) settings: Arc<AwsSettings>,
}

/// A request before it is signed.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    /// The name of the service in signatures and hosts, such as `lambda`.
    pub service: &'a str,
    /// The region.
    pub region: &'a str,
    /// The endpoint. Defaults to `aws.endpoint`, or to the standard AWS endpoint if that is unset.
    pub endpoint: Option<&'a str>,
    /// The HTTP method.
    pub method: &'a str,
    /// The percent-encoded path with its query.
    pub path: &'a str,
    /// Headers to send in addition to the signature headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// The body.
    pub body: Bytes,
    /// The maximum size of the response body.
    pub response_bytes_max: usize,
    /// The time limit, including the wait for credentials.
    pub timeout: Duration,
}

/// A successful response.
#[derive(Debug)]
pub struct Response {
    /// The status, from 200 to 299.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The space is not in `aws.spaces`.
    #[error("space {space} may not use this node's credentials (aws.spaces)")]
    SpaceNotAllowed {
        /// The space.
        space: Space,
    },
    /// No source gave credentials.
    #[error("{why}")]
    NoCredentials {
        /// What was tried.
        why: String,
    },
    /// The request cannot be sent as it is.
    #[error("{why}")]
    Invalid {
        /// The value, and what was expected.
        why: String,
    },
    /// The response is over its limit.
    #[error("the response is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// No complete response arrived. The request may have had its effect.
    #[error("{why}")]
    Unreachable {
        /// The host and the cause.
        why: String,
    },
    /// The service responded with an error.
    #[error("{code} (status {status}): {message}")]
    Service {
        /// The HTTP status.
        status: u16,
        /// AWS's name of the error, such as `NoSuchKey`.
        code: String,
        /// AWS's message.
        message: String,
    },
}

impl RequestError {
    /// Whether the same request may succeed soon.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Service {
                status,
                code,
                message,
            } => refusal::is_transient(code, *status, message),
            _ => false,
        }
    }

    pub(super) fn invalid(field: &str, value: &str, expected: &str) -> Self {
        let why = format!("{field} is {value:?}, expected {expected}");
        Self::Invalid { why }
    }
}

impl<'a> Request<'a> {
    /// A GET request for a response of up to 16 MiB within 30 seconds.
    pub fn get(service: &'a str, region: &'a str, path: &'a str) -> Self {
        Self {
            service,
            region,
            endpoint: None,
            method: "GET",
            path,
            headers: &[],
            body: Bytes::new(),
            response_bytes_max: 16 * 1024 * 1024,
            timeout: Duration::from_secs(30),
        }
    }
}

impl AwsClient {
    /// Makes the client, without looking for credentials yet. If `is_open`, every space may use them.
    ///
    /// # Errors
    /// As [`crate::http::Webhook::new`].
    ///
    /// # Panics
    /// When the process has not installed its rustls provider.
    pub fn new(http: &HttpSettings, aws: &AwsSettings, is_open: bool) -> Result<Self, BuildError> {
        let http = Arc::new(Client::for_operator(http)?);
        let settings = Arc::new(aws.clone());
        let credentials = Arc::new(NodeCredentials::new(&settings, is_open, &http));
        Ok(Self {
            http,
            credentials,
            settings,
        })
    }

    /// `aws.region`, else the region of the profile.
    pub async fn region(&self) -> Option<String> {
        Box::pin(super::credentials::region(&self.settings)).await
    }

    /// Signs and sends a request. Retries only if the request was rejected and the credentials have since changed.
    ///
    /// # Errors
    /// Returns a [`RequestError`], including for a non-2xx status.
    pub async fn send(&self, request: Request<'_>) -> Result<Response, RequestError> {
        let url = self.url(&request)?;
        let attempts = Box::pin(async {
            let credentials = self.credentials.current().await?;
            let outcome = self.send_signed(&request, &url, &credentials).await;
            if matches!(
                outcome,
                Err(RequestError::Service {
                    status: 400..=403,
                    ..
                })
            ) && let Some(renewed) = self.credentials.reload(&credentials).await
            {
                return self.send_signed(&request, &url, &renewed).await;
            }
            outcome
        });
        within(request.timeout, &url, attempts).await
    }

    /// Calls an operation of SQS's JSON protocol for a space, and returns the body of the response.
    ///
    /// # Errors
    /// As [`AwsClient::send`], and when the space may not use the node's credentials.
    pub async fn call_sqs(
        &self,
        space: &Space,
        region: &str,
        operation: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.credentials.check_space(space)?;
        let target = format!("AmazonSQS.{operation}");
        let headers = [
            ("content-type", "application/x-amz-json-1.0"),
            ("x-amz-target", target.as_str()),
        ];
        let request = Request {
            endpoint: self.settings.sqs_endpoint.as_deref(),
            method: "POST",
            headers: &headers,
            body,
            response_bytes_max: SQS_RESPONSE_BYTES_MAX,
            timeout,
            ..Request::get("sqs", region, "/")
        };
        Ok(self.send(request).await?.body)
    }

    /// Reads a presigned URL that an AWS service returned. No credentials are sent.
    ///
    /// # Errors
    /// [`RequestError`], also for a status that is no success.
    pub async fn download(&self, url: &str, bytes_max: usize) -> Result<Bytes, RequestError> {
        let url = Url::parse(url).map_err(|error| RequestError::Invalid {
            why: format!("the location is not a URL: {error}"),
        })?;
        let request = ApiRequest {
            url: url.clone(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
        };
        let exchange = Box::pin(self.exchange(Method::GET, request, bytes_max));
        Ok(within(TRANSFER_TIMEOUT, &url, exchange).await?.body)
    }

    pub(super) fn url(&self, request: &Request<'_>) -> Result<Url, RequestError> {
        let region = request.region;
        let base = match request.endpoint.or(self.settings.endpoint.as_deref()) {
            Some(endpoint) => endpoint.trim_end_matches('/').to_owned(),
            None if is_region(region) => default_endpoint(request.service, region),
            None => {
                return Err(RequestError::invalid(
                    "the region",
                    region,
                    "a name such as eu-west-1",
                ));
            }
        };
        let url = Url::parse(&format!("{base}{}", request.path));
        url.map_err(|error| RequestError::Invalid {
            why: format!("the endpoint is not a URL: {error}"),
        })
    }

    async fn send_signed(
        &self,
        request: &Request<'_>,
        url: &Url,
        credentials: &Credentials,
    ) -> Result<Response, RequestError> {
        let method = request.method.parse::<Method>();
        let method = method.map_err(|_| {
            RequestError::invalid("the method", request.method, "a valid HTTP method")
        })?;
        let unsigned = Unsigned {
            service: request.service,
            region: request.region,
            method: request.method,
            url,
            headers: request.headers,
            body: &request.body,
        };
        let signed = sign(&unsigned, credentials, SystemTime::now());
        let signed = signed.map_err(|why| RequestError::Invalid {
            why: format!("the request cannot be signed: {why}"),
        })?;
        self.exchange(method, signed, request.response_bytes_max)
            .await
    }

    async fn exchange(
        &self,
        method: Method,
        request: ApiRequest,
        bytes_max: usize,
    ) -> Result<Response, RequestError> {
        let response = self
            .http
            .send(method, request, bytes_max.max(ERROR_BYTES_MAX))
            .await;
        let response = response.map_err(|error| match error {
            Error::AnswerTooLarge { .. } => RequestError::TooLarge { bytes_max },
            error => RequestError::Unreachable {
                why: error.to_string(),
            },
        })?;
        let status = response.status;
        if !(200..300).contains(&status) {
            let (code, message) = refusal::read(&response);
            return Err(RequestError::Service {
                status,
                code,
                message,
            });
        }
        if response.body.len() > bytes_max {
            Err(RequestError::TooLarge { bytes_max })
        } else {
            Ok(Response {
                status,
                headers: response.headers,
                body: response.body,
            })
        }
    }
}

async fn within(
    timeout: Duration,
    url: &Url,
    exchange: impl Future<Output = Result<Response, RequestError>>,
) -> Result<Response, RequestError> {
    let outcome = tokio::time::timeout(timeout, exchange).await;
    outcome.map_err(|_| RequestError::Unreachable {
        why: format!(
            "{}: no response within {timeout:?}",
            url.origin().ascii_serialization()
        ),
    })?
}

/// Whether a text has the form of a region. It becomes a part of a host name, where `s3-us-west-1` would name someone's bucket.
pub(super) fn is_region(text: &str) -> bool {
    text.rsplit_once('-').is_some_and(|(words, number)| {
        number.bytes().all(|byte| byte.is_ascii_digit())
            && words.contains('-')
            && words
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte == b'-')
    })
}
