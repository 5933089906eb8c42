//! `hearth execution show` for events.

use protocol::destination::Content;
use url::form_urlencoded;

use super::format_time;
use super::timeline::{ERROR_CHARS_MAX, cut, format_fields, one_line};
use crate::api::types::EventStep;
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records::fetch_or_print;

/// Prints an event that waits or runs in a group.
pub(super) async fn grouped(
    api: &Api,
    options: &Options,
    id: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let response = api
        .call(paths::grouped_event(&options.space, id).get())
        .await?
        .accept()?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let event: protocol::api::GroupedEvent = response.json()?;
    Ok(console.text(&format_fields([
        ("event", Some(one_line(&event.event_id))),
        ("type", Some(one_line(&event.event_type))),
        ("function", Some(event.function_id.to_string())),
        ("group", Some(one_line(&event.group))),
        ("accepted", Some(format_time(event.accepted_at_ms))),
        ("last attempt", event.started_at_ms.map(format_time)),
        ("next attempt", event.next_attempt_at_ms.map(format_time)),
        ("input", event.payload.as_ref().map(input)),
        (
            "last error",
            event
                .error
                .map(|error| cut(&error.message, ERROR_CHARS_MAX)),
        ),
    ]))?)
}

/// Prints the state of each delivery of an event, from the recent steps that the nodes remember.
pub(super) async fn deliveries(
    options: &Options,
    id: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let query: String = form_urlencoded::byte_serialize(id.as_bytes()).collect();
    let call = paths::event_steps(&options.space)
        .get()
        .query(&format!("id={query}"));
    let Some(found) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    let mut steps = found.steps;
    if steps.is_empty() {
        let message = format!("no node remembers event {id} in space {}", options.space);
        return Err(Failure::new(Exit::Failed, message).hint(
            "nodes keep only recent events; `hearth dead-letter list` has those that failed",
        ));
    }
    steps.sort_by(|first, second| first.delivery.cmp(&second.delivery));
    let deliveries = steps.chunk_by(|first, second| first.delivery == second.delivery);
    let paragraphs: Vec<_> = deliveries.filter_map(describe).collect();
    Ok(console.text(&paragraphs.join("\n\n"))?)
}

/// Describes one delivery, from its steps in the order in which they happened.
fn describe(steps: &[EventStep]) -> Option<String> {
    let last = steps.last()?;
    let failed = steps.iter().rfind(|step| step.message.is_some());
    let failed = failed.filter(|_| last.state != "delivered");
    let error = failed.and_then(|step| step.message.as_deref());
    Some(format_fields([
        ("type", Some(one_line(&last.event_type))),
        ("function", last.function_id.clone()),
        ("status", Some(last.state.clone())),
        ("next attempt", last.next_attempt_at_ms.map(format_time)),
        (
            "input",
            failed.and_then(|step| step.payload.as_ref()).map(input),
        ),
        (
            "last error",
            error.map(|message| cut(message, ERROR_CHARS_MAX)),
        ),
    ]))
}

fn input(content: &Content) -> String {
    one_line(content.value.get())
}
