//! Reads a function record from a client's JSON, with the checks and messages Event Gateway's clients know.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::aws::{check_credentials, check_endpoint, check_name, check_region};
use super::cloud::check_url;
use super::headers::read_headers;
use super::{
    AwsCredentials, AwsFirehoseProvider, AwsKinesisProvider, AwsLambdaProvider, AwsSqsProvider,
    AzureFunctionProvider, BackoffSpec, ContainerProvider, Contract, DeliverySpec, DurableSpec,
    EventFormat, Function, GcloudFunctionProvider, HttpProvider, LAMBDA_VARIABLES, LimitsSpec,
    OpenWhiskProvider, ProcessProvider, Provider, SECRETS_VARIABLE, SandboxSpec, ScalingSpec,
    TOKEN_VARIABLE, TYPES, Text, URL_VARIABLE,
};
use crate::id::{FunctionId, InvalidId, Space};
use crate::json::{self, LenientJson, UNKNOWN_FIELDS_MAX, UnknownField, check_unknown_count};
use crate::origin::redact_quoted_urls;
use crate::quota::check_calls;
use crate::secret;

#[cfg(test)]
mod tests;

/// Why a record is invalid: the text after `Validation error: `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// The function types inherited from Event Gateway, which tolerate unknown fields that its clients may send.
const ORIGINAL_TYPES: [&str; 5] = ["http", "awslambda", "awskinesis", "awsfirehose", "awssqs"];

/// Maximum number of statuses in `delivery.retryOn`.
const RETRY_ON_LEN_MAX: usize = 32;

/// A record as a client sends it. The URL determines the space; `space` in the body is ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawFunction {
    #[serde(default)]
    #[expect(dead_code, reason = "`space` is a known field, but the URL's is used")]
    space: Option<Value>,
    #[serde(default)]
    function_id: Option<String>,
    #[serde(default, rename = "type")]
    type_name: Option<String>,
    #[serde(default)]
    provider: Option<Value>,
    #[serde(default)]
    limits: Option<LimitsSpec>,
    #[serde(default)]
    scaling: Option<ScalingSpec>,
    #[serde(default)]
    delivery: Option<DeliverySpec>,
    #[serde(default)]
    sandbox: Option<SandboxSpec>,
    #[serde(default)]
    placement: Option<BTreeMap<String, String>>,
    #[serde(default)]
    event_format: Option<EventFormat>,
    #[serde(default, deserialize_with = "super::durable::read")]
    durable: Option<DurableSpec>,
    #[serde(default)]
    worker: Option<bool>,
    #[serde(default)]
    health: Option<String>,
    #[serde(default)]
    health_host: Option<String>,
    #[serde(default)]
    health_command: Option<Vec<Text>>,
    #[serde(default)]
    log_output: Option<bool>,
    #[serde(default)]
    alerting: Option<super::AlertingSpec>,
    #[serde(default)]
    affinity: Option<super::Affinity>,
    #[serde(default)]
    volumes: Option<BTreeMap<crate::VolumeName, super::VolumeSpec>>,
    #[serde(default)]
    needs: Option<Vec<FunctionId>>,
    #[serde(default)]
    #[expect(dead_code, reason = "a record that was read can be sent back")]
    paused_at_ms: Option<u64>,
    #[serde(default)]
    #[expect(dead_code, reason = "a record that was read can be sent back")]
    resumed_at_ms: Option<u64>,
    #[serde(default)]
    metadata: Option<BTreeMap<String, String>>,
}

