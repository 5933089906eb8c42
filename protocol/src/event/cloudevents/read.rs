//! Reads CloudEvents 1.0 and 0.1 from HTTP requests. Every error names the invalid attribute.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::super::payload::is_json;
use super::super::time::is_rfc3339;
use super::super::{Attributes, Event, Payload};
use super::{BATCH_TYPE, HEADER_PREFIX, PARTITION_KEY, STRUCTURED_TYPE, version01};

/// The way a request carries CloudEvents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Attributes are headers, the body is the data.
    Binary,
    /// Binary mode of version 0.1.
    BinaryVersion01,
    /// The body is one event as JSON.
    Structured,
    /// The body is a list of events as JSON.
    Batch,
}

/// Why a CloudEvent is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The body is not JSON, or JSON of another kind.
    #[error("CloudEvent is not valid: the body is not {expected}")]
    Body {
        /// A description of the expected body.
        expected: &'static str,
    },
    /// An attribute is missing or wrong.
    #[error("CloudEvent is not valid: {attribute} {why}")]
    Attribute {
        /// The attribute's name in the request.
        attribute: String,
        /// What is wrong with the attribute.
        why: &'static str,
    },
    /// A version 0.1 event has missing or invalid attributes, listed one per line.
    #[error("CloudEvent doesn't validate: {0}")]
    Fields(String),
    /// The format of the events is not JSON.
    #[error("CloudEvent is not valid: the format {0} is not supported, only JSON is")]
    Format(String),
    /// One event of a batch is wrong.
    #[error("event {index} of the batch: {why}")]
    InBatch {
        /// The event's zero-based position.
        index: usize,
        /// What is wrong with the event.
        why: Box<Invalid>,
    },
}

impl Mode {
    /// Detects the mode of a request from its content type and lower-case header `names`. Returns `None` if it carries
    /// no CloudEvent.
    ///
    /// # Errors
    /// Fails if the events are in a format other than JSON.
    pub fn of<'a>(
        content_type: Option<&str>,
        names: impl Iterator<Item = &'a str>,
    ) -> Result<Option<Self>, Invalid> {
        let essence = content_type.map_or_default(crate::media_type::essence);
        if essence.eq_ignore_ascii_case(STRUCTURED_TYPE) {
            return Ok(Some(Self::Structured));
        }
        if essence.eq_ignore_ascii_case(BATCH_TYPE) {
            return Ok(Some(Self::Batch));
        }
        let start = essence.get(..23).unwrap_or_default();
        if start.eq_ignore_ascii_case("application/cloudevents") {
            return Err(Invalid::Format(essence.to_owned()));
        }
        // Any required attribute is enough to identify a CloudEvent, so that errors can name the missing ones.
        let mut mode = None;
        for name in names {
            match name {
                "ce-specversion" => return Ok(Some(Self::Binary)),
                "ce-id" | "ce-source" | "ce-type" => mode = mode.or(Some(Self::Binary)),
                name if version01::is_own_header(name) => mode = Some(Self::BinaryVersion01),
                _ => {}
            }
        }
        Ok(mode)
    }
}

/// Reads an event in binary mode. `headers` are names in lower case with their values.
///
/// # Errors
/// When an attribute is missing or wrong, or data with a JSON media type is not valid JSON.
pub fn read_binary<'a>(
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    content_type: Option<&str>,
    body: Bytes,
    received_at_ms: u64,
) -> Result<Event, Invalid> {
    let mut parsed = ParsedAttributes::default();
    for (header, value) in headers {
        if let Some(name) = header.strip_prefix(HEADER_PREFIX) {
            let value = if name == PARTITION_KEY {
                read_partition_key(value)
            } else {
                decode_value(value).ok_or_else(|| invalid(header, "is not valid UTF-8"))?
            };
            parsed.set(name, value, header)?;
        }
    }
    let data = binary_data(content_type, body.clone())
        .or_else(|invalid| unquoted_string(&body).ok_or(invalid))?;
    let data_type = content_type.unwrap_or_default();
    parsed.event(HEADER_PREFIX, data, data_type, received_at_ms)
}

