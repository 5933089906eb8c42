//! The event format of EventBridge rules.

use bytes::Bytes;

use super::{AwsAccount, utc_time};
use crate::event::payload::write_text;
use crate::event::{Event, Payload};

/// The extension attribute that overrides `detail-type`, because an event type cannot contain spaces as in `Order
/// Placed`.
const DETAIL_TYPE: &str = "detailtype";

/// Writes an event as the payload of a function.
pub(in crate::event) fn encode(event: &Event, account: &AwsAccount) -> Bytes {
    let detail_type = event.attributes.extensions.get(DETAIL_TYPE);
    let time = format!("{:.0}", utc_time(event));
    let mut json = br#"{"version":"0""#.to_vec();
    for (name, value) in [
        ("id", event.id.as_str()),
        ("detail-type", detail_type.unwrap_or(&event.event_type)),
        ("source", event.source()),
        ("account", &account.id),
        ("time", &time),
        ("region", &account.region),
    ] {
        json.push(b',');
        write_text(name, &mut json);
        json.push(b':');
        write_text(value, &mut json);
    }
    json.extend_from_slice(br#","resources":["#);
    if let Some(subject) = &event.attributes.subject {
        write_text(subject, &mut json);
    }
    json.extend_from_slice(br#"],"detail":"#);
    write_detail(&event.data, &mut json);
    json.push(b'}');
    json.into()
}

/// The detail is always an object, so other data is wrapped in one.
fn write_detail(data: &Payload, json: &mut Vec<u8>) {
    let text = data.bytes().trim_ascii();
    let opening: &[u8] = match data {
        _ if data.is_empty() => return json.extend_from_slice(b"{}"),
        Payload::Json(_) if text == b"null" => return json.extend_from_slice(b"{}"),
        Payload::Json(_) if text.starts_with(b"{") => return data.write_json(json),
        Payload::Json(_) => br#"{"data":"#,
        Payload::Bytes(_) => br#"{"data_base64":"#,
    };
    json.extend_from_slice(opening);
    data.write_json(json);
    json.push(b'}');
}