impl Function {
    /// Reads and checks a record. `id` comes from the URL of an update and replaces the body's.
    ///
    /// # Errors
    /// The first check that fails: JSON, provider, names, then limits and the like, each naming field, value and
    /// what was expected.
    pub fn parse(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Invalid> {
        Self::parse_with_unknown(space, id, body).map(|(function, _)| function)
    }

    /// Like [`Function::parse`], but also returns the ignored unknown fields, which Event Gateway's types allow.
    ///
    /// # Errors
    /// See [`Function::parse`].
    pub fn parse_with_unknown(
        space: &str,
        id: Option<&str>,
        body: &[u8],
    ) -> Result<(Self, Vec<UnknownField>), Invalid> {
        let mut unknown = Vec::new();
        let body = parse_object(body)?;
        check_destination_fields(&body)?;
        let sent: RawFunction = read(&body, "", &mut unknown)?;
        let type_name = match sent.type_name.as_deref() {
            None | Some("") => return Err(Invalid("provider configuration not set".into())),
            Some(name) => name,
        };
        let provider = read_provider(type_name, sent.provider.as_ref(), &mut unknown)?;
        check_unknown_count(&unknown).map_err(Invalid)?;
        let is_strict = !ORIGINAL_TYPES.contains(&type_name);
        let is_rejected = |field: &&UnknownField| {
            // Event Gateway's records have no other sections than the provider.
            let name = field.path.trim_prefix("provider.");
            is_strict || field.is_mistake() || name.contains('.')
        };
        if let Some(field) = unknown.iter().find(is_rejected) {
            let hint = field.hint();
            return Err(Invalid(format!(
                "unknown field {field} for type {type_name}{hint}"
            )));
        }
        let id = id.or(sent.function_id.as_deref()).unwrap_or("");
        let (space, function_id) = parse_ids(space, id)?;
        let function = Self {
            space,
            function_id,
            version: None,
            provider,
            limits: sent.limits,
            scaling: sent.scaling,
            delivery: sent.delivery,
            sandbox: sent.sandbox,
            placement: sent.placement.unwrap_or_default(),
            event_format: sent.event_format,
            durable: sent.durable,
            worker: sent.worker.unwrap_or(false),
            health: sent.health,
            health_host: sent.health_host,
            health_command: sent.health_command.unwrap_or_default(),
            log_output: sent.log_output,
            alerting: sent.alerting,
            affinity: sent.affinity,
            volumes: sent.volumes.unwrap_or_default(),
            needs: sent.needs.unwrap_or_default(),
            paused_at_ms: None,
            resumed_at_ms: None,
            metadata: sent.metadata.filter(|metadata| !metadata.is_empty()),
        };
        function.check_volumes()?;
        function.check_needs()?;
        function.check_ranges()?;
        function.check_lambda()?;
        function.check_freeze()?;
        function.check_user()?;
        function.check_placement()?;
        function.check_durable()?;
        function.check_server()?;
        function.check_container_settings()?;
        function.check_log_output()?;
        function.alerting.unwrap_or_default().check()?;
        function.check_templates()?;
        Ok((function, unknown))
    }

    /// Rejects settings that only a container can have, and a `/dev/shm` that exceeds its memory.
    fn check_container_settings(&self) -> Result<(), Invalid> {
        let settings = [
            ("limits.shmMb", self.shm_mb().is_some()),
            ("sandbox.init", !self.has_init()),
            ("provider.secrets[].path", self.has_secret_paths()),
        ];
        let mut set = settings.into_iter().filter(|(_, is_set)| *is_set);
        if let Some((field, _)) = set.next().filter(|_| !self.is_container()) {
            return Err(Invalid(format!(
                "{field} is set, but applies only to containers"
            )));
        }
        let memory_mb = self.limits.as_ref().and_then(|limits| limits.memory_mb);
        match (self.shm_mb(), memory_mb) {
            (Some(shm_mb), Some(memory_mb)) if shm_mb > memory_mb => Err(Invalid(format!(
                "limits.shmMb is {shm_mb}, expected at most limits.memoryMb, which is {memory_mb}"
            ))),
            (shm_mb, _) => check_range("limits.shmMb", shm_mb, 1, 1_048_576),
        }
    }

    fn check_log_output(&self) -> Result<(), Invalid> {
        if self.log_output.is_some() && self.contract() != Some(Contract::Stdio) {
            return Err(Invalid(
                "logOutput is set, but applies only to the stdio contract".into(),
            ));
        }
        Ok(())
    }

    /// Rejects variables and event formats that the `lambda` contract does not support.
    fn check_lambda(&self) -> Result<(), Invalid> {
        let (Some(Contract::Lambda), Some(env)) = (self.contract(), self.env()) else {
            return Ok(());
        };
        let mut targets = self
            .secrets()
            .iter()
            .filter_map(|secret| secret.env.as_ref());
        if let Some(name) = LAMBDA_VARIABLES
            .iter()
            .find(|name| env.contains_key(**name))
        {
            return Err(reserved_variable("env", name));
        }
        if let Some(name) = targets.find(|name| LAMBDA_VARIABLES.contains(&name.as_str())) {
            return Err(reserved_variable("secrets", name));
        }
        if self.event_format == Some(EventFormat::CloudeventsBinary) {
            return Err(Invalid(
                "eventFormat is \"cloudevents-binary\", expected \"envelope\", \"cloudevents-structured\", \
                 \"raw\" or an AWS format such as \"apigateway-v2\", because the lambda contract passes no \
                 headers"
                    .into(),
            ));
        }
        Ok(())
    }

    /// The function's environment variables; `None` for remote types.
    pub fn env(&self) -> Option<&BTreeMap<String, Text>> {
        match &self.provider {
            Provider::Container(provider) => Some(&provider.env),
            Provider::Process(provider) => Some(&provider.env),
            _ => None,
        }
    }

    fn check_ranges(&self) -> Result<(), Invalid> {
        if let Some(limits) = &self.limits {
            // 6 MiB is the minimum of the container engine.
            check_range("limits.memoryMb", limits.memory_mb, 6, 1_048_576)?;
            check_range("limits.diskMb", limits.disk_mb, 1, 16_777_216)?;
            // The upper bound is the highest process id of Linux.
            check_range("limits.threads", limits.threads, 8, 4_194_304)?;
            check_range("limits.timeoutMs", limits.timeout_ms, 1, 86_400_000)?;
            let start = limits.start_timeout_seconds;
            let stop = limits.stop_timeout_seconds;
            check_range("limits.startTimeoutSeconds", start, 1, 3600)?;
            check_range("limits.stopTimeoutSeconds", stop, 1, 3600)?;
            check_range("limits.concurrency", limits.concurrency, 1, 10_000)?;
            check_range("limits.bodyBytes", limits.body_bytes, 1, 1_073_741_824)?;
            check_calls(limits.rate.as_ref(), None).map_err(Invalid)?;
            // 0 is valid, and rejects all calls.
            check_range("limits.concurrent", limits.concurrent, 0, 1_000_000)?;
            if let Some(cpus) = limits.cpus.filter(|cpus| !(0.01..=1024.0).contains(cpus)) {
                return Err(Invalid(format!(
                    "limits.cpus is {cpus}, expected 0.01 to 1024"
                )));
            }
        }
        if let Some(scaling) = &self.scaling {
            check_range("scaling.max", scaling.max, 1, 10_000)?;
            check_range("scaling.min", scaling.min, 0, self.scaling().max)?;
            check_range("scaling.idleSeconds", scaling.idle_seconds, 1, 31_536_000)?;
        }
        if let Some(delivery) = &self.delivery {
            check_delivery(delivery.attempts, delivery.max_age_seconds)?;
            check_retry_on(delivery.retry_on.as_deref())?;
            delivery.backoff.unwrap_or_default().check()?;
            check_range("delivery.hopsMax", delivery.hops_max, 0, 1_000_000)?;
            let per_group = delivery.concurrent_per_group;
            check_range("delivery.concurrentPerGroup", per_group, 1, 1_000)?;
            for (field, destination) in delivery.destinations() {
                destination.check(field).map_err(Invalid)?;
            }
        }
        let capabilities = self.sandbox().capabilities;
        let is_capability = |name: &&String| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_uppercase() || byte == b'_')
        };
        if let Some(name) = capabilities.iter().find(|name| !is_capability(name)) {
            return Err(Invalid(format!(
                "sandbox.capabilities has \"{name}\", expected names such as NET_BIND_SERVICE"
            )));
        }
        Ok(())
    }
}

