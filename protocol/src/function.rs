//! The record of a function: what the APIs show and the config store keeps.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::{FunctionId, InstanceKey, SecretName, Space, VolumeName};
use crate::package::Package;
use crate::record::Record;
use crate::secret::SecretUse;
use crate::version::Version;

mod alerting;
mod attached_delivery;
mod aws;
mod backoff;
mod call_retries;
mod cloud;
mod command;
mod defaults;
mod delivery;
mod durable;
mod event_format;
mod freeze;
mod headers;
mod hops;
mod limits;
mod needs;
mod parse;
mod pause;
mod placement;
#[cfg(test)]
mod ready_made_tests;
mod sandbox;
mod scaling;
mod schema;
mod server;
mod server_defaults;
mod template;
mod user;
mod user_namespace;
mod variables;
mod volumes;

pub use alerting::AlertingSpec;
pub use attached_delivery::QualifiedDelivery;
pub use aws::{
    AwsCredentials, AwsFirehoseProvider, AwsKinesisProvider, AwsLambdaProvider, AwsSqsProvider,
};
pub use backoff::BackoffSpec;
pub use cloud::{
    AzureFunctionProvider, GcloudFunctionProvider, OpenWhiskProvider, ServiceAccountKey,
};
pub use command::IN_DIRECTORY;
pub use delivery::DeliverySpec;
pub use durable::{DURABLE_SECONDS_MAX, DurableSpec, RETENTION_DAYS_MAX};
pub use event_format::EventFormat;
pub use headers::{HeaderSource, SecretHeader};
pub use hops::LAMBDA_HOPS_MAX;
pub use limits::{Limits, LimitsSpec};
pub use needs::{ALIAS_BYTES_MAX, ALIASES_MAX, RESERVED_HOSTS, check_alias_clash};
pub use parse::Invalid;
pub(crate) use parse::{check_delivery, check_retry_on};
pub use sandbox::{Sandbox, SandboxSpec};
pub use scaling::{Scaling, ScalingSpec};
pub use server::Affinity;
pub use template::{TemplateField, Text};
pub use user::LAMBDA_USER;
pub use variables::{
    ENDPOINT_PREFIX, LAMBDA_VARIABLES, SECRETS_VARIABLE, TOKEN_VARIABLE, URL_VARIABLE,
};
pub use volumes::VolumeSpec;
pub(crate) use volumes::{RESERVED_PATHS, is_plain_path, overlaps};

