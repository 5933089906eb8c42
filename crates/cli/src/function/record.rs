//! Creates the record to register, from the options or from a file.

use std::collections::BTreeMap;
use std::path::Path;

use protocol::function::{
    self, ContainerProvider, DeliverySpec, DurableSpec, HeaderSource, HttpProvider, LimitsSpec,
    ProcessProvider, Provider, SandboxSpec, ScalingSpec, Text,
};
use protocol::{Function, FunctionId, RateSpec};
use serde_json::Value;

use super::register::{Contract, EventFormat, RegisterArgs};
use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::options::Options;

/// A record to send to the API.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) id: FunctionId,
    /// The record as JSON.
    pub(super) body: Vec<u8>,
}

/// Creates the record from the options, or reads it from the file of `--file`.
///
/// # Errors
/// When a value is out of range, or the file has no valid record.
pub(super) fn read(
    options: &Options,
    args: &RegisterArgs,
    console: &mut Console<'_>,
) -> Result<Record, Failure> {
    match (&args.file, &args.id) {
        (Some(path), id) => from_file(path, id.as_ref(), console.read(path)?),
        (None, Some(id)) => from_options(options, args, id),
        (None, None) => Err(Failure::usage("an ID or --file is required")),
    }
}

fn from_options(
    options: &Options,
    args: &RegisterArgs,
    id: &FunctionId,
) -> Result<Record, Failure> {
    let health_command = args.health_command.clone().map(|line| Text::list(line.0));
    let function = Function {
        worker: false,
        health: args.health.clone(),
        health_host: args.health_host.clone(),
        health_command: health_command.unwrap_or_default(),
        log_output: None,
        alerting: None,
        volumes: [].into(),
        needs: Vec::new(),
        affinity: None,
        paused_at_ms: None,
        resumed_at_ms: None,
        space: options.space.clone(),
        function_id: id.clone(),
        version: None,
        provider: provider(args)?,
        limits: unless_default(LimitsSpec {
            start_timeout_seconds: args.start_timeout_seconds,
            stop_timeout_seconds: None,
            memory_mb: args.memory_mb,
            cpus: args.cpus,
            disk_mb: args.disk_mb,
            threads: None,
            shm_mb: None,
            timeout_ms: args.timeout_ms,
            concurrency: args.concurrency,
            body_bytes: args.body_bytes,
            rate: args.rate.map(|per_second| RateSpec {
                per_second,
                burst: args.burst,
            }),
            concurrent: args.concurrent,
        }),
        scaling: unless_default(ScalingSpec {
            min: args.min,
            max: args.max,
            idle_seconds: args.idle_seconds,
            freeze: args.freeze,
            sleep: args.sleep,
        }),
        delivery: unless_default(DeliverySpec {
            idempotent: args.idempotent.then_some(true),
            attempts: args.attempts,
            max_age_seconds: args.max_age_seconds,
            retry_on: (!args.retry_on.is_empty()).then(|| args.retry_on.clone()),
            retry_in_workflows: None,
            backoff: None,
            on_success: args.on_success.clone(),
            on_failure: args.on_failure.clone(),
            hops_max: args.hops_max,
            concurrent_per_group: None,
        }),
        sandbox: unless_default(SandboxSpec {
            read_only_root: args.read_only_root.then_some(true),
            capabilities: (!args.capability.is_empty()).then(|| args.capability.clone()),
            network: args.no_network.then_some(false),
            user: None,
            user_namespace: None,
            init: None,
            short_names: None,
        }),
        placement: placement(args)?,
        event_format: args.event_format.map(|format| match format {
            EventFormat::Envelope => function::EventFormat::Envelope,
            EventFormat::CloudeventsBinary => function::EventFormat::CloudeventsBinary,
            EventFormat::CloudeventsStructured => function::EventFormat::CloudeventsStructured,
            EventFormat::Raw => function::EventFormat::Raw,
            EventFormat::ApigatewayV2 => function::EventFormat::ApigatewayV2,
            EventFormat::ApigatewayV1 => function::EventFormat::ApigatewayV1,
            EventFormat::Alb => function::EventFormat::Alb,
            EventFormat::AlbMultiValue => function::EventFormat::AlbMultiValue,
            EventFormat::Eventbridge => function::EventFormat::Eventbridge,
            EventFormat::S3 => function::EventFormat::S3,
            EventFormat::Sns => function::EventFormat::Sns,
        }),
        durable: args.durable.then_some(DurableSpec {
            execution_timeout_seconds: args.execution_timeout_seconds,
            retention_days: args.retention_days,
        }),
        metadata: None,
    };
    let body = serde_json::to_vec(&function).expect("a record has a JSON form");
    // The node runs the same check, but invalid input should fail without a request. An update is only part of a record.
    if !args.update {
        Function::parse(options.space.as_str(), None, &body)
            .map_err(|error| Failure::usage(error.to_string()))?;
    }
    Ok(Record {
        id: id.clone(),
        body,
    })
}