/// Checks the delivery settings of a function or a subscription.
pub(crate) fn check_delivery(
    attempts: Option<u32>,
    max_age_seconds: Option<u32>,
) -> Result<(), Invalid> {
    check_range("delivery.attempts", attempts, 1, 1_000)?;
    // 30 days.
    check_range("delivery.maxAgeSeconds", max_age_seconds, 1, 2_592_000)
}

/// Checks `delivery.retryOn` of a function or a subscription. It may name statuses that are retried anyway.
pub(crate) fn check_retry_on(statuses: Option<&[u16]>) -> Result<(), Invalid> {
    let statuses = statuses.unwrap_or_default();
    if statuses.len() > RETRY_ON_LEN_MAX {
        let count = statuses.len();
        return Err(Invalid(format!(
            "delivery.retryOn has {count} entries, expected at most {RETRY_ON_LEN_MAX}"
        )));
    }
    match statuses
        .iter()
        .find(|status| !(300..=599).contains(*status))
    {
        Some(status) => Err(Invalid(format!(
            "delivery.retryOn has {status}, expected HTTP statuses from 300 to 599"
        ))),
        None => Ok(()),
    }
}

pub(super) fn check_range(
    field: &str,
    value: Option<u32>,
    min: u32,
    max: u32,
) -> Result<(), Invalid> {
    match value {
        Some(value) if !(min..=max).contains(&value) => Err(Invalid(format!(
            "{field} is {value}, expected {min} to {max}"
        ))),
        _ => Ok(()),
    }
}