/// A registered function. Responses omit fields that are not set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Function {
    /// The function's space.
    pub space: Space,
    /// The function's id within its space.
    pub function_id: FunctionId,
    /// The published version; absent for `$LATEST`. Set by the node, never by a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// What runs the function: the record's `type` and `provider`.
    #[serde(flatten)]
    pub provider: Provider,
    /// The configured limits. See [`Function::limits`] for the effective values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsSpec>,
    /// The configured scaling. See [`Function::scaling`] for the effective values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<ScalingSpec>,
    /// The configured delivery rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<DeliverySpec>,
    /// The configured sandbox. See [`Function::sandbox`] for the effective values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxSpec>,
    /// The labels that a node must have to run the function. See [`Function::may_run_on`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<String, String>,
    /// The configured event format. See [`Function::event_format`] for the effective value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_format: Option<EventFormat>,
    /// Set if each call starts a workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<DurableSpec>,
    /// Whether the function is a worker: a long-running program that needs no port and cannot be invoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// The health check path. An instance must respond to `GET` with 2xx before its first call, and for as long as it
    /// runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// The `Host` header of health checks. Defaults to one of the function's domains. A release sets this
    /// automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_host: Option<String>,
    /// A command that checks health inside the instance. It must exit with 0 before the instance counts as ready, and for as
    /// long as it runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health_command: Vec<Text>,
    /// Whether the standard output of a `stdio` function also goes to its logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_output: Option<bool>,
    /// When failures become a finding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerting: Option<AlertingSpec>,
    /// Enables sticky sessions for the function's domains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// The volumes to mount, by their names in the space. A function with volumes has a single instance.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeName, VolumeSpec>,
    /// The workers and servers that must be ready before a release runs this function's release command and check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<FunctionId>,
    /// When background work was paused, in milliseconds since 1970. Set by the node, never by a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_at_ms: Option<u64>,
    /// When background work was last resumed; absent while paused. Set by the node, never by a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_at_ms: Option<u64>,
    /// User-defined key-value pairs.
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
    /// Remote: an AWS Lambda function.
    AwsLambda(AwsLambdaProvider),
    /// Remote: an AWS Kinesis stream.
    AwsKinesis(AwsKinesisProvider),
    /// Remote: an AWS Firehose delivery stream.
    AwsFirehose(AwsFirehoseProvider),
    /// Remote: an AWS SQS queue.
    AwsSqs(AwsSqsProvider),
    /// Remote: a Google Cloud function.
    GcloudFunction(GcloudFunctionProvider),
    /// Remote: an Azure function.
    AzureFunction(AzureFunctionProvider),
    /// Remote: an Apache OpenWhisk action.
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
    /// How the code receives invocations. Defaults to `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    /// The port on which an `http` instance listens. Defaults to 8080. A worker that sets a port is reachable on it as
    /// `NAME.internal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The ports that the functions of the space can reach at `NAME.internal`, in addition to a worker's `port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Whether the functions of the space can reach every TCP port at `NAME.internal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_ports: bool,
    /// Further private names of the function. Each must be unique in the space.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<FunctionId>,
    /// Whether the node sets `$PORT`. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_variable: Option<bool>,
    /// Overrides the image's entry point, and clears the image's default command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<Text>,
    /// Replaces the image's command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<Text>,
    /// The working directory, as an absolute path. Defaults to the image's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_directory: Option<String>,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, Text>,
    /// Secrets from the function's space to pass to its instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretUse>,
    /// Read-only files in memory, by their absolute paths. The content is a template, so it can contain secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_files: BTreeMap<String, Text>,
    /// Zip archives that are mounted over the image; only with the `lambda` contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<Box<Package>>,
}

/// `provider` of type `process`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProcessProvider {
    /// Program and arguments; the program is found on `PATH` or is an absolute path.
    pub command: Vec<Text>,
    /// How the code receives invocations. Defaults to `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, Text>,
    /// Secrets from the function's space to pass to its instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretUse>,
}

/// `provider` of type `http`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HttpProvider {
    /// The absolute URL that invocations are posted to.
    pub url: String,
    /// Headers to send with each call. They override the client's headers, and are not sent to another origin after a
    /// redirect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, HeaderSource>,
}