/// Reads the header `ce-partitionkey`, which may have any value.
pub fn read_partition_key(value: &[u8]) -> String {
    decode_value(value).unwrap_or_else(|| value.escape_ascii().to_string())
}

/// The data of an event in binary mode.
pub(super) fn binary_data(content_type: Option<&str>, body: Bytes) -> Result<Payload, Invalid> {
    let expected = "valid JSON, as its content type says";
    Payload::parse(content_type, body).map_err(|_| Invalid::Body { expected })
}

/// Reads a string as the JavaScript SDK sends it: with a JSON media type, but without quotes. `None` for a malformed
/// object.
fn unquoted_string(body: &[u8]) -> Option<Payload> {
    let text = std::str::from_utf8(body).ok()?;
    let json = serde_json::to_vec(text).ok()?;
    (!text.trim_start().starts_with('{')).then(|| Payload::Json(json.into()))
}

/// Reads an event in structured mode.
///
/// # Errors
/// When the body is not a JSON object, or an attribute is missing or wrong.
pub fn read_structured(body: &Bytes, received_at_ms: u64) -> Result<Event, Invalid> {
    let expected = "a JSON object";
    let members: BTreeMap<Cow<'_, str>, &RawValue> =
        serde_json::from_slice(body).map_err(|_| Invalid::Body { expected })?;
    if version01::has_version_01_members(&members) {
        return version01::read_members(&members, body, received_at_ms);
    }
    let mut parsed = ParsedAttributes::default();
    let mut data = None;
    let mut data_base64 = None;
    let mut data_type = None;
    for (name, value) in members {
        match &*name {
            "data" => data = Some(value),
            "data_base64" => data_base64 = Some(value),
            _ => {
                let Some(value) = attribute_text(&name, value)? else {
                    continue;
                };
                if name == "datacontenttype" {
                    data_type = Some(value);
                } else {
                    parsed.set(&name, value, &name)?;
                }
            }
        }
    }
    // Data without a media type is JSON.
    let data_type = data_type.unwrap_or_else(|| "application/json".to_owned());
    let data = match (data, data_base64) {
        (Some(_), Some(_)) => return Err(invalid("data_base64", "is set together with data")),
        (_, Some(text)) => from_base64(text, &data_type)?,
        (Some(json), None) => from_json(json, &data_type, body),
        (None, None) => Payload::Bytes(Bytes::new()),
    };
    parsed.event("", data, &data_type, received_at_ms)
}

/// Reads a batch of events, which may be empty.
///
/// # Errors
/// Rejects the whole batch if the body is not a JSON array or any event is invalid.
pub fn read_batch(body: &Bytes, received_at_ms: u64) -> Result<Vec<Event>, Invalid> {
    let expected = "a JSON array";
    let events: Vec<&RawValue> =
        serde_json::from_slice(body).map_err(|_| Invalid::Body { expected })?;
    let read_event = |(index, event): (usize, &RawValue)| {
        let event = body.slice_ref(event.get().as_bytes());
        read_structured(&event, received_at_ms).map_err(|why| Invalid::InBatch {
            index,
            why: Box::new(why),
        })
    };
    events.into_iter().enumerate().map(read_event).collect()
}

/// The attributes read so far.
#[derive(Default)]
struct ParsedAttributes {
    spec_version: Option<String>,
    id: Option<String>,
    event_type: Option<String>,
    source: Option<String>,
    attributes: Attributes,
}

