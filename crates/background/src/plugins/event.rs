//! Presents a non-HTTP event to plugins, which may replace its data.

use base64::Engine;
use bytes::Bytes;
use plugins::Subject;
use protocol::Event;
use protocol::event::{Payload, is_json};
use serde_json::value::RawValue;

use super::SystemEventDetails;

/// An event, and the stage it is at.
#[derive(Debug)]
pub struct EventSubject<'a> {
    pub event: &'a mut Event,
    /// The content of the plugin's input besides the event.
    pub about: SystemEventDetails<'a>,
}

impl Subject for EventSubject<'_> {
    fn to_json(&self) -> Bytes {
        self.about.write(&self.event.to_envelope())
    }

    fn replace_data(&mut self, data: &RawValue) -> Result<(), String> {
        let is_json = match &self.event.plain().data {
            Payload::Json(_) => true,
            Payload::Bytes(bytes) => bytes.is_empty() && is_json(&self.event.data_type),
        };
        let bytes = read_data(data, is_json)?;
        self.event.attributes.compression = None;
        self.event.data = if is_json {
            Payload::Json(bytes)
        } else {
            Payload::Bytes(bytes)
        };
        Ok(())
    }
}

/// Decodes data that a plugin returned. JSON is taken as is, and anything else must be a base64 string.
///
/// # Errors
/// Fails if non-JSON data is not valid base64.
pub fn read_data(data: &RawValue, is_json: bool) -> Result<Bytes, String> {
    if is_json {
        return Ok(Bytes::copy_from_slice(data.get().as_bytes()));
    }
    let expected = "data must be a base64 string unless its media type is JSON";
    let text: String = serde_json::from_str(data.get()).map_err(|_| expected.to_owned())?;
    let bytes = base64::engine::general_purpose::STANDARD.decode(text);
    bytes.map(Bytes::from).map_err(|_| expected.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(original: &'static [u8], data_type: &str, data: &str, expected: Result<Payload, ()>) {
        let original = Payload::parse(Some(data_type), Bytes::from_static(original)).unwrap();
        let mut event = Event::new("a.b", "/", original.clone(), data_type, 0);
        let about = SystemEventDetails::Received {
            path: "/",
            headers: Vec::new(),
        };
        let mut subject = EventSubject {
            event: &mut event,
            about,
        };
        let changed = subject.replace_data(serde_json::from_str(data).unwrap());
        assert_eq!(changed.is_ok(), expected.is_ok(), "{data}");
        assert_eq!(event.data, expected.unwrap_or(original), "{data}");
    }

    #[test]
    fn plugin_data_is_read_in_same_encoding() {
        let json = |text: &'static str| Ok(Payload::Json(Bytes::from_static(text.as_bytes())));
        let bytes = |text: &'static str| Ok(Payload::Bytes(Bytes::from_static(text.as_bytes())));
        let of_json = "application/json";
        check(b"[1]", of_json, r#"{"n": 1e400}"#, json(r#"{"n": 1e400}"#));
        check(b"", of_json, "[2]", json("[2]"));
        check(b"a", "text/plain", r#""Yg==""#, bytes("b"));
        check(b"", "text/plain", r#""""#, bytes(""));
        check(b"a", "text/plain", r#""no base64""#, Err(()));
        check(b"a", "text/plain", "{}", Err(()));
    }
}
