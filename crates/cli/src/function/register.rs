//! `hearth function register`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};
use protocol::function::{Provider, SecretHeader};
use protocol::id::InvalidId;
use protocol::{Destination, Function, FunctionId, Reason, SecretUse};
use reqwest::header::{ETAG, HeaderValue};

use super::record::{self, Record};
use crate::api::types::Applications;
use crate::api::{Api, ApiResponse, paths};
use crate::change::PlannedChange;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, function_and_alias, pair};
use crate::replaced::PreviousRecord;
use crate::{placement, up};

mod update;

const EXAMPLES: &str = "\
If the function has running instances, an update waits until their replacements are ready. If those fail to start, nothing changes.

Examples:
  # A container that listens on $PORT and handles POST /.
  hearth function register hello --image hello:latest
  # A container that runs once per invocation: payload on stdin, result on
  # stdout.
  hearth function register wordcount --image wordcount:latest --contract stdio
  # 1 to 4 instances, with up to 16 concurrent invocations each.
  hearth function register api --image api:2 --concurrency 16 --min 1 --max 4
  # A local command, on nodes that run with --allow-process.
  hearth function register count --process --contract stdio -- wc -w
  # A webhook.
  hearth function register hook --url https://example.com/hook
  # Report failed deliveries to another function, and successes to a URL.
  hearth function register pay --image pay:3 --on-failure function:alarm \\
    --on-success https://example.com/paid
  # Change one setting.
  hearth function register hello --update --memory-mb 256
  # Edit a record and replace it, for example to remove a setting.
  hearth function get hello > hello.json
  hearth function register --file hello.json --update

Exit codes:
  0 registered, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

const USAGE: &str = "\
hearth function register <ID> --image <IMAGE> [OPTIONS] [-- <COMMAND>...]
       hearth function register <ID> --process [OPTIONS] -- <COMMAND>...
       hearth function register <ID> --url <URL> [OPTIONS]
       hearth function register [ID] --file <FILE> [OPTIONS]";

#[derive(Debug, Clone, Default, Args)]
#[command(
    override_usage = USAGE,
    after_help = EXAMPLES,
    group = ArgGroup::new("source").args(["image", "url", "process", "file"])
)]
pub struct RegisterArgs {
    /// ID of the function: letters, digits, `.`, `-` and `_` [default with `--file`: the ID in the record]
    #[arg(value_name = "ID", required_unless_present = "file", value_parser = super::function_id)]
    pub(super) id: Option<FunctionId>,

    /// Container image to run; its tag is resolved once, at registration
    #[arg(long, value_name = "IMAGE")]
    pub(super) image: Option<String>,

    /// Send invocations to this webhook, as POST requests
    #[arg(long, value_name = "URL", conflicts_with_all = ["contract", "port", "env", "secret", "command", "arguments", "durable"])]
    pub(super) url: Option<String>,

    /// Add a header to webhook requests; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, conflicts_with_all = ["image", "process", "file"])]
    pub(super) header: Vec<(String, String)>,

    /// Add a header to webhook requests with its value from a secret, such as `X-Key=key` or `Authorization=Bearer
    /// key`; repeatable
    #[arg(long, value_name = "NAME=SECRET", value_parser = secret_header, conflicts_with_all = ["image", "process", "file"])]
    pub(super) secret_header: Vec<(String, SecretHeader)>,

    /// Run the local command after `--` on the node's machine
    #[arg(long, conflicts_with = "port")]
    pub(super) process: bool,

