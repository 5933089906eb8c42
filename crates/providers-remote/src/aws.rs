//! Functions of the AWS types: an invocation is one signed request to Lambda, Kinesis, Firehose or SQS.
//!
//! [`AwsClient`] and [`S3`] send the node's other requests to AWS. Of AWS's SDK, only signatures and credentials are used: see
//! docs/adr/0040.

mod client;
mod credentials;
mod firehose;
mod kinesis;
mod lambda;
mod message;
mod refusal;
mod s3;
mod sign;
mod sqs;

use std::sync::Arc;
use std::time::SystemTime;

use aws_credential_types::Credentials;
use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::{CloudSettings, HttpSettings};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::function::{AwsCredentials, Provider};
use protocol::invocation::Body;
use protocol::{Function, FunctionId, Invocation, Reply, Space};
use url::{Position, Url};

use self::client::is_region;
pub use self::client::{AwsClient, Request, RequestError, Response};
use self::credentials::NodeCredentials;
pub use self::s3::S3;
use crate::cloud::{self, CloudCaller};
use crate::http::client::{ApiResponse, Client};
use crate::http::{BuildError, OutboundPolicy};
use crate::{AnswerLimits, Error, Remote};

/// The region of S3 and STS if neither the settings nor the profile name one.
const DEFAULT_REGION: &str = "us-east-1";

/// The prefixes of regions that are not under `amazonaws.com`, with their domains: `partitions.json` of AWS's SDKs.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Calls functions of the AWS types.
#[derive(Debug)]
pub struct Aws {
    /// The client for endpoints that a record may have chosen. It enforces the outbound policy and never uses a proxy.
    client: Client,
    /// The client for AWS's own endpoints.
    node_client: Arc<Client>,
    calls: CloudCaller,
    credentials: Arc<NodeCredentials>,
    endpoint: Option<String>,
    answer_bytes_max: usize,
}

/// A service of AWS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Service {
    Lambda,
    Kinesis,
    Firehose,
    Sqs,
}

/// One request to a service, before it is signed.
#[derive(Debug)]
struct Call<'a> {
    service: Service,
    region: &'a str,
    /// The called resource with its kind, for errors.
    resource: String,
    url: Url,
    headers: Vec<(&'static str, &'static str)>,
    body: Bytes,
    credentials: &'a AwsCredentials,
}

impl Service {
    /// The service name in signatures and host names:
    /// <https://docs.aws.amazon.com/general/latest/gr/aws-service-information.html>.
    fn name(self) -> &'static str {
        match self {
            Self::Lambda => "lambda",
            Self::Kinesis => "kinesis",
            Self::Firehose => "firehose",
            Self::Sqs => "sqs",
        }
    }

    /// The service name in error messages.
    fn title(self) -> &'static str {
        match self {
            Self::Lambda => "AWS Lambda",
            Self::Kinesis => "AWS Kinesis",
            Self::Firehose => "AWS Firehose",
            Self::Sqs => "AWS SQS",
        }
    }
}

impl Call<'_> {
    /// The service, the resource and the region, for errors.
    fn location(&self) -> String {
        let title = self.service.title();
        let resource = &self.resource;
        let region = self.region;
        format!("{title}, {resource} in {region}")
    }

    /// Whether it goes to AWS's own endpoint of its service, whose address no user controls.
    fn has_default_endpoint(&self) -> bool {
        let origin = self.url.origin().ascii_serialization();
        is_region(self.region) && origin == default_endpoint(self.service.name(), self.region)
    }
}

impl Aws {
    /// Makes the provider, with the credentials and endpoint of the node's client. Without a guard it calls any endpoint.
    ///
    /// # Errors
    /// As [`crate::http::Webhook::new`].
    ///
    /// # Panics
    /// When the process has not installed its rustls provider.
    pub fn new(
        settings: (&HttpSettings, &CloudSettings),
        node: &AwsClient,
        limits: AnswerLimits,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        let (http, cloud) = settings;
        Ok(Self {
            client: Client::new(http, guard)?,
            node_client: Arc::clone(&node.http),
            calls: CloudCaller::new(http, cloud),
            credentials: Arc::clone(&node.credentials),
            endpoint: node.settings.endpoint.clone(),
            answer_bytes_max: limits.whole,
        })
    }