fn parse_ids(space: &str, id: &str) -> Result<(Space, FunctionId), Invalid> {
    let message = |field: &str, error: &InvalidId| {
        let tag = error.tag;
        format!(
            "Key: 'Function.{field}' Error:Field validation for '{field}' failed on the '{tag}' tag"
        )
    };
    match (space.parse(), id.parse()) {
        (Ok(space), Ok(id)) => Ok((space, id)),
        (space, id) => {
            let space = space.err().map(|error| message("Space", &error));
            let id = id.err().map(|error: InvalidId| message("ID", &error));
            Err(Invalid(
                space.into_iter().chain(id).collect::<Vec<_>>().join("\n"),
            ))
        }
    }
}

fn read_provider(
    type_name: &str,
    value: Option<&Value>,
    unknown: &mut Vec<UnknownField>,
) -> Result<Provider, Invalid> {
    if !TYPES.contains(&type_name) {
        return Err(Invalid(format!("provider {type_name} not supported")));
    }
    let value = match value {
        None | Some(Value::Null) => return Err(Invalid("provider configuration not set".into())),
        Some(value) => value,
    };
    if !value.is_object() {
        return Err(Invalid(redact_quoted_urls(&format!(
            "unable to load function provider config: provider is {value}, expected an object"
        ))));
    }
    let config_error =
        |Invalid(why): Invalid| Invalid(format!("unable to load function provider config: {why}"));
    match type_name {
        "container" => {
            let provider: ContainerProvider =
                read(value, "provider", unknown).map_err(config_error)?;
            check_container(&provider)?;
            Ok(Provider::Container(provider))
        }
        "process" => {
            let provider: ProcessProvider =
                read(value, "provider", unknown).map_err(config_error)?;
            match provider.command.first() {
                Some(program) if !program.as_str().is_empty() => {}
                _ => {
                    return Err(Invalid(
                        "provider.command is empty, expected a program and its arguments".into(),
                    ));
                }
            }
            check_env(&provider.env)?;
            secret::check(&provider.secrets, &provider.env)?;
            Ok(Provider::Process(provider))
        }
        "http" => {
            let sent: RawRemoteProvider = read(value, "provider", unknown).map_err(config_error)?;
            let url = sent.url.unwrap_or_default();
            match url::Url::parse(&url) {
                Ok(parsed) if parsed.has_host() && matches!(parsed.scheme(), "http" | "https") => {
                    let headers = read_headers(sent.headers)?;
                    Ok(Provider::Http(HttpProvider { url, headers }))
                }
                _ => Err(Invalid("missing required fields for HTTP endpoint".into())),
            }
        }
        "gcloudfunction" => {
            let provider: GcloudFunctionProvider =
                read(value, "provider", unknown).map_err(config_error)?;
            provider.check()?;
            Ok(Provider::GcloudFunction(provider))
        }
        "azurefunction" => {
            let provider: AzureFunctionProvider =
                read(value, "provider", unknown).map_err(config_error)?;
            provider.check()?;
            Ok(Provider::AzureFunction(provider))
        }
        "openwhisk" => {
            let provider: OpenWhiskProvider =
                read(value, "provider", unknown).map_err(config_error)?;
            provider.check()?;
            Ok(Provider::OpenWhisk(provider))
        }
        _ => {
            let sent: RawRemoteProvider = read(value, "provider", unknown).map_err(config_error)?;
            sent.into_provider(type_name, unknown)
        }
    }
}