    /// Read the whole record from a JSON file, `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "contract", "port", "env", "secret", "command", "arguments", "memory_mb", "cpus", "disk_mb", "timeout_ms", "concurrency",
        "body_bytes", "rate", "burst", "concurrent", "min", "max", "idle_seconds", "freeze", "sleep", "placement", "idempotent", "attempts", "max_age_seconds", "retry_on", "on_success", "on_failure", "hops_max", "read_only_root", "capability", "no_network", "event_format", "durable", "execution_timeout_seconds", "retention_days",
        "health", "health_host", "health_command", "start_timeout_seconds",
    ])]
    pub(super) file: Option<PathBuf>,

    /// Change an existing function; settings that you omit keep their values, unless --file replaces the whole record
    #[arg(long)]
    pub(crate) update: bool,

    /// Update at once, without waiting for new instances
    #[arg(long, requires = "update")]
    pub(super) immediate: bool,

    /// Update without asking, even if work that waits in groups loses its order
    #[arg(long, requires = "update")]
    pub(super) yes: bool,

    /// How the node invokes your code [default: http]
    #[arg(long, value_enum, help_heading = CODE)]
    pub(super) contract: Option<Contract>,

    /// Event format that the function receives [default: cloudevents-binary; webhooks: envelope]
    #[arg(long, value_enum, value_name = "FORMAT", help_heading = CODE)]
    pub(super) event_format: Option<EventFormat>,

    /// Port on which the container listens, passed to it as `$PORT` [default: 8080]
    #[arg(long, value_name = "N", help_heading = CODE)]
    pub(super) port: Option<u16>,

    /// Environment variable; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair, help_heading = CODE)]
    pub(super) env: Vec<(String, String)>,

    /// Expose a secret as the file `$HEARTH_SECRETS/NAME`, or as the given file or environment variable; repeatable
    #[arg(long, value_name = "NAME[=file:FILE|env:VARIABLE]", value_parser = secret, help_heading = CODE)]
    pub(super) secret: Vec<SecretUse>,

    /// Program and arguments; pass them after `--` instead if any starts with a hyphen
    #[arg(long, value_name = "ARG", num_args = 1.., conflicts_with = "arguments", help_heading = CODE)]
    pub(super) command: Vec<String>,

    /// Program and arguments to run with `--process`, or in place of the image's command
    #[arg(value_name = "COMMAND", last = true)]
    pub(super) arguments: Vec<String>,

    /// Check health with a `GET` request to this path, which must respond with 2xx
    #[arg(long, value_name = "PATH", help_heading = HEALTH)]
    pub(super) health: Option<String>,

    /// Host header of health checks [default: one of the function's domains]
    #[arg(long, value_name = "HOST", requires = "health", help_heading = HEALTH)]
    pub(super) health_host: Option<String>,

    /// Check health with a command inside the instance, such as 'pg_isready -h localhost'; it runs without a shell
    #[arg(long, value_name = "COMMAND", value_parser = command_line, conflicts_with_all = ["health", "health_host"], help_heading = HEALTH)]
    pub(super) health_command: Option<CommandLine>,

    /// Seconds that an instance may take to become ready [default: the node's node.start_timeout, plus 60 with a health check]
    #[arg(long, value_name = "N", help_heading = HEALTH)]
    pub(super) start_timeout_seconds: Option<u32>,

    /// Memory per instance, in MiB [default: 128]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) memory_mb: Option<u32>,

    /// CPUs per instance, such as 0.5 [default: 1]
    #[arg(long, value_name = "X", help_heading = LIMITS)]
    pub(super) cpus: Option<f64>,

    /// Disk space for the files that a container writes, in MiB [default: no limit]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) disk_mb: Option<u32>,

    /// Invocation timeout, in milliseconds [default: 30000; awslambda: 900000; other remote types: 5000]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) timeout_ms: Option<u32>,

    /// Concurrent invocations per instance [default: 1; webhooks: 256 per node]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) concurrency: Option<u32>,

    /// Maximum payload size, in bytes [default: the node's limit]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) body_bytes: Option<u32>,

    /// Maximum invocations per second across the cluster [default: no limit]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) rate: Option<u32>,

    /// Number of invocations that --rate allows in a burst [default: one second's worth]
    #[arg(long, value_name = "N", requires = "rate", help_heading = LIMITS)]
    pub(super) burst: Option<u32>,

    /// Maximum concurrent invocations across the cluster [default: no limit]
    #[arg(long, value_name = "N", help_heading = LIMITS)]
    pub(super) concurrent: Option<u32>,

    /// Minimum number of running instances [default: 0]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) min: Option<u32>,

    /// Maximum number of running instances [default: 10]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) max: Option<u32>,

    /// Stop an instance after this many idle seconds [default: when another invocation is unlikely]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) idle_seconds: Option<u32>,

    /// Freeze idle containers until their next invocation [default: true for the lambda contract]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = SCALING)]
    pub(super) freeze: Option<bool>,

    /// Let idle containers sleep instead of stopping them [default: the value of --freeze]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = SCALING)]
    pub(super) sleep: Option<bool>,

    /// Run instances only on nodes that have this label; repeatable
    #[arg(long, value_name = "LABEL=VALUE", value_parser = pair, help_heading = SCALING)]
    pub(super) placement: Vec<(String, String)>,

    /// Mark the function as idempotent: an interrupted invocation is retried, and so may run twice
    #[arg(long, help_heading = SCALING)]
    pub(super) idempotent: bool,

    /// Maximum attempts for a queued event or invocation [default: the node's queue.attempts_max]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) attempts: Option<u32>,

    /// Seconds after which a queued event or invocation expires [default: the node's queue.max_age]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) max_age_seconds: Option<u32>,

    /// Additional HTTP statuses that cause a queued event or invocation to be retried, such as 404,409
    #[arg(long, value_name = "STATUS", value_delimiter = ',', help_heading = SCALING)]
    pub(super) retry_on: Vec<u16>,

    /// Where to report successful queued events and invocations: `function:ID`, `function:ID:ALIAS`, `event:TYPE`, a
    /// URL, or the ARN of an SQS queue or SNS topic
    #[arg(long, value_name = "DESTINATION", value_parser = destination, help_heading = SCALING)]
    pub(super) on_success: Option<Destination>,

    /// Where to report queued events and invocations that fail permanently; same format as --on-success
    #[arg(long, value_name = "DESTINATION", value_parser = destination, help_heading = SCALING)]
    pub(super) on_failure: Option<Destination>,

    /// Stop an event loop after this many hops; 0 disables the limit [default: 1000]
    #[arg(long, value_name = "N", help_heading = SCALING)]
    pub(super) hops_max: Option<u32>,

    /// Run each call as a workflow; implies `--contract lambda`
    #[arg(long, help_heading = WORKFLOWS)]
    pub(super) durable: bool,

    /// Workflow timeout in seconds, including time spent waiting [default: 366 days]
    #[arg(long, value_name = "N", requires = "durable", help_heading = WORKFLOWS)]
    pub(super) execution_timeout_seconds: Option<u32>,

    /// Days to keep a finished workflow [default: 14]
    #[arg(long, value_name = "N", requires = "durable", help_heading = WORKFLOWS)]
    pub(super) retention_days: Option<u32>,

    /// Mount the root file system read-only
    #[arg(long, help_heading = SANDBOX)]
    pub(super) read_only_root: bool,

    /// Linux capability to keep, such as NET_BIND_SERVICE; repeatable
    #[arg(long, value_name = "NAME", help_heading = SANDBOX)]
    pub(super) capability: Vec<String>,

    /// Run instances without network access
    #[arg(long, help_heading = SANDBOX)]
    pub(super) no_network: bool,
}