fn placement(args: &RegisterArgs) -> Result<BTreeMap<String, String>, Failure> {
    let mut labels = BTreeMap::new();
    for (name, value) in &args.placement {
        if let Some(earlier) = labels.insert(name.clone(), value.clone())
            && earlier != *value
        {
            return Err(Failure::usage(format!(
                "--placement {name} is {earlier:?} and {value:?}, expected one value for each label"
            )));
        }
    }
    Ok(labels)
}

fn provider(args: &RegisterArgs) -> Result<Provider, Failure> {
    let command = if args.arguments.is_empty() {
        args.command.clone()
    } else {
        args.arguments.clone()
    };
    let implied = args.durable.then_some(Contract::Lambda);
    let contract = args.contract.or(implied).map(|contract| match contract {
        Contract::Http => function::Contract::Http,
        Contract::Stdio => function::Contract::Stdio,
        Contract::Lambda => function::Contract::Lambda,
    });
    let env = args.env.iter().cloned();
    let env = env.map(|(name, value)| (name, value.into())).collect();
    let secrets = args.secret.clone();
    let is_webhook =
        args.url.is_some() || !args.header.is_empty() || !args.secret_header.is_empty();
    // An update without a source keeps the stored one, which an empty image stands for.
    let kept = (args.update && !args.process && !is_webhook).then(String::new);
    match (args.image.clone().or(kept), &args.url) {
        (Some(image), _) => Ok(Provider::Container(ContainerProvider {
            image,
            digest: None,
            contract,
            port: args.port,
            ports: Vec::new(),all_ports: false, aliases: Vec::new(), port_variable: None, secret_files: BTreeMap::new(),
            entrypoint: Vec::new(),
            command: Text::list(command),
            working_directory: None,
            package: None,
            env,
            secrets,
        })),
        (None, Some(url)) => Ok(Provider::Http(webhook(args, url))),
        (None, None) if !args.process => Err(no_source(args, &command)),
        (None, None) if command.is_empty() => Err(Failure::usage("--process needs a command")
            .hint("add the command after `--`: hearth function register count --process --contract stdio -- wc -w")),
        (None, None) => Ok(Provider::Process(ProcessProvider { command: Text::list(command), contract, env, secrets })),
    }
}

fn webhook(args: &RegisterArgs, url: &str) -> HttpProvider {
    let texts = args.header.iter().cloned();
    let texts = texts.map(|(name, text)| (name, HeaderSource::Text(text)));
    let secrets = args.secret_header.iter().cloned();
    let secrets = secrets.map(|(name, header)| (name, HeaderSource::Secret(header)));
    HttpProvider {
        url: url.to_owned(),
        headers: texts.chain(secrets).collect(),
    }
}

/// The failure when no source is given, with an example for the given command.
fn no_source(args: &RegisterArgs, command: &[String]) -> Failure {
    let id = args.id.as_ref().map_or("hello", FunctionId::as_str);
    let example = match command {
        [] => format!("hearth function register {id} --image {id}:latest"),
        command => format!(
            "hearth function register {id} --process -- {}",
            command.join(" ")
        ),
    };
    Failure::usage(
        "the function has nothing to run, expected one of --image IMAGE, --process -- COMMAND, --url URL or --file FILE",
    )
    .hint(format!("for example: {example}"))
    .hint("see more examples with `hearth function register --help`")
}

/// Omits a record section in which nothing is set.
fn unless_default<T: Default + PartialEq>(spec: T) -> Option<T> {
    (spec != T::default()).then_some(spec)
}

/// Parses only the ID, which the request needs, and keeps the rest unchanged, because the node may know more fields than this version.
fn from_file(path: &Path, id: Option<&FunctionId>, body: Vec<u8>) -> Result<Record, Failure> {
    let shown = shown(path);
    let mut record: Value = serde_json::from_slice(&body)
        .map_err(|error| Failure::usage(format!("the record in {shown} is not JSON: {error}")))?;
    let Some(fields) = record.as_object_mut() else {
        return Err(Failure::usage(format!(
            "the record in {shown} is not a JSON object"
        )));
    };
    let own = match fields.get("functionId") {
        None => None,
        Some(Value::String(text)) => Some(
            super::function_id(text)
                .map_err(|error| Failure::usage(format!("functionId in {shown}: {error}")))?,
        ),
        Some(other) => {
            return Err(Failure::usage(format!(
                "functionId in {shown} is {other}, expected a string"
            )));
        }
    };
    match (id, own) {
        (Some(id), Some(own)) if *id != own => Err(Failure::usage(format!(
            "the record in {shown} is for \"{own}\", not for \"{id}\""
        ))),
        (_, Some(own)) => Ok(Record { id: own, body }),
        (Some(id), None) => {
            fields.insert("functionId".to_owned(), Value::String(id.to_string()));
            Ok(Record {
                id: id.clone(),
                body: record.to_string().into_bytes(),
            })
        }
        (None, None) => Err(Failure::usage(format!(
            "the record in {shown} has no functionId: add one, or give an ID as an argument"
        ))),
    }
}
