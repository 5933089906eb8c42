//! Event Gateway's envelope.

use bytes::Bytes;

use super::cloudevents::OWN_EXTENSION;
use super::payload::write_text;
use super::{Event, HTTP};

/// The members of an envelope, except its data.
pub(super) struct Envelope<'a> {
    pub(super) event_type: &'a str,
    pub(super) id: &'a str,
    pub(super) received_at_ms: u64,
    pub(super) data_type: &'a str,
    /// The gateway's own extension, as JSON.
    pub(super) extension: Option<&'a str>,
}

impl Envelope<'_> {
    /// Writes the envelope around its data, for which `write_data` appends about `data_len` bytes of JSON.
    pub(super) fn write(&self, data_len: usize, write_data: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let texts_len = self.event_type.len() + self.id.len() + self.data_type.len();
        // Growing the buffer after the data was written would copy the data again.
        let extension_len = self.extension.map_or(0, |extension| extension.len() + 32);
        let mut json = Vec::with_capacity(data_len + texts_len + extension_len + 96);
        json.extend_from_slice(br#"{"event":"#);
        write_text(self.event_type, &mut json);
        json.extend_from_slice(br#","id":"#);
        write_text(self.id, &mut json);
        json.extend_from_slice(br#","receivedAt":"#);
        json.extend_from_slice(self.received_at_ms.to_string().as_bytes());
        json.extend_from_slice(br#","data":"#);
        write_data(&mut json);
        json.extend_from_slice(br#","dataType":"#);
        write_text(self.data_type, &mut json);
        if let Some(extension) = self.extension {
            json.extend_from_slice(br#","extensions":{"#);
            write_text(OWN_EXTENSION, &mut json);
            json.push(b':');
            json.extend_from_slice(extension.as_bytes());
            json.push(b'}');
        }
        json.push(b'}');
        json.into()
    }
}

impl Event {
    /// Writes the event as Event Gateway's functions expect it: `event`, `id`, `receivedAt`, `data` and `dataType`. An
    /// authorized request also has `extensions`, which holds the authorizer's response.
    pub fn to_envelope(&self) -> Bytes {
        let extension = self.attributes.json_extensions.get(OWN_EXTENSION);
        // Functions may trust this extension, so include it only in `http` events, where clients cannot set it.
        let extension = extension.filter(|_| self.event_type == HTTP);
        let envelope = Envelope {
            event_type: &self.event_type,
            id: &self.id,
            received_at_ms: self.received_at_ms,
            data_type: &self.data_type,
            extension: extension.map(String::as_str),
        };
        let plain = self.plain();
        envelope.write(plain.data.json_len(), |json| plain.data.write_json(json))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Payload;
    use super::*;

    fn check(data: Payload, data_type: &str, expected_data: &str) {
        let event = Event {
            id: "i".into(),
            ..Event::new("a.b\"c", "/", data, data_type, 1_700_000_000_001)
        };
        let expected = format!(
            r#"{{"event":"a.b\"c","id":"i","receivedAt":1700000000001,"data":{expected_data},"dataType":"{data_type}"}}"#
        );
        assert_eq!(event.to_envelope(), expected);
    }

    /// The order of the fields matches Event Gateway's.
    #[test]
    fn the_envelope_has_exactly_five_members() {
        let json = |text: &'static str| Payload::Json(Bytes::from_static(text.as_bytes()));
        check(json(r#"{"n":1.10}"#), "application/json", r#"{"n":1.10}"#);
        check(json("null"), "application/json; charset=utf-8", "null");
        check(
            Payload::Bytes(Bytes::from_static(b"hi")),
            "text/plain",
            r#""aGk=""#,
        );
        check(
            Payload::Bytes(Bytes::new()),
            "application/octet-stream",
            r#""""#,
        );
    }

    #[test]
    fn a_request_that_was_authorized_says_so() {
        let envelope = |event_type: &str| -> serde_json::Value {
            let data = Payload::Json(Bytes::from_static(b"{}"));
            let mut event = Event::new(event_type, "/", data, "application/json", 1);
            event.set_authorization(&serde_json::json!({"principalId": "me"}));
            serde_json::from_slice(&event.to_envelope()).unwrap()
        };
        let extension = &envelope("http")["extensions"]["eventgateway"];
        assert_eq!(extension["authorization"]["principalId"], "me");
        assert!(envelope("user.created").get("extensions").is_none());
    }
}