/// How a container or process receives invocations and responds to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Contract {
    /// The instance listens on `$PORT`; an invocation is a `POST /`, 2xx is success.
    Http,
    /// One run per invocation: payload on stdin, result on stdout, exit code 0 is success.
    Stdio,
    /// The instance polls the AWS Lambda Runtime API at `$AWS_LAMBDA_RUNTIME_API` for invocations, and posts its
    /// responses there.
    Lambda,
}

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

    /// The effective contract; `None` for remote types.
    pub fn contract(&self) -> Option<Contract> {
        match &self.provider {
            Provider::Container(provider) => Some(provider.contract.unwrap_or(Contract::Http)),
            Provider::Process(provider) => Some(provider.contract.unwrap_or(Contract::Http)),
            _ => None,
        }
    }

    /// The effective event format. Defaults to binary CloudEvents, or to the envelope for remote types and the `lambda`
    /// contract, which receive no headers.
    pub fn event_format(&self) -> EventFormat {
        match (self.event_format, self.contract()) {
            (Some(format), _) => format,
            (None, None | Some(Contract::Lambda)) => EventFormat::Envelope,
            (None, Some(Contract::Http | Contract::Stdio)) => EventFormat::CloudeventsBinary,
        }
    }

    /// Whether instances are reused for later invocations.
    pub fn is_pooled(&self) -> bool {
        matches!(self.contract(), Some(Contract::Http | Contract::Lambda))
    }

    /// The digest of the function's image; `None` for types other than `container`.
    pub fn image_digest(&self) -> Option<&str> {
        match &self.provider {
            Provider::Container(provider) => provider.digest.as_deref(),
            _ => None,
        }
    }

    /// The secrets passed to instances. Empty for remote types.
    pub fn secrets(&self) -> &[SecretUse] {
        match &self.provider {
            Provider::Container(provider) => &provider.secrets,
            Provider::Process(provider) => &provider.secrets,
            _ => &[],
        }
    }

    /// The files that are made from templates, by their paths. Empty for other types than `container`.
    pub fn secret_files(&self) -> impl Iterator<Item = (&String, &Text)> {
        self.container()
            .into_iter()
            .flat_map(|container| &container.secret_files)
    }

    /// Whether a secret file is mounted outside `$HEARTH_SECRETS`.
    pub fn has_secret_paths(&self) -> bool {
        self.secret_files().next().is_some()
            || self.secrets().iter().any(|secret| secret.path.is_some())
    }

    /// The provider, if the type is `container`.
    pub fn container(&self) -> Option<&ContainerProvider> {
        match &self.provider {
            Provider::Container(provider) => Some(provider),
            _ => None,
        }
    }

    /// Whether the standard output of a run also goes to the logs.
    pub fn logs_output(&self) -> bool {
        self.log_output == Some(true)
    }

    /// The provider, if the type is `http`.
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

    /// The secrets that instances receive: as variables, as files, or in templates. A name can repeat.
    pub fn instance_secret_names(&self) -> impl Iterator<Item = &str> {
        let listed = self.secrets().iter().map(|secret| secret.name.as_str());
        listed.chain(self.template_secret_names())
    }

    /// All secrets that the function uses, in instances or in headers.
    pub fn secret_names(&self) -> impl Iterator<Item = &str> {
        let of_headers = self.header_secrets().map(|(_, name)| name.as_str());
        self.instance_secret_names().chain(of_headers)
    }

    /// Whether the function uses a secret.
    pub fn has_secret(&self, name: &str) -> bool {
        self.secret_names().any(|secret| secret == name)
    }

    /// Whether a run continues after its caller disconnects, as functions in other clouds do. In contrast, local
    /// instances are stopped, and a webhook or queue accepts the same payload again.
    pub fn continues_without_caller(&self) -> bool {
        matches!(
            self.provider,
            Provider::AwsLambda(_)
                | Provider::GcloudFunction(_)
                | Provider::AzureFunction(_)
                | Provider::OpenWhisk(_)
        )
    }

    /// Hashes the space, ID, version and everything else that determines an instance. An image contributes its digest
    /// rather than its tag, and a secret its version.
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
        if let Some(timeout) = self.stop_timeout() {
            shape["stopTimeoutSeconds"] = timeout.as_secs().into();
        }
        if let Some(user) = self.user() {
            shape["user"] = user.into();
        }
        if self.has_user_namespace() {
            shape["userNamespace"] = true.into();
        }
        if let Some(shm_mb) = self.shm_mb() {
            shape["shmMb"] = shm_mb.into();
        }
        if !self.has_init() {
            shape["init"] = false.into();
        }
        if self.has_short_names() {
            shape["shortNames"] = true.into();
        }
        if !self.health_command.is_empty() {
            shape["healthCommand"] = serde_json::json!(self.health_command);
        }
        if self.worker {
            shape["worker"] = true.into();
        }
        if self.has_volumes() {
            shape["volumes"] = serde_json::json!(self.volumes);
        }
        if self.is_durable() {
            shape["durable"] = true.into();
        }
        if !self.placement.is_empty() {
            shape["placement"] = serde_json::json!(self.placement);
        }
        // The names and targets of the secrets are already in the shape.
        let versions: Vec<_> = self
            .instance_secret_names()
            .map(|name| version_of(&name.parse().ok()?))
            .collect();
        if !versions.is_empty() {
            shape["secretVersions"] = versions.into();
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
