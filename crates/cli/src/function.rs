//! `hearth function …`: manages and invokes functions, and prints their output.

use clap::{Args, Subcommand};
use protocol::FunctionId;

use crate::api::paths;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records;

pub(crate) mod invoke;
pub(crate) mod list;
pub(crate) mod logs;
mod pause;
mod record;
mod register;
mod scaling;

#[derive(Debug, Clone, Subcommand)]
pub enum FunctionCommand {
    /// Register a function, or update one with `--update`
    #[command(visible_alias = "add")]
    Register(Box<register::RegisterArgs>),

    /// List the functions in the space
    List,

    /// Print a function's configuration as JSON
    Get(FunctionArgs),

    /// Delete a function; running invocations finish first
    Delete(DeleteArgs),

    /// Pause a function's events, jobs and workflows; synchronous calls still run
    Pause(FunctionArgs),

    /// Resume a paused function's events, jobs and workflows
    Resume(FunctionArgs),

    /// Invoke a function and print its result
    Invoke(invoke::InvokeArgs),

    /// Show a function's logs (standard output and standard error)
    Logs(logs::LogsArgs),

    /// Show the instances of a function, and why they were started, frozen or stopped
    Scaling(scaling::ScalingArgs),
}

/// Arguments that name one function.
#[derive(Debug, Clone, Args)]
pub struct FunctionArgs {
    /// ID of the function: letters, digits, `.`, `-` and `_`
    #[arg(value_name = "ID", value_parser = function_id)]
    id: FunctionId,
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    function: FunctionArgs,

    /// Delete without asking, even if jobs or events are waiting
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(
    options: &Options,
    command: &FunctionCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        FunctionCommand::Register(args) => register::run(options, args, console).await,
        FunctionCommand::List => list::run(options, console).await,
        FunctionCommand::Get(args) => {
            let path = paths::function(&options.space, &args.id);
            records::get(options, path.get(), console).await
        }
        FunctionCommand::Delete(args) => delete(options, args, console).await,
        FunctionCommand::Pause(args) => pause::run(options, &args.id, true, console).await,
        FunctionCommand::Resume(args) => pause::run(options, &args.id, false, console).await,
        FunctionCommand::Invoke(args) => invoke::run(options, args, console).await,
        FunctionCommand::Logs(args) => Box::pin(logs::run(options, args, console)).await,
        FunctionCommand::Scaling(args) => Box::pin(scaling::run(options, args, console)).await,
    }
}

/// Deletes a function, and asks first if work waits for it.
pub(crate) async fn delete(
    options: &Options,
    args: &DeleteArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let id = &args.function.id;
    let path = paths::function(&options.space, id);
    // The route is also the Event Gateway's, so it asks for a confirmation only on request.
    let call = path.delete().query("confirm=false");
    match records::delete(options, call, id.as_str(), console).await {
        Err(rejection) if rejection.has_reason(protocol::Reason::ConfirmationRequired) => {
            crate::confirmation::obtain(rejection, args.yes, console)?;
            records::delete(options, path.delete().confirmed(), id.as_str(), console).await
        }
        result => result,
    }
}

/// Parses the ID of a function. `.` and `..` are rejected, because URLs resolve them to another path, even when escaped.
pub(crate) fn function_id(text: &str) -> Result<FunctionId, String> {
    match text {
        "." | ".." => Err("a URL cannot contain this ID".to_owned()),
        _ => text
            .parse()
            .map_err(|error: protocol::id::InvalidId| error.to_string()),
    }
}

/// Whether a function record declares volumes.
pub(crate) fn has_volumes(record: &serde_json::Value) -> bool {
    record["volumes"]
        .as_object()
        .is_some_and(|volumes| !volumes.is_empty())
}

#[cfg(test)]
mod tests;
