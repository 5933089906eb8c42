//! The events that wait in groups. They are not executions, but `execution list`, `retry` and `cancel` include them.

use std::fmt::Display;
use std::str::FromStr;

use protocol::api::{GroupedEvent, GroupedEvents};
use url::form_urlencoded;

use super::{ListArgs, PAGE_LEN, format_time};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::table::table;

/// What an ID on the command line names.
#[derive(Debug, Clone)]
pub(super) enum Target<Id> {
    Execution(Id),
    /// An event in a group.
    Event(String),
}

impl<Id: FromStr<Err: Display>> FromStr for Target<Id> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains(':') && !text.contains('/') {
            return Ok(Self::Event(text.to_owned()));
        }
        let id = text.parse::<Id>().map_err(|error| error.to_string())?;
        Ok(Self::Execution(id))
    }
}

/// `hearth execution list --events`.
pub(super) async fn list(
    api: &Api,
    options: &Options,
    args: &ListArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let found = find(api, options, args).await?;
    if found.len() >= args.limit {
        options
            .warnings
            .add("there may be more events: raise --limit");
    }
    if found.is_empty() && !options.json {
        let space = &options.space;
        writeln!(
            console.err,
            "no matching events wait in the groups of space {space}"
        )?;
    }
    print(found, options, console)
}

/// Finds up to `args.limit` events.
pub(super) async fn find(
    api: &Api,
    options: &Options,
    args: &ListArgs,
) -> Result<Vec<GroupedEvent>, Failure> {
    let mut found = Vec::new();
    let mut after = None;
    while found.len() < args.limit {
        let len = (args.limit - found.len()).min(PAGE_LEN);
        let page = read_page(api, options, args, after.as_deref(), len).await?;
        found.extend(page.events);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(found)
}

/// Whether a single request finds a matching event. Errors are ignored, because the result is only a hint.
pub(super) async fn exist(api: &Api, options: &Options, args: &ListArgs) -> bool {
    let page = read_page(api, options, args, None, 1).await;
    page.is_ok_and(|page| !page.events.is_empty())
}

/// Prints events as JSON, or as a table if there are any.
pub(super) fn print(
    events: Vec<GroupedEvent>,
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        let text = serde_json::to_string(&events).expect("events have a JSON form");
        return Ok(console.json(&text)?);
    }
    if events.is_empty() {
        return Ok(());
    }
    let rows = events.into_iter().map(|event| {
        [
            event.function_id.to_string(),
            printable(&event.group),
            printable(&event.event_type),
            printable(&event.event_id),
            format_time(event.accepted_at_ms),
            event.started_at_ms.map(format_time).unwrap_or_default(),
            event.id,
            event.error.map(|error| error.code).unwrap_or_default(),
        ]
    });
    let heading = [
        "FUNCTION",
        "GROUP",
        "TYPE",
        "EVENT",
        "ACCEPTED",
        "LAST ATTEMPT",
        "ID",
        "ERROR",
    ];
    Ok(console.text(&table(heading, rows))?)
}

/// The size of a selection, such as `1 execution and 2 events`. Without events, it is only the number of executions.
pub(super) fn format_counts(executions: usize, events: usize) -> String {
    match (executions, events) {
        (_, 0) => executions.to_string(),
        (1, _) => format!("1 execution and {}", counted(events)),
        _ => format!("{executions} executions and {}", counted(events)),
    }
}

/// A number of events in words, such as `2 events`.
pub(super) fn counted(len: usize) -> String {
    format!("{len} event{}", if len == 1 { "" } else { "s" })
}

async fn read_page(
    api: &Api,
    options: &Options,
    args: &ListArgs,
    after: Option<&str>,
    len: usize,
) -> Result<GroupedEvents, Failure> {
    let filters = ListArgs {
        status: None,
        ..args.clone()
    };
    let mut query = format!("limit={len}{}", filters.query());
    if let Some(after) = after {
        query.push_str("&after=");
        query.extend(form_urlencoded::byte_serialize(after.as_bytes()));
    }
    let path = paths::grouped_events(&options.space);
    api.fetch(path.get().query(&query)).await
}

/// Senders choose these texts, so they must not reach the terminal as control characters.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
