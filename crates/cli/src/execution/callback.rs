//! `hearth execution complete`, `fail` and `heartbeat`: responds to a workflow's pending callback.

use std::path::PathBuf;

use clap::Args;
use protocol::{ExecutionId, Space};
use serde_json::json;

use super::{Reference, accept, timeline};
use crate::api::{Api, ApiPath, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::function::invoke::space_option;
use crate::options::Options;

pub(super) const AFTER_HELP: &str = "\
Examples:
  # Complete an execution's only pending callback.
  hearth execution complete 7d6f1c52-3b0e-4a8e-9c41-5f2d8e6a9b13 --result yes
  # Do the same for the workflow started with `--idempotency-key A-17`.
  hearth execution complete order/A-17 --result yes
  # Complete a callback by its ID, from `hearth execution show`.
  hearth execution complete \"$callback\" --result '{\"approved\": true}'

The workflow gets the result as text, unchanged.

In scripts, pass the callback ID. The command is then safe to retry, and the API key needs only the invoke scope.";

/// Arguments that name one callback.
#[derive(Debug, Clone, Args)]
pub struct CallbackArgs {
    /// Callback ID, or the ID or `FUNCTION/NAME` of a workflow with exactly one pending callback
    #[arg(value_name = "ID", value_parser = target)]
    id: Target,
}

#[derive(Debug, Clone, Args)]
pub struct CompleteArgs {
    #[command(flatten)]
    callback: CallbackArgs,

    /// Text to return to the workflow [default: none]
    #[arg(
        long,
        value_name = "TEXT",
        conflicts_with = "result_file",
        allow_hyphen_values = true
    )]
    result: Option<String>,

    /// File with the result; `-` for standard input
    #[arg(long, value_name = "FILE")]
    result_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct FailArgs {
    #[command(flatten)]
    callback: CallbackArgs,

    /// Error message to send to the workflow
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,

    /// Error type, such as `Rejected`
    #[arg(long = "type", value_name = "NAME")]
    kind: Option<String>,
}

#[derive(Debug, Clone)]
enum Target {
    Callback(String),
    Execution(Reference),
}

pub(super) async fn complete(
    api: &Api,
    options: &Options,
    args: &CompleteArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let result = match &args.result_file {
        Some(path) => console.read_large(path)?,
        None => args.result.clone().unwrap_or_default(),
    };
    let body = ("text/plain; charset=utf-8", result.into_bytes());
    let path = paths::complete_callback;
    let id = send(api, options, &args.callback, path, Some(body)).await?;
    if args.result.is_none() && args.result_file.is_none() {
        options.warn_of_piped_input("--result-file");
    }
    report(options, "completed", &id, console)
}

pub(super) async fn fail(
    api: &Api,
    options: &Options,
    args: &FailArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut error = json!({});
    for (name, value) in [("ErrorMessage", &args.message), ("ErrorType", &args.kind)] {
        if let Some(value) = value {
            error[name] = json!(value);
        }
    }
    let body = ("application/json", error.to_string().into_bytes());
    let path = paths::fail_callback;
    let id = send(api, options, &args.callback, path, Some(body)).await?;
    writeln!(
        console.err,
        "sent the error to a workflow in space {}",
        options.space
    )?;
    report(options, "failed", &id, console)
}

pub(super) async fn heartbeat(
    api: &Api,
    options: &Options,
    args: &CallbackArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let id = send(api, options, args, paths::callback_heartbeat, None).await?;
    report(options, "sent a heartbeat to", &id, console)
}

/// Posts a body with its content type to a callback, and returns the callback's ID.
async fn send(
    api: &Api,
    options: &Options,
    args: &CallbackArgs,
    path: fn(&Space, &str) -> ApiPath,
    body: Option<(&'static str, Vec<u8>)>,
) -> Result<String, Failure> {
    let id = match &args.id {
        Target::Callback(id) => id.clone(),
        Target::Execution(execution) => {
            pending_callback(api, options, execution.resolve(api, options).await?).await?
        }
    };
    let mut call = path(&options.space, &id).post();
    if let Some((content_type, body)) = body {
        call = call.body(content_type, body.into());
    }
    accept(api.call(call).await?)?;
    Ok(id)
}

/// Returns the ID of an execution's only pending callback.
async fn pending_callback(
    api: &Api,
    options: &Options,
    id: ExecutionId,
) -> Result<String, Failure> {
    let operations = timeline::read(api, options, id).await?.operations;
    let open = operations
        .into_iter()
        .filter(|operation| !operation.status.is_end() && !operation.discarded);
    let mut callbacks: Vec<_> = open.filter_map(|operation| operation.callback_id).collect();
    let count = callbacks.len();
    callbacks.pop().filter(|_| count == 1).ok_or_else(|| {
        let message = match count {
            0 => format!("execution {id} has finished, or is not waiting for a callback"),
            _ => format!("execution {id} is waiting for {count} callbacks; specify one by its ID"),
        };
        let space = space_option(options);
        Failure::new(Exit::Failed, message).hint(format!(
            "print its callbacks and their IDs with `hearth execution show {id}{space}`"
        ))
    })
}

fn report(
    options: &Options,
    verb: &str,
    id: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        return Ok(console.json(&json!({ "callbackId": id }).to_string())?);
    }
    Ok(console.text(&format!("{verb} callback {id}"))?)
}

fn target(text: &str) -> Result<Target, String> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(Target::Callback(text.to_owned()));
    }
    let execution = text.parse().map(Target::Execution);
    execution.map_err(|expected| format!("{expected}, or a hexadecimal callback ID"))
}
