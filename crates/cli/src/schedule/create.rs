//! `hearth schedule create`.

use std::collections::BTreeMap;

use clap::Args;
use protocol::{AliasName, FunctionId, Reason, ScheduleId, ScheduleRecord};
use reqwest::header::ETAG;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

use crate::api::{Api, ApiResponse, paths};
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

    /// How to handle missed runs: `skip` them, or catch up `once` with the most recent [default: once if the runs are an hour or more apart, else skip]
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

    /// Change an existing schedule; options that you omit keep their values
    #[arg(long)]
    update: bool,
}

/// Creates the schedule, or changes it.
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
    let api = Api::config(options)?;
    let response = if args.update {
        let stored = api.call(path.get()).await?;
        let stored = stored.accept().map_err(|failure| {
            if failure.has_reason(Reason::RecordNotFound) {
                return failure.hint("to create a new schedule, leave out --update");
            }
            failure
        })?;
        let mut call = path.put().json(&merge(&stored, &body)?);
        if let Some(tag) = stored.headers.get(ETAG) {
            call = call.header("if-match", tag);
        }
        let response = api.request(call).await?;
        let subject = format!("schedule {id} in space {}", options.space);
        PreviousRecord(stored.json()?).report(options, &subject, &response, console)?;
        response
    } else {
        let call = paths::schedules(&options.space).post().raw_json(body);
        api.request(call).await.map_err(|failure| {
            if failure.has_reason(Reason::RecordExists) {
                return failure.hint("to change it, add --update");
            }
            failure
        })?
    };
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

/// Applies the given options to the stored record. Values stay text, so that numbers in the data do not change.
fn merge(stored: &ApiResponse, given: &[u8]) -> Result<BTreeMap<String, Box<RawValue>>, Failure> {
    let mut record: BTreeMap<String, Box<RawValue>> = stored.json()?;
    let mut given: BTreeMap<String, Box<RawValue>> =
        serde_json::from_slice(given).expect("the options form a JSON object");
    for (field, replaced) in [
        ("cron", "every"),
        ("every", "cron"),
        ("every", "timeZone"),
        ("functionId", "alias"),
    ] {
        if given.contains_key(field) {
            record.remove(replaced);
        }
    }
    if let (Some(old), Some(new)) = (record.get("metadata"), given.get_mut("metadata")) {
        let entries = [old.get(), new.get()].map(serde_json::from_str::<Map<String, Value>>);
        let entries: Map<_, _> = entries.into_iter().flatten().flatten().collect();
        *new = to_raw_value(&entries).expect("metadata has string keys");
    }
    record.retain(|field, _| !matches!(field.as_str(), "next" | "last"));
    record.append(&mut given);
    Ok(record)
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
