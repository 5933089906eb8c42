//! `hearth function invoke`.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use protocol::execution::Status;
use protocol::{ErrorCode, ExecutionId, FunctionId, Qualifier, Space, api};
use reqwest::header::HeaderValue;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::api::{Api, ApiResponse, paths};
use crate::console::{Console, shown};
use crate::failure::{Exit, Failure};
use crate::options::{self, Options};

mod batch;
mod map;

const NEW_KEY_HINT: &str = "to run the invocation again, give it a new idempotency key";

/// An invocation can run for at most 24 h, and the node stops it soon after, so no response can arrive later than this.
const INVOKE_TIMEOUT: Duration = Duration::from_hours(25);

/// After this time without a result, the user is told if the function is durable.
const WORKFLOW_NOTICE_AFTER: Duration = Duration::from_secs(2);

/// The headers with details of the invocation, and their names in the output of `--verbose`.
const DETAILS: [(&str, &str); 6] = [
    ("node", "x-hearth-node"),
    ("version", "x-hearth-version"),
    ("start", "x-hearth-start"),
    ("route", "x-hearth-route"),
    ("server-timing", "server-timing"),
    ("invocation", "x-hearth-invocation"),
];

const EXAMPLES: &str = "\
Examples:
  # Without a payload, the function gets null.
  hearth function invoke hello
  hearth function invoke hello --payload '{\"name\": \"Ada\"}'
  # A version that the alias prod selects.
  hearth function invoke hello:prod
  # A text payload is a JSON string and needs quotes.
  hearth function invoke wordcount --payload '\"to be or not to be\"'
  # Read the payload from a pipe; -v prints details to standard error.
  jq -c .order request.json | hearth function invoke price --payload-file - -v
  # Queue the invocation and print the execution's ID, for
  # `hearth execution wait` on any node.
  hearth function invoke report --async --idempotency-key 2026-11 --delay 10m
  # Post the result of the execution to a URL.
  hearth function invoke report --async --callback https://example.com/ended
  # Queue up to 1,000 invocations, with lines such as
  # {\"payload\": 7, \"idempotency_key\": \"order-7\"}.
  hearth function invoke report --async --batch orders.jsonl
  # Run any number of invocations as jobs, and print their results in order.
  hearth function invoke embed --batch documents.jsonl > vectors.jsonl

A string result is printed without quotes, any other result as JSON. With --batch, each result is one line of JSON, and a failed invocation prints null. Jobs that are already queued keep running if the command exits.

Without --async, the command waits for a workflow for at most 15 minutes. The workflow keeps running if the command exits.

Exit codes:
  0 success, 1 function not found or failed, 64 payload is not JSON,
  69 no response, 77 not authorised, 130 batch stopped by Ctrl-C";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct InvokeArgs {
    /// ID of the function, or `ID:QUALIFIER` with a version number or an alias
    #[arg(value_name = "ID", value_parser = parse_target)]
    function: InvokeTarget,

    /// Payload, as JSON
    #[arg(
        long,
        visible_alias = "data",
        value_name = "JSON",
        conflicts_with = "payload_file",
        allow_hyphen_values = true
    )]
    payload: Option<String>,

    /// Read the JSON payload from a file, or `-` for standard input
    #[arg(long, visible_alias = "data-file", value_name = "FILE")]
    payload_file: Option<PathBuf>,

    /// Print details to standard error: the node, warm or cold start, and the time of each step
    #[arg(long, short)]
    verbose: bool,

    /// Queue the invocation and print the ID of its execution, without waiting for the result
    #[arg(long = "async")]
    is_async: bool,

    /// Deduplicate by this key, so that rerunning the command queues only one invocation
    #[arg(long, value_name = "KEY", requires = "is_async", value_parser = key)]
    idempotency_key: Option<HeaderValue>,

    /// Delay the invocation by at least this time, such as `10m`
    #[arg(long, value_name = "DURATION", requires = "is_async", value_parser = options::duration)]
    delay: Option<Duration>,

    /// POST the outcome to this URL when the execution succeeds or fails
    #[arg(long, value_name = "URL", requires = "is_async")]
    callback: Option<String>,

    /// Group key, such as a customer ID, for functions with `delivery.concurrentPerGroup`
    #[arg(long, value_name = "NAME", requires = "is_async")]
    group: Option<String>,

    /// Run a job for each line of this file, or `-` for standard input, and print the results in order; with --async,
    /// only queue up to 1,000 jobs. Each line is a JSON object with any of `payload`, `idempotency_key`,
    /// `delay_seconds`, `not_before_ms`, `callback` and `group`
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["payload", "payload_file", "idempotency_key", "delay", "callback", "group", "verbose"]
    )]
    batch: Option<PathBuf>,

    /// Maximum number of jobs of a batch that are queued but not yet printed [default: 1000]
    #[arg(long, value_name = "N", requires = "batch", conflicts_with_all = ["is_async", "payload", "payload_file", "verbose"])]
    in_flight: Option<NonZeroUsize>,
}

