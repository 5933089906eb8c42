//! The record of a function: what the APIs show and the config store keeps.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::destination::Destination;
use crate::feature::Feature;
use crate::id::{FunctionId, InstanceKey, SecretName, Space};
use crate::package::Package;
use crate::quota::RateSpec;
use crate::record::Record;
use crate::secret::SecretUse;
use crate::version::Version;

mod attached_delivery;
mod aws;
mod cloud;
mod durable;
mod event_format;
mod freeze;
mod headers;
mod hops;
mod parse;
mod placement;
mod schema;
mod user;
mod variables;

pub use attached_delivery::QualifiedDelivery;
pub use aws::{
    AwsCredentials, AwsFirehoseProvider, AwsKinesisProvider, AwsLambdaProvider, AwsSqsProvider,
};
pub use cloud::{
    AzureFunctionProvider, GcloudFunctionProvider, OpenWhiskProvider, ServiceAccountKey,
};
pub use durable::{DURABLE_SECONDS_MAX, DurableSpec, RETENTION_DAYS_MAX};
pub use event_format::EventFormat;
pub use headers::{HeaderSource, SecretHeader};
pub use hops::LAMBDA_HOPS_MAX;
pub use parse::Invalid;
pub(crate) use parse::{check_delivery, check_retry_on};
pub use user::LAMBDA_USER;
pub use variables::{
    ENDPOINT_PREFIX, LAMBDA_VARIABLES, SECRETS_VARIABLE, TOKEN_VARIABLE, URL_VARIABLE,
};

/// A registered function. A field that was not set is absent from answers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Function {
    /// The function's space.
    pub space: Space,
    /// The function's id within its space.
    pub function_id: FunctionId,
    /// The published version; absent for the record that can still be changed. Set by the node, never by a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// What runs it: the record's `type` and `provider`.
    #[serde(flatten)]
    pub provider: Provider,
    /// Limits that were set; see [`Function::limits`] for the effective ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsSpec>,
    /// Scaling that was set; see [`Function::scaling`] for the effective one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<ScalingSpec>,
    /// Delivery rules that were set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<DeliverySpec>,
    /// Sandbox rules that were set; see [`Function::sandbox`] for the effective ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxSpec>,
    /// The labels that a node must have to run it; see [`Function::may_run_on`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<String, String>,
    /// The form of events that was set; see [`Function::event_format`] for the effective one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_format: Option<EventFormat>,
    /// Set if each call starts a workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<DurableSpec>,
    /// Names and values that the owner attaches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
}

/// What runs a function, by the record's `type`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "provider", rename_all = "lowercase")]
pub enum Provider {
    /// Pooled: instances of a container image.
    Container(ContainerProvider),
    /// Pooled: instances of a local command.
    Process(ProcessProvider),
    /// Remote: a webhook.
    Http(HttpProvider),
    /// Remote: a function of AWS Lambda.
    AwsLambda(AwsLambdaProvider),
    /// Remote: a stream of AWS Kinesis.
    AwsKinesis(AwsKinesisProvider),
    /// Remote: a delivery stream of AWS Firehose.
    AwsFirehose(AwsFirehoseProvider),
    /// Remote: a queue of AWS SQS.
    AwsSqs(AwsSqsProvider),
    /// Remote: a function of Google Cloud.
    GcloudFunction(GcloudFunctionProvider),
    /// Remote: a function of Azure.
    AzureFunction(AzureFunctionProvider),
    /// Remote: an action of Apache OpenWhisk.
    OpenWhisk(OpenWhiskProvider),
}

/// `provider` of type `container`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContainerProvider {
    /// The image reference as the user gave it.
    pub image: String,
    /// The digest that the tag resolved to at registration, `sha256:…`; set by the node, never by the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// How the code receives invocations; `http` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    /// The port an `http` instance listens on, 8080 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Replaces the image's entry point, and with it the image's own command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Replaces the image's command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The working directory, as an absolute path; the image's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_directory: Option<String>,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Secrets of the space that its instances get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretUse>,
    /// Zip archives that are mounted over the image; only with the `lambda` contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<Box<Package>>,
}

/// `provider` of type `process`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProcessProvider {
    /// Program and arguments; the program is found on `PATH` or is an absolute path.
    pub command: Vec<String>,
    /// How the code receives invocations; `http` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Secrets of the space that its instances get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretUse>,
}

/// `provider` of type `http`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HttpProvider {
    /// The absolute URL that invocations are posted to.
    pub url: String,
    /// Headers of each call, by name. They replace those of a client, and are not sent to another origin after a redirect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, HeaderSource>,
}

