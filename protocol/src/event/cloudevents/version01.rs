//! CloudEvents 0.1 over HTTP, as Event Gateway's last versions used it: reading the binary and structured mode, and writing the
//! structured one.
//!
//! An extension that CloudEvents 1.0 can also carry, a string with a name of lower-case letters and digits, becomes an ordinary
//! extension of the event. Others are stored separately as JSON, and only written in version 0.1.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::super::payload::write_text;
use super::super::time::is_rfc3339;
use super::super::{Attributes, Event, Payload};
use super::read::{Invalid, binary_data, invalid};

/// The value of `cloudEventsVersion`.
const VERSION: &str = "0.1";

/// The extension that holds the gateway's additions to an event.
pub(in crate::event) const OWN_EXTENSION: &str = "eventgateway";

/// The value of that extension for an event that the gateway made from a plain request.
const TRANSFORMED: &str = r#"{"transformed":"true","transformation-version":"0.1"}"#;

/// The prefix of headers with extensions.
const EXTENSION_PREFIX: &str = "ce-x-";

/// Whether a header is specific to the binary mode of version 0.1.
pub(super) fn is_own_header(name: &str) -> bool {
    matches!(
        name,
        "ce-cloudeventsversion" | "ce-eventtype" | "ce-eventid"
    )
}

/// Whether an event in structured mode is of this version.
pub(super) fn has_version_01_members(members: &BTreeMap<Cow<'_, str>, &RawValue>) -> bool {
    let has = |name: &str| members.contains_key(name);
    !has("specversion") && (has("cloudEventsVersion") || has("eventType") || has("eventID"))
}

/// Reads the members of an event in structured mode; unknown ones are ignored.
pub(super) fn read_members(
    members: &BTreeMap<Cow<'_, str>, &RawValue>,
    body: &Bytes,
    received_at_ms: u64,
) -> Result<Event, Invalid> {
    let mut parsed = ParsedAttributes::default();
    for name in ATTRIBUTES {
        let Some(value) = members.get(name).filter(|value| value.get() != "null") else {
            continue;
        };
        let value: String =
            serde_json::from_str(value.get()).map_err(|_| invalid(name, "is not a string"))?;
        parsed.texts.insert(name, value);
    }
    if let Some(extensions) = members.get("extensions") {
        let extensions: Option<BTreeMap<String, &RawValue>> =
            serde_json::from_str(extensions.get())
                .map_err(|_| invalid("extensions", "is not a JSON object"))?;
        for (name, value) in extensions.unwrap_or_default() {
            parsed.add_extension(name, value.get());
        }
    }
    let data = members
        .get("data")
        .map_or(Bytes::from_static(b"null"), |data| {
            body.slice_ref(data.get().as_bytes())
        });
    // Data without a media type is JSON.
    let data_type = parsed
        .texts
        .remove("contentType")
        .filter(|text| !text.is_empty());
    let data_type = data_type.unwrap_or_else(|| "application/json".to_owned());
    parsed.event(Payload::Json(data), data_type, received_at_ms)
}

/// Reads an event in the binary mode of version 0.1. `headers` are names in lower case with their values.
///
/// # Errors
/// When an attribute is missing or wrong, or data with a JSON media type is not valid JSON.
pub fn read_binary_version_01<'a>(
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    content_type: Option<&str>,
    body: Bytes,
    received_at_ms: u64,
) -> Result<Event, Invalid> {
    let mut parsed = ParsedAttributes::default();
    for (header, value) in headers {
        let Some(name) = header.strip_prefix("ce-") else {
            continue;
        };
        let value =
            std::str::from_utf8(value).map_err(|_| invalid(header, "is not valid UTF-8"))?;
        if let Some(name) = header.strip_prefix(EXTENSION_PREFIX) {
            let json = serde_json::to_string(value).expect("a text can be written as JSON");
            parsed.add_extension(extension_name(name), &json);
        } else if let Some(name) = ATTRIBUTES
            .iter()
            .find(|known| known.eq_ignore_ascii_case(name))
        {
            parsed.texts.insert(name, value.to_owned());
        }
    }
    let data = binary_data(content_type, body)?;
    let data_type = content_type.unwrap_or_default().to_owned();
    parsed.event(data, data_type, received_at_ms)
}

const ATTRIBUTES: [&str; 8] = [
    "eventType",
    "eventTypeVersion",
    "cloudEventsVersion",
    "source",
    "eventID",
    "eventTime",
    "schemaURL",
    "contentType",
];

#[derive(Default)]
struct ParsedAttributes {
    texts: BTreeMap<&'static str, String>,
    extensions: BTreeMap<String, String>,
    json_extensions: BTreeMap<String, String>,
}

impl ParsedAttributes {
    /// Adds an extension, whose value is JSON.
    fn add_extension(&mut self, name: String, json: &str) {
        let is_attribute = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let is_reserved = matches!(
            name.as_str(),
            "specversion"
                | "id"
                | "type"
                | "source"
                | "subject"
                | "dataschema"
                | "time"
                | "data"
                | "datacontenttype"
        );
        let text = serde_json::from_str::<String>(json);
        match text {
            Ok(text) if !name.is_empty() && name.bytes().all(is_attribute) && !is_reserved => {
                self.extensions.insert(name, text);
            }
            _ => {
                self.json_extensions.insert(name, json.to_owned());
            }
        }
    }

