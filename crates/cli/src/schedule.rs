//! `hearth schedule …`: manages schedules.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use protocol::api::ScheduleRun;
use reqwest::header::{ETAG, HeaderValue};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::api::{Api, paths};
use crate::bulk;
use crate::console::Console;
use crate::failure::Failure;
use crate::function::invoke;
use crate::options::Options;
use crate::records::{self, List, text};

mod create;
#[cfg(test)]
mod tests;

use create::CreateArgs;

#[derive(Debug, Clone, Subcommand)]
pub enum ScheduleCommand {
    /// Create a schedule, or change one with `--update`
    Create(Box<CreateArgs>),

    /// List the schedules in the space, with their next and last runs
    List,

    /// Print a schedule as JSON, with its next and last run
    Get(ScheduleArgs),

    /// Run a schedule now, even if it is disabled; its next run is not affected
    Run(RunArgs),

    /// Enable a schedule; runs missed while it was disabled are skipped
    Enable(ScheduleArgs),

    /// Disable a schedule without deleting it
    Disable(ScheduleArgs),

    /// Delete a schedule; events that are already queued are still delivered
    Delete(ScheduleArgs),
}

/// Arguments that name one schedule.
#[derive(Debug, Clone, Args)]
pub struct ScheduleArgs {
    /// ID of the schedule
    #[arg(value_name = "ID")]
    id: String,
}

#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// ID of the schedule
    #[arg(value_name = "ID")]
    id: String,

    /// Deduplicate by this key, so that rerunning the command starts only one run
    #[arg(long, value_name = "KEY", value_parser = invoke::key)]
    idempotency_key: Option<HeaderValue>,
}

pub(crate) async fn run(
    options: &Options,
    command: &ScheduleCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        ScheduleCommand::Create(args) => create::run(options, args, console).await,
        ScheduleCommand::List => list(options, console).await,
        ScheduleCommand::Get(args) => {
            let path = paths::schedule(&options.space, &args.id);
            records::get(options, path.get(), console).await
        }
        ScheduleCommand::Run(args) => Box::pin(run_now(options, args, console)).await,
        ScheduleCommand::Enable(args) => set_enabled(options, &args.id, true, console).await,
        ScheduleCommand::Disable(args) => set_enabled(options, &args.id, false, console).await,
        ScheduleCommand::Delete(args) => {
            let path = paths::schedule(&options.space, &args.id);
            records::delete(options, path.delete(), &args.id, console).await
        }
    }
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::schedules(&options.space),
        member: "schedules",
        none: format!(
            "space {} has no schedules; `hearth schedule create` creates one",
            options.space
        ),
        heading: ["SCHEDULE", "WHEN", "FIRES", "NEXT", "LAST", "BY"],
        row,
    };
    list.print(options, console).await
}

fn row(record: &Value) -> [String; 6] {
    let when = match (record["cron"].as_str(), record["timeZone"].as_str()) {
        (Some(cron), Some(zone)) => format!("{cron} {zone}"),
        (Some(cron), None) => cron.to_owned(),
        _ => format!("every {}", text(&record["every"])),
    };
    let fires = match (record["functionId"].as_str(), record["alias"].as_str()) {
        (Some(function), Some(alias)) => format!("function {function}:{alias}"),
        (Some(function), None) => format!("function {function}"),
        (None, _) => format!("event {}", text(&record["eventType"])),
    };
    let next = match record["enabled"] {
        Value::Bool(false) => "disabled".to_owned(),
        _ => text(&record["next"]),
    };
    let last = &record["last"];
    [
        text(&record["scheduleId"]),
        when,
        fires,
        next,
        text(&last["slot"]),
        text(&last["node"]),
    ]
}

async fn run_now(
    options: &Options,
    args: &RunArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let space = &options.space;
    let id = &args.id;
    let random_key = || HeaderValue::from(rand::random::<u64>());
    let key = args.idempotency_key.clone().unwrap_or_else(random_key);
    let path = paths::run_schedule(space, id);
    let call = || path.post().header("idempotency-key", &key).repeatable();
    let repeat_hint = format!(
        "to try again without starting a second run, add --idempotency-key {}",
        key.to_str().unwrap_or_default()
    );
    let response = match bulk::call_with_retries(&api, call).await {
        Ok(response) if response.status.is_server_error() => {
            Err(response.failure().hint(repeat_hint))
        }
        Ok(response) => response.accept(),
        Err(failure) => Err(failure.hint(repeat_hint)),
    }?;
    let run: ScheduleRun = response.json()?;
    let verb = if run.already_started {
        "already started"
    } else {
        "started"
    };
    let message = format!("{verb} {id} in space {space}, as event {}", run.event_id);
    records::confirm(options, &response, &message, console)
}

/// Reads the record, changes `enabled` and writes it back, unless somebody else has changed it meanwhile.
async fn set_enabled(
    options: &Options,
    id: &str,
    is_enabled: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let path = paths::schedule(&options.space, id);
    let read = api.request(path.get()).await?;
    // Values stay text, so that numbers in the data do not change.
    let mut record: BTreeMap<String, Box<RawValue>> = read.json()?;
    let flag = RawValue::from_string(is_enabled.to_string());
    record.insert("enabled".to_owned(), flag.expect("true and false are JSON"));
    let mut call = path.put().json(&record);
    if let Some(tag) = read.headers.get(ETAG) {
        call = call.header("if-match", tag);
    }
    let response = api.request(call).await?;
    let verb = if is_enabled { "enabled" } else { "disabled" };
    let message = format!("{verb} {id} in space {}", options.space);
    records::confirm(options, &response, &message, console)
}