/// How the code of a pooled function receives invocations and answers them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Contract {
    /// The instance listens on `$PORT`; an invocation is a `POST /`, 2xx is success.
    Http,
    /// One run per invocation: payload on stdin, result on stdout, exit code 0 is success.
    Stdio,
    /// The instance gets invocations from the Runtime API of AWS Lambda at `$AWS_LAMBDA_RUNTIME_API`, and posts its answers to it.
    Lambda,
}

/// `limits` as they were set; each absent field has its default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LimitsSpec {
    /// Memory of an instance in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mb: Option<u32>,
    /// Processors of an instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// MiB of files that a container may write. One that writes more is stopped. Without it, only the node's reserve of disk space
    /// limits them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mb: Option<u32>,
    /// Processes and threads of a container; the node's `docker.pids_max` when absent. It gets at most the higher of that and
    /// `lambda.threads_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<u32>,
    /// Milliseconds that a run may take once it has the payload: 30000 when absent, 900000 for `awslambda`, 5000 for other remote types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
    /// Slots per instance; for remote types, calls in flight per node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The most bytes of a payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_bytes: Option<u32>,
    /// Invocations per second, over all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<RateSpec>,
    /// Invocations in flight, over all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u32>,
}

/// `scaling` as it was set; each absent field has its default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingSpec {
    /// Instances that are kept running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<u32>,
    /// Instances that may run at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Seconds without an invocation after which an instance above `min` is stopped. Without it, an instance is kept while another
    /// invocation is likely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_seconds: Option<u32>,
    /// Whether idle instances are frozen until their next invocation; only for containers of the `http` and `lambda` contracts. A new
    /// container function of the `lambda` contract gets `true`. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<bool>,
}

/// `delivery` as it was set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeliverySpec {
    /// The function may run twice for one invocation, so an interrupted one is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotent: Option<bool>,
    /// How often a queued event or invocation is tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Seconds after which a queued event or invocation is no longer started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Statuses of the function's answer that are retried, besides those that always are: at most 32, each from 300 to 599.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_on: Option<Vec<u16>>,
    /// The destination that is notified when a queued event or invocation succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<Destination>,
    /// The destination that is notified when one failed and is not tried again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<Destination>,
    /// How long a chain of events and asynchronous invocations without delays may be when it reaches the function; 0 or absent allows
    /// loops. A new container or process function gets 1000, or 16 through the Lambda API. An update without the field keeps the
    /// stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hops_max: Option<u32>,
}

impl DeliverySpec {
    /// The destinations that were set, each with the name of its field.
    pub fn destinations(&self) -> impl Iterator<Item = (&'static str, &Destination)> {
        let on_success = ("delivery.onSuccess", &self.on_success);
        let on_failure = ("delivery.onFailure", &self.on_failure);
        let both = [on_success, on_failure].into_iter();
        both.filter_map(|(field, destination)| Some((field, destination.as_ref()?)))
    }

    /// The maximum age of a queued event or invocation, where one was set.
    pub fn age_max(&self) -> Option<Duration> {
        let seconds = self.max_age_seconds?;
        Some(Duration::from_secs(seconds.into()))
    }
}

/// `sandbox` as it was set; each absent field has its default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SandboxSpec {
    /// The root file system is read-only; false when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_root: Option<bool>,
    /// Linux capabilities that an instance keeps, such as `NET_BIND_SERVICE`; all others are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Vec<String>>,
    /// Whether the instance reaches the network; true when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<bool>,
    /// Who runs the program of a container: `USER` or `USER:GROUP`, as names or numbers. The image's user when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The effective limits of a function.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limits {
    /// Memory of an instance in MiB.
    pub memory_mb: u32,
    /// Processors of an instance.
    pub cpus: f64,
    /// MiB of files that a container may write, if that is limited.
    pub disk_mb: Option<u32>,
    /// How long a run may take once it has the payload.
    pub timeout: Duration,
    /// Slots per instance; for remote types, calls in flight per node.
    pub concurrency: u32,
    /// The most bytes of a payload; `None` is the node's own limit.
    pub body_bytes: Option<u32>,
}

/// The effective scaling of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scaling {
    /// Instances that are kept running.
    pub min: u32,
    /// Instances that may run at once.
    pub max: u32,
    /// Idle time after which an instance above `min` is stopped. Without it, the node decides by demand.
    pub idle: Option<Duration>,
    /// Whether idle instances are frozen.
    pub freeze: bool,
}

/// The effective sandbox of a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The root file system is read-only.
    pub read_only_root: bool,
    /// Linux capabilities that an instance keeps; all others are dropped.
    pub capabilities: Vec<String>,
    /// Whether the instance reaches the network.
    pub network: bool,
}

/// The longest that AWS lets a Lambda function run, 900 s: <https://docs.aws.amazon.com/lambda/latest/dg/gettingstarted-limits.html>.
/// With a shorter timeout, the function may run on while its answer is lost.
const AWS_LAMBDA_TIMEOUT_MS: u32 = 900_000;