    /// Builds the event. Missing and invalid attributes are reported with the messages of Event Gateway's validator.
    fn event(
        mut self,
        data: Payload,
        data_type: String,
        received_at_ms: u64,
    ) -> Result<Event, Invalid> {
        let mut lines = Vec::new();
        let mut text = |name: &'static str| {
            let value = self.texts.remove(name);
            value.filter(|value| !value.is_empty())
        };
        let mut required = |name: &'static str, field: &str, is_valid: fn(&str) -> bool, tag| {
            let value = text(name).unwrap_or_default();
            let failed = if value.is_empty() {
                Some("required")
            } else {
                (!is_valid(&value)).then_some(tag)
            };
            lines.extend(failed.map(|tag| {
                format!("Key: 'Event.{field}' Error:Field validation for '{field}' failed on the '{tag}' tag")
            }));
            value
        };
        let event_type = required("eventType", "EventType", |_| true, "");
        required(
            "cloudEventsVersion",
            "CloudEventsVersion",
            |version| version == VERSION,
            "eq=0.1",
        );
        let source = required("source", "Source", is_uri, "uri");
        let id = required("eventID", "EventID", |_| true, "");
        if !lines.is_empty() {
            return Err(Invalid::Fields(lines.join("\n")));
        }
        let time = text("eventTime");
        if time.as_deref().is_some_and(|time| !is_rfc3339(time)) {
            return Err(invalid("eventTime", "is not an RFC 3339 time"));
        }
        Ok(Event {
            id,
            event_type,
            received_at_ms,
            data,
            data_type,
            attributes: Attributes {
                source,
                time,
                data_schema: text("schemaURL"),
                type_version: text("eventTypeVersion"),
                extensions: self.extensions,
                json_extensions: self.json_extensions,
                ..Attributes::default()
            },
        })
    }
}

/// Whether Go's `ParseRequestURI` accepts the text: a path, or a URI with a scheme.
fn is_uri(text: &str) -> bool {
    let has_scheme = text.split_once(':').is_some_and(|(scheme, _)| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(is_allowed)
    });
    let is_visible = text.bytes().all(|byte| byte > b' ' && byte != 0x7f);
    is_visible && (text.starts_with('/') || has_scheme)
}

/// The JSON name of an extension from its header: capitalized as Go writes headers, but with a lower-case first letter.
fn extension_name(header: &str) -> String {
    let mut is_start = false;
    let letters = header.chars().map(|letter| {
        let shown = if is_start {
            letter.to_ascii_uppercase()
        } else {
            letter
        };
        is_start = letter == '-';
        shown
    });
    letters.collect()
}

impl Event {
    /// Writes the event in the structured mode of CloudEvents 0.1, as the functions of typed subscriptions expect it.
    pub fn to_version_01(&self) -> Bytes {
        let attributes = &self.attributes;
        let plain = self.plain();
        let data = &plain.data;
        let mut json = Vec::with_capacity(data.json_len() + 384);
        json.extend_from_slice(br#"{"eventType":"#);
        write_text(&self.event_type, &mut json);
        let mut member = |name: &str, text: &str| {
            json.push(b',');
            write_text(name, &mut json);
            json.push(b':');
            write_text(text, &mut json);
        };
        if let Some(version) = &attributes.type_version {
            member("eventTypeVersion", version);
        }
        member("cloudEventsVersion", VERSION);
        member("source", self.source());
        member("eventID", &self.id);
        member("eventTime", &self.time());
        if let Some(schema) = &attributes.data_schema {
            member("schemaURL", schema);
        }
        self.write_extensions(&mut json);
        if !self.data_type.is_empty() {
            json.extend_from_slice(br#","contentType":"#);
            write_text(&self.data_type, &mut json);
        }
        json.extend_from_slice(br#","data":"#);
        match data.form_text(&self.data_type) {
            Some(text) => write_text(text, &mut json),
            None => data.write_json(&mut json),
        }
        json.push(b'}');
        json.into()
    }

    fn write_extensions(&self, json: &mut Vec<u8>) {
        let attributes = &self.attributes;
        let mut all: BTreeMap<&str, Cow<'_, str>> = BTreeMap::new();
        for (name, text) in &attributes.extensions {
            let text = serde_json::to_string(text).expect("a text can be written as JSON");
            all.insert(name, text.into());
        }
        if attributes.is_transformed {
            all.insert(OWN_EXTENSION, TRANSFORMED.into());
        }
        for (name, value) in &attributes.json_extensions {
            all.insert(name, value.into());
        }
        if all.is_empty() {
            return;
        }
        json.extend_from_slice(br#","extensions":{"#);
        for (index, (name, value)) in all.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            write_text(name, json);
            json.push(b':');
            json.extend_from_slice(value.as_bytes());
        }
        json.push(b'}');
    }

    /// [`Event::set_authorization`] for the new event of a plain request, with the object as JSON.
    pub fn set_request_authorization(&mut self, json: &str) {
        let extension = [r#"{"authorization":"#, json, ",", &TRANSFORMED[1..]].concat();
        self.attributes
            .json_extensions
            .insert(OWN_EXTENSION.to_owned(), extension);
    }

    /// Adds an authorizer's response, a JSON object, as the extension `eventgateway.authorization`.
    pub fn set_authorization(&mut self, authorization: &serde_json::Value) {
        let attributes = &mut self.attributes;
        attributes.extensions.remove(OWN_EXTENSION);
        let existing = match attributes.json_extensions.get(OWN_EXTENSION) {
            Some(existing) => existing.as_str(),
            None if attributes.is_transformed => TRANSFORMED,
            None => "{}",
        };
        // A client's extension of this name that is not an object is replaced.
        let mut extension: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(existing).unwrap_or_default();
        extension.insert("authorization".to_owned(), authorization.clone());
        let extension = serde_json::Value::Object(extension).to_string();
        attributes
            .json_extensions
            .insert(OWN_EXTENSION.to_owned(), extension);
    }
}

#[cfg(test)]
mod tests;