impl ParsedAttributes {
    /// Sets one attribute. Errors refer to it as `label`, its name in the request.
    fn set(&mut self, name: &str, value: String, label: &str) -> Result<(), Invalid> {
        // Extensions may be empty; attributes of the specification may not.
        let is_standard = matches!(
            name,
            "specversion" | "id" | "type" | "source" | "subject" | "dataschema"
        );
        if is_standard && value.is_empty() {
            return Err(invalid(label, "is empty"));
        }
        let slot = match name {
            "specversion" => &mut self.spec_version,
            "id" => &mut self.id,
            "type" => &mut self.event_type,
            "source" => &mut self.source,
            "subject" => &mut self.attributes.subject,
            "dataschema" => &mut self.attributes.data_schema,
            "time" if !is_rfc3339(&value) => {
                return Err(invalid(label, "is not an RFC 3339 time"));
            }
            "time" => &mut self.attributes.time,
            "datacontenttype" => {
                return Err(invalid(
                    label,
                    "is not allowed in binary mode: use the Content-Type header",
                ));
            }
            // In structured mode, an extension with one of these names would be mistaken for the data.
            "data" | "data_base64" => return Err(invalid(label, "is not an attribute name")),
            _ => {
                let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
                if name.is_empty() || !name.bytes().all(is_name) {
                    return Err(invalid(
                        label,
                        "is not an attribute name: expected only letters a to z and digits",
                    ));
                }
                self.attributes.extensions.insert(name.to_owned(), value);
                return Ok(());
            }
        };
        match slot.replace(value) {
            None => Ok(()),
            Some(_) => Err(invalid(label, "is set twice")),
        }
    }

    fn event(
        self,
        prefix: &str,
        data: Payload,
        data_type: &str,
        received_at_ms: u64,
    ) -> Result<Event, Invalid> {
        let required = |value: Option<String>, name: &str| {
            value.ok_or_else(|| invalid(&format!("{prefix}{name}"), "is missing"))
        };
        if required(self.spec_version, "specversion")? != "1.0" {
            let name = format!("{prefix}specversion");
            return Err(invalid(&name, "is not supported, expected 1.0"));
        }
        Ok(Event {
            id: required(self.id, "id")?,
            event_type: required(self.event_type, "type")?,
            received_at_ms,
            data,
            data_type: data_type.to_owned(),
            attributes: Attributes {
                source: required(self.source, "source")?,
                ..self.attributes
            },
        })
    }
}

pub(super) fn invalid(attribute: &str, why: &'static str) -> Invalid {
    Invalid::Attribute {
        attribute: attribute.to_owned(),
        why,
    }
}

/// The text of an attribute in JSON; `None` for null, which counts as absent.
fn attribute_text(name: &str, value: &RawValue) -> Result<Option<String>, Invalid> {
    let text = value.get();
    let is_integer = || text.parse::<i32>().is_ok();
    match text.as_bytes().first() {
        Some(b'n') => Ok(None),
        // Never reject an event because of the type of its partition key.
        _ if name == PARTITION_KEY => Ok(Some(
            serde_json::from_str(text).unwrap_or_else(|_| text.to_owned()),
        )),
        Some(b'"') => serde_json::from_str(text)
            .map(Some)
            .map_err(|_| invalid(name, "is not a valid string")),
        Some(b't' | b'f') => Ok(Some(text.to_owned())),
        Some(_) if is_integer() => Ok(Some(text.to_owned())),
        _ => Err(invalid(name, "is not a string, boolean or integer")),
    }
}

/// The data of the member `data`. A string is the data itself, unless the media type is JSON.
fn from_json(json: &RawValue, data_type: &str, body: &Bytes) -> Payload {
    match serde_json::from_str::<String>(json.get()) {
        Ok(text) if !is_json(data_type) => Payload::Bytes(text.into()),
        _ => Payload::Json(body.slice_ref(json.get().as_bytes())),
    }
}

fn from_base64(text: &RawValue, data_type: &str) -> Result<Payload, Invalid> {
    let invalid = || invalid("data_base64", "is not valid base64");
    let text: Cow<'_, str> = serde_json::from_str(text.get()).map_err(|_| invalid())?;
    let bytes = base64::engine::general_purpose::STANDARD.decode(text.as_bytes());
    let bytes = Bytes::from(bytes.map_err(|_| invalid())?);
    // With a JSON media type, invalid JSON stays bytes: the sender chose to send bytes.
    let data = Payload::parse(Some(data_type), bytes.clone());
    Ok(data.unwrap_or(Payload::Bytes(bytes)))
}

/// The text of a header, without quotes around it and with `%XX` decoded; `None` when it is not UTF-8.
fn decode_value(value: &[u8]) -> Option<String> {
    let value = match value {
        [b'"', inner @ .., b'"'] => inner,
        value => value,
    };
    String::from_utf8(percent_encoding::percent_decode(value).collect()).ok()
}