const CODE: &str = "Code";
const HEALTH: &str = "Health";
const LIMITS: &str = "Limits";
const SCALING: &str = "Scaling and retries";
const WORKFLOWS: &str = "Workflows";
const SANDBOX: &str = "Sandbox";

/// A program and its arguments, given as one option.
#[derive(Debug, Clone)]
pub(super) struct CommandLine(pub(super) Vec<String>);

/// The interface between the node and the code of a container or process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Contract {
    /// HTTP server that listens on `$PORT` and handles `POST /`; instances are reused
    Http,
    /// Program that runs once per invocation: payload on stdin, result on stdout, exit code 0 for success
    Stdio,
    /// AWS Lambda Runtime API client, as in Lambda images; instances are reused
    Lambda,
}

/// The format of the events that a function gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum EventFormat {
    /// Event Gateway event and response objects
    Envelope,
    /// CloudEvents 1.0 in binary mode: attributes as headers, data as body
    CloudeventsBinary,
    /// CloudEvents 1.0 in structured mode: one JSON object
    CloudeventsStructured,
    /// Only the data; for an http event, the original request
    Raw,
    /// Event and response of AWS HTTP APIs and function URLs (payload format 2.0)
    ApigatewayV2,
    /// Event and response of AWS REST APIs (payload format 1.0)
    ApigatewayV1,
    /// Event and response of AWS Application Load Balancers
    Alb,
    /// Event and response of AWS Application Load Balancers with multi-value headers
    AlbMultiValue,
    /// Amazon EventBridge event, with the data as its detail
    Eventbridge,
    /// Amazon S3 notification for the object specified in the data
    S3,
    /// Amazon SNS notification, with the data as its message
    Sns,
}