/// A function and optionally a version or alias, and the text that the user typed.
#[derive(Debug, Clone)]
struct InvokeTarget {
    id: FunctionId,
    text: String,
}

fn parse_target(text: &str) -> Result<InvokeTarget, String> {
    let (id, _) = Qualifier::split(text).map_err(|error| error.to_string())?;
    Ok(InvokeTarget {
        id: super::function_id(id.as_str())?,
        text: text.to_owned(),
    })
}

/// The body of `POST /invoke`, which the node parses as `protocol::api::InvokeRequest`.
#[derive(Serialize)]
struct Body<'a> {
    function_name: &'a str,
    payload: &'a RawValue,
    space: &'a Space,
    #[serde(rename = "async", skip_serializing_if = "std::ops::Not::not")]
    is_async: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    callback: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
}

/// The success body of `POST /invoke`.
#[derive(Deserialize)]
pub(crate) struct InvokeResult {
    /// The function's result.
    pub(crate) result: Box<RawValue>,
}

/// Invokes the function and prints its result.
///
/// # Errors
/// When the payload is not JSON, no response came, or the function or the cluster failed.
pub(crate) async fn run(
    options: &Options,
    args: &InvokeArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let Some(path) = &args.batch {
        if args.is_async {
            return Box::pin(batch::run(options, &args.function, path, console)).await;
        }
        let (lines, items) = batch::parse(&console.read_large(path)?, &shown(path), usize::MAX)?;
        let items = lines.into_iter().zip(items).collect();
        let in_flight = args
            .in_flight
            .map_or(api::RESULT_IDS_MAX, NonZeroUsize::get);
        return Box::pin(map::run(options, &args.function, items, in_flight, console)).await;
    }
    let payload = payload(args, console)?;
    let body = Body {
        function_name: &args.function.text,
        payload: &payload,
        space: &options.space,
        is_async: args.is_async,
        delay_seconds: args.delay.map(|delay| delay.as_secs_f64()),
        callback: args.callback.as_deref(),
        group: args.group.as_deref(),
    };
    let mut call = paths::invoke().post().json(&body).timeout(INVOKE_TIMEOUT);
    if let Some(key) = &args.idempotency_key {
        call = call.header("idempotency-key", key);
    }
    let api = Api::functions(options)?;
    let response = tokio::select! {
        response = Box::pin(api.call(call)) => response?,
        never = Box::pin(notice_workflow(options, &args.function.id, console)), if !args.is_async => match never {},
    };
    if args.payload.is_none() && args.payload_file.is_none() {
        options.warn_of_piped_input("--payload-file");
    }
    if args.verbose {
        show_details(&response, console)?;
    }
    if !response.status.is_success() {
        return Err(failure(options, &args.function.id, &response));
    }
    if options.json {
        console.json(&response.text())?;
    }
    if args.is_async {
        let api::Accepted { execution, status } = response.json()?;
        check_repeat(execution, status)
            .map_err(|why| Failure::new(Exit::Failed, why).hint(NEW_KEY_HINT))?;
        if !options.json {
            console.text(&execution.to_string())?;
        }
        return Ok(());
    }
    if options.json {
        return Ok(());
    }
    let InvokeResult { result } = response.json()?;
    print(&result, console)
}

/// Checks the execution that an asynchronous invocation returned, which is an earlier one if its key is repeated.
///
/// # Errors
/// When that execution has finished without success, since nothing will run.
fn check_repeat(id: ExecutionId, status: Option<Status>) -> Result<(), String> {
    let outcome = match status {
        Some(Status::Cancelled) => "was cancelled",
        Some(Status::Failed) => "has failed",
        Some(Status::Expired) => "has expired",
        _ => return Ok(()),
    };
    Err(format!(
        "nothing was queued, because the idempotency key belongs to execution {id}, which {outcome}"
    ))
}