/// The values of `type` that can be registered.
pub const TYPES: [&str; 10] = [
    "container",
    "process",
    "http",
    "awslambda",
    "awskinesis",
    "awsfirehose",
    "awssqs",
    "gcloudfunction",
    "azurefunction",
    "openwhisk",
];

impl Record for Function {
    const PREFIX: &'static str = "functions/";
    const NOUN: &'static str = "Function";
    type Id = FunctionId;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> FunctionId {
        self.function_id.clone()
    }

    fn features(&self) -> Vec<Feature> {
        let disk = self.limits().disk_mb.map(|_| Feature::DiskLimit);
        let hops = self.has_own_hops_max().then_some(Feature::LoopLimit);
        let delivery = self.delivery.as_ref();
        let retry_on = delivery.and_then(|delivery| delivery.retry_on.as_ref());
        let retry_on = retry_on.map(|_| Feature::RetryOn);
        let mut destinations = delivery.into_iter().flat_map(DeliverySpec::destinations);
        let separators = destinations.find_map(|(_, destination)| match destination {
            Destination::Event(event_type) => event_type.feature(),
            Destination::Function(..) | Destination::Url(_) | Destination::Arn(_) => None,
        });
        let has_headers = self
            .webhook()
            .is_some_and(|webhook| !webhook.headers.is_empty());
        let headers = has_headers.then_some(Feature::WebhookHeaders);
        let user = self.user().map(|_| Feature::SandboxUser);
        let threads = self.threads().map(|_| Feature::ThreadLimit);
        let alias = self.destination_aliases().next();
        [disk, hops, retry_on, separators, headers, user, threads]
            .into_iter()
            .flatten()
            .chain((!self.placement.is_empty()).then_some(Feature::Placement))
            .chain(alias.map(|_| Feature::AliasTargets))
            .chain(self.durable.map(|_| Feature::Workflows))
            .chain(self.attached_features())
            .collect()
    }
}