/// The unvalidated `provider` of Event Gateway's types. All fields are optional, because each type reports any missing
/// field with the same message.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawRemoteProvider {
    url: Option<String>,
    headers: Option<Value>,
    arn: Option<String>,
    stream_name: Option<String>,
    delivery_stream_name: Option<String>,
    queue_url: Option<String>,
    region: Option<String>,
    endpoint: Option<String>,
    aws_access_key_id: Option<String>,
    aws_secret_access_key: Option<String>,
    aws_session_token: Option<String>,
}

impl RawRemoteProvider {
    fn into_provider(self, type_name: &str, unknown: &[UnknownField]) -> Result<Provider, Invalid> {
        let is_set = |text: &String| !text.is_empty();
        let credentials = AwsCredentials {
            aws_access_key_id: self.aws_access_key_id.filter(is_set),
            aws_secret_access_key: self.aws_secret_access_key.filter(is_set),
            aws_session_token: self.aws_session_token.filter(is_set),
        };
        let (target, kind) = match type_name {
            "awslambda" => (self.arn, "Lambda function"),
            "awskinesis" => (self.stream_name, "Kinesis function"),
            "awsfirehose" => (self.delivery_stream_name, "Firehose function"),
            _ => (self.queue_url, "SQS function"),
        };
        let (Some(target), Some(region)) = (target.filter(is_set), self.region.filter(is_set))
        else {
            return Err(Invalid(format!("missing required fields for AWS {kind}")));
        };
        check_credentials(&credentials, unknown)?;
        check_name("region", &region, "-", 64)?;
        let endpoint = self.endpoint.filter(is_set);
        check_endpoint(endpoint.as_deref())?;
        // AWS's limits: https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html,
        // https://docs.aws.amazon.com/kinesis/latest/APIReference/API_PutRecord.html and its Firehose equivalent.
        match type_name {
            "awslambda" => check_name("arn", &target, ":_-$", 256)?,
            "awskinesis" => check_name("streamName", &target, "_.-", 128)?,
            "awsfirehose" => check_name("deliveryStreamName", &target, "_.-", 64)?,
            _ => check_url("provider.queueUrl", &target)?,
        }
        // With a custom endpoint, the region is only used to sign requests.
        if endpoint.is_none() {
            check_region(type_name, &target, &region)?;
        }
        Ok(match type_name {
            "awslambda" => Provider::AwsLambda(AwsLambdaProvider {
                arn: target,
                region,
                endpoint,
                credentials,
            }),
            "awskinesis" => Provider::AwsKinesis(AwsKinesisProvider {
                stream_name: target,
                region,
                endpoint,
                credentials,
            }),
            "awsfirehose" => Provider::AwsFirehose(AwsFirehoseProvider {
                delivery_stream_name: target,
                region,
                endpoint,
                credentials,
            }),
            _ => Provider::AwsSqs(AwsSqsProvider {
                queue_url: target,
                region,
                endpoint,
                credentials,
            }),
        })
    }
}