/// Explains a long wait if the function is durable, then stays pending forever. Errors are ignored: this is only a
/// notice.
async fn notice_workflow(options: &Options, id: &FunctionId, console: &mut Console<'_>) -> ! {
    tokio::time::sleep(WORKFLOW_NOTICE_AFTER).await;
    if let Ok(api) = Api::config(options)
        && let Ok(record) = api.fetch(paths::function(&options.space, id).get()).await
        && record["durable"].is_object()
    {
        let space = space_option(options);
        let _ = writeln!(
            console.err,
            "waiting up to 15 minutes for the workflow, which keeps running if this command exits; find it \
             with `hearth execution list --function {id}{space}`"
        );
    }
    std::future::pending().await
}

/// Returns ` --space NAME` to append to a suggested command, or an empty string if no space is selected.
pub(crate) fn space_option(options: &Options) -> String {
    match &options.selected_space {
        Some(space) => format!(" --space {space}"),
        None => String::new(),
    }
}

/// Prints a result: a string without quotes, anything else as JSON.
pub(crate) fn print(result: &RawValue, console: &mut Console<'_>) -> Result<(), Failure> {
    match serde_json::from_str::<String>(result.get()) {
        Ok(text) => console.text(&text)?,
        Err(_) => console.json(result.get())?,
    }
    Ok(())
}

pub(crate) fn key(text: &str) -> Result<HeaderValue, String> {
    let value = HeaderValue::from_str(text).ok();
    let value = value.filter(|_| text.is_ascii() && (1..=255).contains(&text.len()));
    value.ok_or_else(|| "expected 1 to 255 visible ASCII characters".to_owned())
}

/// Reads the payload and validates it as JSON, without reformatting it.
fn payload(args: &InvokeArgs, console: &mut Console<'_>) -> Result<Box<RawValue>, Failure> {
    let (text, origin) = match (&args.payload, &args.payload_file) {
        (Some(text), _) => (text.clone(), "the payload".to_owned()),
        (None, Some(path)) => {
            let origin = format!("the payload in {}", shown(path));
            (console.read_large(path)?, origin)
        }
        (None, None) => ("null".to_owned(), String::new()),
    };
    json(&text, &origin)
}

/// Checks that a text is JSON. `origin` names the text in messages.
///
/// # Errors
/// When the text is not JSON.
pub(crate) fn json(text: &str, origin: &str) -> Result<Box<RawValue>, Failure> {
    RawValue::from_string(text.trim().to_owned()).map_err(|error| {
        let hint = if text.trim_start().starts_with('{') {
            r#"a JSON object needs double quotes around its keys, inside the shell's quotes: '{"n":1}'"#
        } else {
            "a JSON string needs double quotes inside the shell's quotes: '\"text\"'"
        };
        Failure::usage(format!("{origin} is not JSON: {error}")).hint(hint)
    })
}

fn show_details(response: &ApiResponse, console: &mut Console<'_>) -> Result<(), Failure> {
    for (name, header) in DETAILS {
        if let Some(value) = response.headers.get(header) {
            writeln!(
                console.err,
                "{name}: {}",
                String::from_utf8_lossy(value.as_bytes())
            )?;
        }
    }
    Ok(())
}

/// The failure for a response that is not a success, with hints.
fn failure(options: &Options, id: &FunctionId, response: &ApiResponse) -> Failure {
    let failure = response.failure();
    let code = response.code();
    if code == ErrorCode::FunctionNotFound.as_str() {
        let space = &options.space;
        return failure.hint(format!(
            "space {space} has no function {id}; list its functions with `hearth list --space {space}`"
        ));
    }
    if code == ErrorCode::NotFound.as_str() {
        let of = format!("list {id} --space {}", options.space);
        return failure.hint(format!(
            "list the function's versions and aliases with `hearth version {of}` and `hearth alias {of}`"
        ));
    }
    let failure = if code == ErrorCode::Interrupted.as_str() {
        failure.hint("only functions registered with --idempotent are retried automatically")
    } else {
        failure
    };
    let is_of_function = [
        ErrorCode::FunctionFailed,
        ErrorCode::MalformedAnswer,
        ErrorCode::StartFailed,
        ErrorCode::Interrupted,
        ErrorCode::DeadlineExceeded,
    ]
    .iter()
    .any(|of_function| code == of_function.as_str());
    if !is_of_function {
        return failure;
    }
    let space = space_option(options);
    failure.hint(format!(
        "print the function's output with `hearth logs {id}{space}`"
    ))
}

#[cfg(test)]
mod tests;
