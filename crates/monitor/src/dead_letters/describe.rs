//! A dead letter as the API shows it.

use background::destinations::CompletionNotice;
use protocol::time::unix_ms;
use protocol::{Event, api};
use queue::{DlqEntry, Origin};
use serde_json::value::RawValue;

/// Describes a dead letter without its event.
pub fn summary(dead: &DlqEntry) -> api::DeadLetter {
    to_api(dead).0
}

/// Describes a dead letter with its event.
pub fn detail(dead: &DlqEntry) -> api::DeadLetter {
    let (letter, event) = to_api(dead);
    let event = event.and_then(|event| {
        let envelope = String::from_utf8(event.to_envelope().into()).ok()?;
        RawValue::from_string(envelope).ok()
    });
    api::DeadLetter { event, ..letter }
}

/// Converts a dead letter for a response, and returns its event if that can be read.
fn to_api(dead: &DlqEntry) -> (api::DeadLetter, Option<Event>) {
    let DlqEntry {
        delivery, reason, ..
    } = dead;
    let notice =
        matches!(delivery.origin, Origin::End(_)).then(|| CompletionNotice::read(delivery));
    let (destination, event) = match notice {
        Some(Ok(notice)) => (Some(notice.destination), Some(notice.event)),
        Some(Err(_)) => (None, None),
        None => (None, rmp_serde::from_slice(&delivery.event).ok()),
    };
    let event_text = |field: fn(&Event) -> &String| event.as_ref().map(field).cloned();
    // The time in a delivery restarts when its group releases it.
    let grouped = event.as_ref().filter(|_| delivery.group_ticket.is_some());
    let accepted_at_ms = grouped.map_or_else(
        || unix_ms(delivery.accepted_at),
        |event| event.received_at_ms,
    );
    let letter = api::DeadLetter {
        id: delivery.id.to_string(),
        position: dead.position,
        space: delivery.space.clone(),
        function_id: delivery.function_id.clone(),
        alias: delivery.alias.clone(),
        subscription_id: match &delivery.origin {
            Origin::Subscription(id) => Some(id.to_string()),
            Origin::Execution(_) | Origin::End(_) | Origin::Workflow(_) => None,
        },
        destination,
        group: event
            .as_ref()
            .and_then(Event::partition_key)
            .map(str::to_owned),
        event_id: event_text(|event| &event.id).unwrap_or_default(),
        event_type: event_text(|event| &event.event_type).unwrap_or_default(),
        accepted_at_ms,
        died_at_ms: unix_ms(dead.died_at),
        attempts: dead.attempts,
        code: reason.code.to_string(),
        message: reason.message.clone(),
        status: reason.answered.as_ref().map(|answered| answered.status),
        answer: String::from_utf8_lossy(&dead.answer).into_owned(),
        event: None,
    };
    (letter, event)
}