    /// Makes the request of an invocation, if the service accepts its payload.
    fn call<'a>(&self, function: &'a Function, invocation: &Invocation) -> Result<Call<'a>, Error> {
        let payload = &invocation.payload;
        let endpoint =
            |recorded: &'a Option<String>| recorded.as_deref().or(self.endpoint.as_deref());
        match &function.provider {
            Provider::AwsLambda(target) => {
                lambda::call(target, endpoint(&target.endpoint), payload)
            }
            Provider::AwsKinesis(target) => {
                kinesis::call(target, endpoint(&target.endpoint), payload)
            }
            Provider::AwsFirehose(target) => {
                firehose::call(target, endpoint(&target.endpoint), payload)
            }
            Provider::AwsSqs(target) => sqs::call(target, endpoint(&target.endpoint), invocation),
            _ => Err(crate::http::unreachable(format!(
                "a function of type {} does not run on AWS",
                function.type_name()
            ))),
        }
    }

    async fn exchange(&self, space: &Space, call: &Call<'_>) -> Result<Reply, Error> {
        let credentials = self.credentials.for_call(space, call).await?;
        let outcome = self.send_signed(call, &credentials).await;
        if call.credentials.key().is_some() || !matches!(outcome, Err(Error::Refused { .. })) {
            return outcome;
        }
        // Whatever the reason was, other credentials may be accepted.
        match self.credentials.reload(&credentials).await {
            Some(renewed) => self.send_signed(call, &renewed).await,
            None => outcome,
        }
    }

    async fn send_signed(
        &self,
        call: &Call<'_>,
        credentials: &Credentials,
    ) -> Result<Reply, Error> {
        let request = sign::sign_request(call, credentials, SystemTime::now())?;
        let client = if call.has_default_endpoint() {
            &*self.node_client
        } else {
            &self.client
        };
        let response = client.post(request, self.answer_bytes_max).await;
        let response = response.map_err(|error| {
            let host = &call.url[Position::BeforeHost..Position::AfterPort];
            cloud::add_location(error, &format!("{} at {host}", call.location()))
        })?;
        if !(200..300).contains(&response.status) {
            return Err(refusal::to_error(call, &response));
        }
        match call.service {
            Service::Lambda => lambda::reply(response),
            Service::Kinesis => field(call, &response, "SequenceNumber"),
            Service::Firehose => field(call, &response, "RecordId"),
            Service::Sqs => field(call, &response, "MessageId"),
        }
    }
}

#[boxed_async]
impl Remote for Aws {
    async fn invoke_after(
        &self,
        start: Option<providers::RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        let call = self.call(function, invocation)?;
        let exchange = || self.exchange(&invocation.space, &call);
        self.calls
            .call_with_retries(start, function, invocation, exchange)
            .await
    }

    fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.calls.forget(space, function_id);
    }
}

/// AWS's endpoint of a service in a region.
fn default_endpoint(service: &str, region: &str) -> String {
    let domain = DOMAINS
        .iter()
        .find(|(prefix, _)| region.starts_with(*prefix))
        .map_or("amazonaws.com", |(_, domain)| *domain);
    format!("https://{service}.{region}.{domain}")
}

/// The URL of an API's path at the endpoint, by default the service's own.
fn url(service: Service, region: &str, endpoint: Option<&str>, path: &str) -> Result<Url, Error> {
    let base = endpoint.map_or_else(|| default_endpoint(service.name(), region), str::to_owned);
    let base = base.trim_end_matches('/');
    let url = Url::parse(&format!("{base}{path}"));
    url.map_err(|error| {
        let title = service.title();
        crate::http::unreachable(format!("the endpoint of {title} is not a URL: {error}"))
    })
}

/// The answer of a service that stores a record: the id that it assigned.
fn field(call: &Call<'_>, response: &ApiResponse, name: &str) -> Result<Reply, Error> {
    let body = serde_json::from_slice::<serde_json::Value>(&response.body);
    let id = body
        .ok()
        .and_then(|body| Some(body.get(name)?.as_str()?.to_owned()));
    let id = id.ok_or_else(|| Error::Malformed {
        why: format!("{} responded without {name}", call.location()),
    })?;
    Ok(reply("text/plain", id.into()))
}

fn reply(content_type: &str, body: Bytes) -> Reply {
    Reply {
        status: 200,
        content_type: Some(content_type.to_owned()),
        body: Body::Whole(body),
        ..Reply::default()
    }
}

/// Refuses a payload that is longer than the service accepts.
fn check_size(service: Service, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    cloud::check_size(service.title(), bytes, bytes_max)
}

/// Encodes all but the unreserved characters of RFC 3986, as signatures require.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

#[cfg(test)]
mod tests;