fn check_container(provider: &ContainerProvider) -> Result<(), Invalid> {
    if provider.image.trim().is_empty() || provider.image.contains(char::is_whitespace) {
        let image = &provider.image;
        return Err(Invalid(format!(
            "provider.image is \"{image}\", expected an image reference"
        )));
    }
    if let Some(package) = &provider.package {
        package.check(provider)?;
    }
    if provider.port == Some(0) {
        return Err(Invalid("provider.port is 0, expected 1 to 65535".into()));
    }
    let directory = provider.working_directory.as_deref();
    if let Some(path) = directory.filter(|path| !path.starts_with('/') || path.contains('\0')) {
        return Err(Invalid(format!(
            "provider.workingDirectory is \"{path}\", expected an absolute path"
        )));
    }
    check_env(&provider.env)?;
    secret::check_files(&provider.secret_files, &provider.secrets)?;
    secret::check(&provider.secrets, &provider.env)
}

fn check_env(env: &BTreeMap<String, Text>) -> Result<(), Invalid> {
    let reserved = [URL_VARIABLE, TOKEN_VARIABLE, SECRETS_VARIABLE];
    if let Some(name) = reserved.iter().find(|name| env.contains_key(**name)) {
        return Err(reserved_variable("env", name));
    }
    match env.iter().find(|(name, value)| {
        name.is_empty() || name.contains(['=', '\0']) || value.as_str().contains('\0')
    }) {
        Some((name, _)) => Err(Invalid(format!(
            "provider.env has \"{name}\", expected a name without '=' and a value without NUL"
        ))),
        None => Ok(()),
    }
}

fn reserved_variable(field: &str, name: &str) -> Invalid {
    Invalid(format!(
        "provider.{field} has \"{name}\", which the node itself sets"
    ))
}

/// Parses the record as JSON and checks that it and its sections are objects: serde would accept arrays for structs.
fn parse_object(body: &[u8]) -> Result<Value, Invalid> {
    let sections = [
        "limits",
        "scaling",
        "delivery",
        "sandbox",
        "placement",
        "volumes",
        "alerting",
        "metadata",
    ];
    let record =
        json::read_object(body, &sections).map_err(|why| Invalid(redact_quoted_urls(&why)))?;
    BackoffSpec::check_type(&record["delivery"]["backoff"])?;
    Ok(record)
}

/// Rejects unknown fields in destinations, for every function type. Deserialization must allow them for stored records.
fn check_destination_fields(body: &Value) -> Result<(), Invalid> {
    for field in ["onSuccess", "onFailure"] {
        let members = body["delivery"][field].as_object().into_iter().flatten();
        let mut names = members.map(|(name, _)| name.as_str());
        if let Some(name) =
            names.find(|name| !["function", "alias", "event", "url", "arn"].contains(name))
        {
            return Err(Invalid(format!(
                "delivery.{field}.{name}: unknown field `{name}`, expected one of `function`, `event`, `url`, `arn`"
            )));
        }
    }
    Ok(())
}

/// Deserializes a value. Errors name the path of the invalid field; unknown fields are collected.
fn read<T: DeserializeOwned>(
    value: &Value,
    root: &str,
    unknown: &mut Vec<UnknownField>,
) -> Result<T, Invalid> {
    let join = |path: &str| match (root, path) {
        (root, "" | ".") => root.to_owned(),
        ("", path) => path.to_owned(),
        (root, path) => format!("{root}.{path}"),
    };
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(LenientJson(value), &mut track);
    let result = serde_ignored::deserialize(tracked, |path| {
        if unknown.len() > UNKNOWN_FIELDS_MAX {
            return;
        }
        let path = path.to_string().replace("?.", "");
        let mut field = UnknownField::within::<T>(&path);
        field.path = join(&field.path);
        unknown.push(field);
    });
    result.map_err(|error| match join(&track.path().to_string()) {
        path if path.is_empty() => Invalid(error.to_string()),
        path => Invalid(redact_quoted_urls(&format!("{path}: {error}"))),
    })
}
