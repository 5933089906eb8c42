//! `hearth schedule create`.

use clap::Args;
use protocol::{AliasName, FunctionId, Reason, ScheduleId, ScheduleRecord};
use reqwest::StatusCode;
use serde_json::{Map, Value};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, function_and_alias, pair};
use crate::replaced::PreviousRecord;

const EXAMPLES: &str = "\
Examples:
  # Every night at 03:00 in Berlin, send an event to all subscribers of
  # report.due.
  hearth schedule create nightly --cron '0 3 * * *' \\
    --time-zone Europe/Berlin --event report.due --missed once
  # Every 30 seconds, send an event to one function.
  hearth schedule create poll --every 30s --function poll \\
    --data '{\"queue\":\"orders\"}'

Exit codes:
  0 created, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct CreateArgs {
    /// ID of the schedule
    #[arg(value_name = "ID")]
    id: ScheduleId,

    /// Cron expression: minute, hour, day of month, month and day of week, optionally preceded by seconds
    #[arg(
        long,
        value_name = "EXPRESSION",
        required_unless_present = "every",
        conflicts_with = "every"
    )]
    cron: Option<String>,

    /// Time zone of the cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "cron")]
    time_zone: Option<String>,

    /// Interval between runs, such as `30s` or `1h 30m`, counted from 1970-01-01 00:00 UTC
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,

    /// Event type to send to all subscribers, or only to `--function` [default: hearth.schedule.fired]
    #[arg(long, value_name = "TYPE", required_unless_present = "function")]
    event: Option<String>,

    /// Send the event to this function or `FUNCTION:ALIAS` instead of to subscribers
    #[arg(long, value_name = "FUNCTION", value_parser = function_and_alias)]
    function: Option<(FunctionId, Option<AliasName>)>,

    /// Event data, as JSON [default: the schedule's ID and the scheduled time]
    #[arg(long, visible_alias = "payload", value_name = "JSON")]
    data: Option<String>,

    /// How to handle missed runs: `skip` them, or catch up `once` with the most recent [default: skip]
    #[arg(long, value_name = "WHAT", value_parser = ["skip", "once"])]
    missed: Option<String>,

    /// Whether to `allow` or `skip` a run while the previous run of `--function` is unfinished [default: allow]
    #[arg(long, value_name = "WHAT", value_parser = ["allow", "skip"])]
    overlap: Option<String>,

    /// Create the schedule disabled; `hearth schedule enable` enables it
    #[arg(long)]
    disabled: bool,

    /// Add a metadata entry; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,

    /// Replace an existing schedule
    #[arg(long)]
    pub(crate) update: bool,
}

/// Creates the schedule, or replaces its record.
///
/// # Errors
/// When the record is not valid, the API rejects it, or does not respond.
pub(super) async fn run(
    options: &Options,
    args: &CreateArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let body = record(args)?;
    // The node runs the same check, but invalid input should fail without a request.
    ScheduleRecord::parse(options.space.as_str(), None, &body)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let id = args.id.as_str();
    let path = paths::schedule(&options.space, id);
    options
        .warnings
        .add_repeated_keys("--metadata", &args.metadata);
    let previous = if args.update {
        Some(PreviousRecord::read(options, &path).await?)
    } else {
        None
    };
    let call = if args.update {
        path.put().raw_json(body)
    } else {
        paths::schedules(&options.space).post().raw_json(body)
    };
    let response = Api::config(options)?.call(call).await?;
    if !response.status.is_success() {
        let failure = response.failure();
        return Err(match response.status {
            StatusCode::NOT_FOUND if args.update && failure.has_reason(Reason::RecordNotFound) => {
                failure.hint("to create a new schedule, leave out --update")
            }
            StatusCode::CONFLICT if failure.has_reason(Reason::RecordExists) => {
                failure.hint("to replace its record, add --update")
            }
            _ => failure,
        });
    }
    if let Some(previous) = previous {
        let subject = format!("schedule {id} in space {}", options.space);
        previous.report(options, &subject, &response, console)?;
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let verb = if args.update { "updated" } else { "created" };
    let stored = response.json::<Value>()?;
    let next = match stored["next"].as_str() {
        Some(next) => format!(", next at {next}"),
        None => String::new(),
    };
    console.text(&format!("{verb} {id} in space {}{next}", options.space))?;
    Ok(())
}

/// A record with only the given options, and with the data unchanged.
fn record(args: &CreateArgs) -> Result<Vec<u8>, Failure> {
    let mut record = Map::new();
    let function = args.function.as_ref();
    let alias = function.and_then(|(_, alias)| alias.as_ref());
    let texts = [
        ("cron", args.cron.as_deref()),
        ("timeZone", args.time_zone.as_deref()),
        ("every", args.every.as_deref()),
        ("functionId", function.map(|(id, _)| id.as_str())),
        ("alias", alias.map(AliasName::as_str)),
        ("eventType", args.event.as_deref()),
        ("missed", args.missed.as_deref()),
        ("overlap", args.overlap.as_deref()),
    ];
    record.insert("scheduleId".to_owned(), args.id.as_str().into());
    for (name, text) in texts {
        record.extend(text.map(|text| (name.to_owned(), text.into())));
    }
    if args.disabled {
        record.insert("enabled".to_owned(), false.into());
    }
    if !args.metadata.is_empty() {
        let metadata = args.metadata.iter().cloned();
        let metadata: Map<String, Value> =
            metadata.map(|(key, value)| (key, value.into())).collect();
        record.insert("metadata".to_owned(), metadata.into());
    }
    let mut text = Value::Object(record).to_string();
    if let Some(data) = &args.data {
        serde_json::from_str::<serde::de::IgnoredAny>(data).map_err(|error| {
            Failure::usage(format!("--data is {data:?}, expected JSON: {error}"))
        })?;
        // Replaces the closing brace. The record is not empty, so a comma must follow.
        text.pop();
        text.push_str(&format!(",\"data\":{data}}}"));
    }
    Ok(text.into_bytes())
}