/// Registers the function, or updates it.
///
/// # Errors
/// When the record is not valid, the API rejects it, or does not respond.
pub(super) async fn run(
    options: &Options,
    args: &RegisterArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut record = record::read(options, args, console)?;
    let space = &options.space;
    let function = paths::function(space, &record.id);
    warn_of_ignored_options(options, args);
    let mut previous = None;
    let mut revision = None;
    if args.update && args.file.is_some() {
        previous = Some(PreviousRecord::read(options, &function).await?);
    } else if args.update {
        let stored = Api::config(options)?.request(function.get()).await;
        let stored = stored.map_err(hint_at_registering)?;
        let current = previous.insert(PreviousRecord(stored.json()?));
        record.body = update::merge(current.0.clone(), &record.body)?;
        revision = stored.headers.get(ETAG).cloned();
    }
    let response = if args.update {
        replace(options, args, &record, revision.as_ref(), console).await?
    } else {
        create(options, &record).await?
    };
    if let Some(previous) = previous {
        let subject = format!("function {} in space {space}", record.id);
        previous.report(options, &subject, &response, console)?;
    }
    placement::warn_if_unsatisfied(options, &record.body).await;
    // The node may have registered a type of function that this version does not know.
    let stored = response.json::<Function>().ok();
    if let Some(function) = stored.as_ref().filter(|function| function.is_durable()) {
        let revision = up::revision(&response.headers);
        pin_workflows(options, function, &revision, args.update, console).await?;
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let verb = if args.update { "updated" } else { "registered" };
    let digest = stored
        .as_ref()
        .and_then(Function::image_digest)
        .map(|digest| format!(", image {digest}"))
        .unwrap_or_default();
    console.text(&format!("{verb} {} in space {space}{digest}", record.id))?;
    Ok(())
}

async fn create(options: &Options, record: &Record) -> Result<ApiResponse, Failure> {
    let call = paths::functions(&options.space).post();
    let call = call.raw_json(record.body.clone());
    let response = Api::config(options)?.request(call).await;
    response.map_err(|failure| {
        if failure.has_reason(Reason::RecordExists) {
            return failure.hint("to change it, add --update");
        }
        failure
    })
}

/// Replaces the stored record, if it still has this revision.
async fn replace(
    options: &Options,
    args: &RegisterArgs,
    record: &Record,
    revision: Option<&HeaderValue>,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let path = paths::function(&options.space, &record.id);
    let call = || {
        let call = path.put().raw_json(record.body.clone());
        match revision {
            Some(tag) => call.header("if-match", tag),
            None => call,
        }
    };
    let change = PlannedChange {
        options,
        awaited: format!("the new instances of {}", record.id),
        is_immediate: args.immediate,
    };
    let response = change
        .send_with_confirmation(call, args.yes, console)
        .await?;
    change.accept(response).map_err(hint_at_registering)
}

fn hint_at_registering(failure: Failure) -> Failure {
    if failure.has_reason(Reason::RecordNotFound) {
        return failure.hint("to register a new function, leave out --update");
    }
    failure
}

/// Publishes a durable function, so that later updates do not change the code of running workflows.
async fn pin_workflows(
    options: &Options,
    function: &Function,
    revision: &HeaderValue,
    is_update: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let id = &function.function_id;
    if is_update {
        let listed = paths::applications(&options.space).get();
        let Applications { applications } = Api::config(options)?.fetch(listed).await?;
        // An application's workflows run the versions that its releases publish.
        if applications
            .iter()
            .any(|app| app.functions.contains_key(id))
        {
            return Ok(());
        }
    }
    if matches!(function.provider, Provider::Container(_)) {
        let hint = "the function is registered, but may have no version for its workflows; run the command again with --update";
        let published = up::pin::publish(options, id, revision, "function register", console).await;
        published.map_err(|failure| failure.hint(hint))
    } else if is_update {
        up::pin::warn_of_running(options, id, console).await
    } else {
        Ok(())
    }
}

fn warn_of_ignored_options(options: &Options, args: &RegisterArgs) {
    let warnings = &options.warnings;
    warnings.add_repeated_keys("--env", &args.env);
    warnings.add_repeated_keys("--header", &args.header);
    warnings.add_repeated_keys("--secret-header", &args.secret_header);
    let of_containers = [
        ("--no-network", args.no_network),
        ("--read-only-root", args.read_only_root),
        ("--capability", !args.capability.is_empty()),
        ("--disk-mb", args.disk_mb.is_some()),
    ];
    for (flag, is_set) in of_containers {
        if is_set && args.image.is_none() {
            warnings.add(&format!(
                "{flag} has no effect without --image, because it applies only to containers"
            ));
        }
    }
    let of_instances = [
        ("--memory-mb", args.memory_mb.is_some()),
        ("--cpus", args.cpus.is_some()),
        ("--min", args.min.is_some()),
        ("--idle-seconds", args.idle_seconds.is_some()),
        (
            "--start-timeout-seconds",
            args.start_timeout_seconds.is_some(),
        ),
    ];
    for (flag, is_set) in of_instances {
        if is_set && args.url.is_some() {
            warnings.add(&format!(
                "{flag} has no effect with --url, because a webhook has no instances"
            ));
        }
    }
    if args.contract == Some(Contract::Stdio) && (args.min > Some(0) || args.idle_seconds.is_some())
    {
        warnings.add("--min and --idle-seconds have no effect with --contract stdio, which starts the program for each invocation");
    }
    if args.sleep == Some(true) && args.idle_seconds.is_some() {
        warnings.add("--sleep has no effect with --idle-seconds, which stops idle instances");
    }
    if options.timeout.is_some() && args.timeout_ms.is_none() && args.file.is_none() {
        warnings.add(
            "--timeout only limits this command; set the function's time limit with --timeout-ms",
        );
    }
}

/// Splits a command into words, with the quoting rules of a POSIX shell.
fn command_line(text: &str) -> Result<CommandLine, &'static str> {
    let words = shlex::split(text).filter(|words| !words.is_empty());
    words
        .map(CommandLine)
        .ok_or("expected a program and its arguments, with every quote closed")
}