impl Function {
    /// The record's `type`.
    pub fn type_name(&self) -> &'static str {
        match self.provider {
            Provider::Container(_) => "container",
            Provider::Process(_) => "process",
            Provider::Http(_) => "http",
            Provider::AwsLambda(_) => "awslambda",
            Provider::AwsKinesis(_) => "awskinesis",
            Provider::AwsFirehose(_) => "awsfirehose",
            Provider::AwsSqs(_) => "awssqs",
            Provider::GcloudFunction(_) => "gcloudfunction",
            Provider::AzureFunction(_) => "azurefunction",
            Provider::OpenWhisk(_) => "openwhisk",
        }
    }

    /// How the code meets an invocation; `None` for remote types.
    pub fn contract(&self) -> Option<Contract> {
        match &self.provider {
            Provider::Container(provider) => Some(provider.contract.unwrap_or(Contract::Http)),
            Provider::Process(provider) => Some(provider.contract.unwrap_or(Contract::Http)),
            _ => None,
        }
    }

    /// The form in which the function gets events: the one that was set, else binary CloudEvents. Remote types and the `lambda`
    /// contract get no headers, so their default is the envelope.
    pub fn event_format(&self) -> EventFormat {
        match (self.event_format, self.contract()) {
            (Some(format), _) => format,
            (None, None | Some(Contract::Lambda)) => EventFormat::Envelope,
            (None, Some(Contract::Http | Contract::Stdio)) => EventFormat::CloudeventsBinary,
        }
    }

    /// Whether instances of it are kept for later invocations.
    pub fn is_pooled(&self) -> bool {
        matches!(self.contract(), Some(Contract::Http | Contract::Lambda))
    }

    /// The image digest an engine must hold to run it; `None` for other types than `container`.
    pub fn image_digest(&self) -> Option<&str> {
        match &self.provider {
            Provider::Container(provider) => provider.digest.as_deref(),
            _ => None,
        }
    }

    /// The secrets that its instances get; remote types have none.
    pub fn secrets(&self) -> &[SecretUse] {
        match &self.provider {
            Provider::Container(provider) => &provider.secrets,
            Provider::Process(provider) => &provider.secrets,
            _ => &[],
        }
    }

    /// Its provider, if it is of the type `http`.
    pub fn webhook(&self) -> Option<&HttpProvider> {
        match &self.provider {
            Provider::Http(provider) => Some(provider),
            _ => None,
        }
    }

    /// The secrets in the headers of a webhook, each with the name of the header.
    pub fn header_secrets(&self) -> impl Iterator<Item = (&str, &SecretName)> {
        self.webhook().into_iter().flat_map(HttpProvider::secrets)
    }

    /// All secrets that it names, for its instances or for its headers.
    pub fn secret_names(&self) -> impl Iterator<Item = &SecretName> {
        let of_instances = self.secrets().iter().map(|secret| &secret.name);
        of_instances.chain(self.header_secrets().map(|(_, name)| name))
    }

    /// Whether it names a secret.
    pub fn has_secret(&self, name: &str) -> bool {
        self.secret_names().any(|secret| secret.as_str() == name)
    }

    /// The effective limits.
    pub fn limits(&self) -> Limits {
        let spec = self.limits.clone().unwrap_or_default();
        let is_remote = self.contract().is_none();
        let timeout_ms = spec.timeout_ms.unwrap_or(match self.provider {
            Provider::AwsLambda(_) => AWS_LAMBDA_TIMEOUT_MS,
            _ if is_remote => 5_000,
            _ => 30_000,
        });
        Limits {
            memory_mb: spec.memory_mb.unwrap_or(128),
            cpus: spec.cpus.unwrap_or(1.0),
            disk_mb: spec.disk_mb,
            timeout: Duration::from_millis(timeout_ms.into()),
            concurrency: spec.concurrency.unwrap_or(if is_remote { 256 } else { 1 }),
            body_bytes: spec.body_bytes,
        }
    }

    /// `limits.threads`, if it is set.
    pub fn threads(&self) -> Option<u32> {
        self.limits.as_ref()?.threads
    }

    /// The effective scaling.
    pub fn scaling(&self) -> Scaling {
        let spec = self.scaling.clone().unwrap_or_default();
        Scaling {
            min: spec.min.unwrap_or(0),
            max: spec.max.unwrap_or_else(|| spec.min.unwrap_or(0).max(10)),
            idle: spec.idle_seconds.map(u64::from).map(Duration::from_secs),
            freeze: spec.freeze.unwrap_or(false),
        }
    }

    /// The effective sandbox.
    pub fn sandbox(&self) -> Sandbox {
        let spec = self.sandbox.clone().unwrap_or_default();
        Sandbox {
            read_only_root: spec.read_only_root.unwrap_or(false),
            capabilities: spec.capabilities.unwrap_or_default(),
            network: spec.network.unwrap_or(true),
        }
    }

    /// Whether an interrupted invocation may be run again.
    pub fn is_idempotent(&self) -> bool {
        self.delivery
            .as_ref()
            .and_then(|delivery| delivery.idempotent)
            .unwrap_or(false)
    }

    /// Whether a run continues after its caller has gone, as functions of other clouds do. Instances of pooled types are
    /// stopped, and a webhook or a queue accepts the same payload again.
    pub fn continues_without_caller(&self) -> bool {
        matches!(
            self.provider,
            Provider::AwsLambda(_)
                | Provider::GcloudFunction(_)
                | Provider::AzureFunction(_)
                | Provider::OpenWhisk(_)
        )
    }

    /// Hash of space, id, version and all that determines an instance; an image counts by its digest, not by its tag, and a
    /// secret by its version.
    pub fn instance_key<'a>(
        &self,
        version_of: impl Fn(&SecretName) -> Option<&'a str>,
    ) -> InstanceKey {
        let mut provider = self.provider.clone();
        if let Provider::Container(container) = &mut provider
            && container.digest.is_some()
        {
            container.image.clear();
        }
        let limits = self.limits();
        let sandbox = self.sandbox();
        let mut shape = serde_json::json!({
            "provider": provider,
            "contract": self.contract(),
            "memoryMb": limits.memory_mb,
            "cpus": limits.cpus,
            "concurrency": limits.concurrency,
            "readOnlyRoot": sandbox.read_only_root,
            "capabilities": sandbox.capabilities,
            "network": sandbox.network,
        });
        if let Some(disk_mb) = limits.disk_mb {
            shape["diskMb"] = disk_mb.into();
        }
        if let Some(threads) = self.threads() {
            shape["threads"] = threads.into();
        }
        if let Some(user) = self.user() {
            shape["user"] = user.into();
        }
        if self.is_durable() {
            shape["durable"] = true.into();
        }
        if !self.placement.is_empty() {
            shape["placement"] = serde_json::json!(self.placement);
        }
        let secrets = self.secrets();
        if !secrets.is_empty() {
            // The names and targets of the secrets are part of `provider`.
            let versions = secrets.iter().map(|secret| version_of(&secret.name));
            shape["secretVersions"] = versions.collect::<serde_json::Value>();
        }
        if let Some(version) = self.version {
            // Each version has instances of its own, so that versions share no state.
            shape["version"] = version.number().into();
        }
        InstanceKey::hash([
            self.space.as_str().as_bytes(),
            self.function_id.as_str().as_bytes(),
            shape.to_string().as_bytes(),
        ])
    }
}
