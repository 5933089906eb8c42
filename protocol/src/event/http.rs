//! The data of events that are HTTP requests.

use std::borrow::Cow;

use bytes::Bytes;

use super::envelope::Envelope;
use super::payload::write_text;
use super::{EncodedEvent, HTTP, Payload};

/// The request carried by an `http` event. Names are unique within each list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpData<'a> {
    /// Headers by name in lower case; repeated ones joined by `, `. Without `Host`.
    pub headers: Vec<(&'a str, Cow<'a, str>)>,
    /// Query parameters in order of first appearance, each with its values in order.
    pub query: Vec<(String, Vec<String>)>,
    /// The body.
    pub body: Payload,
    /// The `Host` header.
    pub host: &'a str,
    /// The path, decoded.
    pub path: &'a str,
    /// The method.
    pub method: &'a str,
    /// The parameters of the route, with their values as the path has them; `None` for the route `/`.
    pub params: Option<Vec<(String, String)>>,
}

impl HttpData<'_> {
    /// Serializes the request as a JSON object with exactly these fields.
    pub fn to_payload(&self) -> Payload {
        let mut json = Vec::with_capacity(self.estimate_json_len());
        self.write_json(&mut json);
        Payload::Json(Bytes::from(json))
    }

    /// Encodes the request as the envelope of an `http` event. Building an [`Event`](super::Event) first gives the same
    /// result, but copies the body twice.
    pub fn encode_envelope(&self, id: &str, received_at_ms: u64, data_type: &str) -> EncodedEvent {
        let envelope = Envelope {
            event_type: HTTP,
            id,
            received_at_ms,
            data_type,
            extension: None,
        };
        let json = envelope.write(self.estimate_json_len(), |json| self.write_json(json));
        EncodedEvent::envelope(json, "application/json")
    }

    /// Includes every part of the request, because growing the buffer would copy the body again.
    fn estimate_json_len(&self) -> usize {
        let headers = self.headers.iter();
        let headers = headers.map(|(name, text)| name.len() + text.len());
        let query = self.query.iter();
        let query = query.flat_map(|(name, values)| values.iter().chain([name]));
        let params = self.params.iter().flatten();
        let params = params.map(|(name, text)| name.len() + text.len());
        let members = headers.chain(query.map(String::len)).chain(params);
        let members_len: usize = members.map(|len| len + 8).sum();
        self.body.json_len() + members_len + self.host.len() + self.path.len() + 256
    }

    fn write_json(&self, json: &mut Vec<u8>) {
        json.extend_from_slice(br#"{"headers":{"#);
        for (index, (name, text)) in self.headers.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            let start = json.len() + 1;
            write_text(name, json);
            capitalize_header(&mut json[start..]);
            json.push(b':');
            write_text(text, json);
        }
        json.push(b'}');
        json.extend_from_slice(br#","query":"#);
        write_object(&self.query, json, |values, json| {
            json.push(b'[');
            for (index, value) in values.iter().enumerate() {
                if index > 0 {
                    json.push(b',');
                }
                write_text(value, json);
            }
            json.push(b']');
        });
        json.extend_from_slice(br#","body":"#);
        self.body.write_json(json);
        for (name, text) in [
            (br#","host":"#.as_slice(), &self.host),
            (br#","path":"#, &self.path),
            (br#","method":"#, &self.method),
        ] {
            json.extend_from_slice(name);
            write_text(text, json);
        }
        json.extend_from_slice(br#","params":"#);
        match &self.params {
            Some(params) => write_object(params, json, |text, json| write_text(text, json)),
            None => json.extend_from_slice(b"null"),
        }
        json.push(b'}');
    }
}

/// Converts a header name to Go's canonical form, such as `X-Request-Id`.
pub fn capitalize_header(name: &mut [u8]) {
    for word in name.split_mut(|letter| *letter == b'-') {
        if let Some(first) = word.first_mut() {
            first.make_ascii_uppercase();
        }
    }
}

fn write_object<T>(
    members: &[(String, T)],
    json: &mut Vec<u8>,
    write_value: impl Fn(&T, &mut Vec<u8>),
) {
    json.push(b'{');
    for (index, (name, value)) in members.iter().enumerate() {
        if index > 0 {
            json.push(b',');
        }
        write_text(name, json);
        json.push(b':');
        write_value(value, json);
    }
    json.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::super::{AwsAccount, Event};
    use super::*;
    use crate::function::EventFormat;

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        let pairs = pairs.iter();
        pairs
            .map(|(name, text)| ((*name).into(), (*text).into()))
            .collect()
    }

    /// The order of the fields matches Event Gateway's.
    #[test]
    fn data_of_http_events_has_exactly_seven_members() {
        let data = HttpData {
            headers: vec![("accept", "a, b".into()), ("x-\"Q\"", "é".into())],
            query: vec![("q".into(), vec!["1".into(), String::new()])],
            body: Payload::Json(Bytes::from_static(b"[1.0]")),
            host: "example.com:4000",
            path: "/a b",
            method: "POST",
            params: Some(pairs(&[("id", "a%2Fb"), ("b", "")])),
        };
        let expected = r#"{"headers":{"Accept":"a, b","X-\"Q\"":"é"},"query":{"q":["1",""]},"body":[1.0],"host":"example.com:4000","path":"/a b","method":"POST","params":{"id":"a%2Fb","b":""}}"#;
        assert_eq!(data.to_payload().bytes(), expected);
        let bare = HttpData {
            headers: Vec::new(),
            query: Vec::new(),
            body: Payload::Bytes(Bytes::new()),
            params: None,
            ..data
        };
        let expected = r#"{"headers":{},"query":{},"body":"","host":"example.com:4000","path":"/a b","method":"POST","params":null}"#;
        assert_eq!(bare.to_payload().bytes(), expected);
    }

    fn request_with(body: Payload, text: &str) -> HttpData<'_> {
        HttpData {
            headers: vec![("cookie", text.into())],
            query: vec![(text.into(), vec![text.into(), text.into()])],
            body,
            host: text,
            path: text,
            method: "POST",
            params: Some(pairs(&[(text, text)])),
        }
    }

    #[test]
    fn envelope_of_a_request_equals_the_envelope_of_its_event() {
        for (body, data_type) in [
            (Payload::Json(r#"[{"n": 1.0}]"#.into()), "application/json"),
            (Payload::Bytes("text".into()), "text/plain; a=\"b\""),
            (Payload::Bytes(Bytes::new()), "application/json"),
        ] {
            let data = request_with(body, "a\"é");
            let event = Event::new(HTTP, "/", data.to_payload(), data_type, 7);
            let expected = event.encode(EventFormat::Envelope, AwsAccount::example());
            assert_eq!(Ok(data.encode_envelope(&event.id, 7, data_type)), expected);
        }
    }

    #[test]
    fn estimated_length_covers_every_part_of_a_request() {
        let long = "a".repeat(1_000);
        let data = request_with(Payload::Bytes(long.clone().into()), &long);
        assert!(data.to_payload().bytes().len() <= data.estimate_json_len());
    }
}