fn destination(text: &str) -> Result<Destination, String> {
    let invalid = |error: InvalidId| error.expected.to_owned();
    match text.split_once(':') {
        Some(("function", id)) => function_and_alias(id)
            .map(|(id, alias)| Destination::Function(id, alias))
            .map_err(invalid),
        Some(("event", event)) => event.parse().map(Destination::Event).map_err(invalid),
        Some(("http" | "https", _)) => Ok(Destination::Url(text.to_owned())),
        Some(("arn", _)) => text.parse().map(Destination::Arn).map_err(invalid),
        _ => Err("expected function:ID, event:TYPE, an http or https URL, or an ARN".to_owned()),
    }
}

fn secret(text: &str) -> Result<SecretUse, String> {
    let (name, target) = match text.split_once('=') {
        Some((name, target)) => (name, Some(target)),
        None => (text, None),
    };
    let name = crate::secret::name(name).map_err(|error| error.to_string())?;
    let (env, file) = match target.map(|target| target.split_once(':')) {
        None => (None, None),
        Some(Some(("env", variable))) => (Some(variable.to_owned()), None),
        Some(Some(("file", file))) => (None, Some(file.to_owned())),
        Some(_) => return Err("expected NAME, NAME=file:FILE or NAME=env:VARIABLE".to_owned()),
    };
    Ok(SecretUse {
        name,
        env,
        file,
        path: None,
    })
}

/// Parses `NAME=[PREFIX ]SECRET`, where the last word is the secret's name.
fn secret_header(text: &str) -> Result<(String, SecretHeader), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=SECRET")?;
    let (prefix, secret) = value.split_at(value.rfind(' ').map_or(0, |space| space + 1));
    let header = SecretHeader {
        secret: crate::secret::name(secret).map_err(|error| error.to_string())?,
        prefix: (!prefix.is_empty()).then(|| prefix.to_owned()),
    };
    Ok((name.to_owned(), header))
}
