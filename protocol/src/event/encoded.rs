//! Encodes an event for a function.

use std::borrow::Cow;

use bytes::Bytes;

use super::aws::{eventbridge, s3, sns};
use super::cloudevents::STRUCTURED_TYPE;
use super::lambda_proxy::{Format, Request};
use super::{AwsAccount, Event};
use crate::function::{EventFormat, Function};
use crate::invocation::{AnswerRule, Call};

/// An event in a function's format: the content of its invocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedEvent {
    /// The payload.
    pub payload: Bytes,
    /// The payload's media type.
    pub content_type: String,
    /// How the function is called. The response rule assumes that the caller does not wait for the response.
    pub call: Call,
}

/// Why an event cannot be written in a function's format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unencodable {
    /// The function needs the data as JSON or text, but it cannot be decompressed from this coding.
    #[error(
        "the function's eventFormat requires uncompressed data, but the event's data has the content-encoding \
         \"{0}\" and cannot be decompressed"
    )]
    Compressed(String),
    /// The data does not describe an S3 object.
    #[error("{field} is {value}, expected {expected} for the eventFormat \"s3\"")]
    NoS3Object {
        /// The path of the invalid field.
        field: String,
        /// The field's value, truncated.
        value: String,
        /// A description of valid values.
        expected: &'static str,
    },
}

impl Event {
    /// Encodes the event in a function's format. The data is decompressed unless the function can receive its
    /// `content-encoding`. `is_typed` selects the envelope of typed subscriptions.
    ///
    /// # Errors
    /// Fails if the data cannot be decompressed when necessary, or does not fit the format.
    pub fn encode_for(
        &self,
        function: &Function,
        is_typed: bool,
        account: &AwsAccount,
    ) -> Result<EncodedEvent, Unencodable> {
        let event = if function.takes_compressed_data() {
            Cow::Borrowed(self)
        } else {
            self.plain()
        };
        if let Some(compression) = &event.attributes.compression
            && !function.takes_compressed_data()
        {
            return Err(Unencodable::Compressed(
                compression.coding.as_str().to_owned(),
            ));
        }
        let format = function.event_format();
        if is_typed {
            event.encode_typed(format, account)
        } else {
            event.encode(format, account)
        }
    }

    /// Encodes the event for a typed subscription: the envelope of Event Gateway's last versions is CloudEvents 0.1.
    pub(super) fn encode_typed(
        &self,
        format: EventFormat,
        account: &AwsAccount,
    ) -> Result<EncodedEvent, Unencodable> {
        match format {
            EventFormat::Envelope => Ok(EncodedEvent::envelope(
                self.to_version_01(),
                STRUCTURED_TYPE,
            )),
            _ => self.encode(format, account),
        }
    }

    /// Encodes the event as a CloudEvent in binary mode.
    pub fn encode_binary(&self) -> EncodedEvent {
        self.encode_data(self.to_binary_headers())
    }

    /// Encodes the event in a function's format. `Raw` is its data alone. An event does not have the method, path and headers of
    /// a request; callers that have them add them.
    pub(super) fn encode(
        &self,
        format: EventFormat,
        account: &AwsAccount,
    ) -> Result<EncodedEvent, Unencodable> {
        let json = |payload| EncodedEvent::new(payload, "application/json");
        let request = |format: Format| json(format.encode(&Request::of_event(self, account)));
        Ok(match format {
            EventFormat::Envelope => EncodedEvent::envelope(self.to_envelope(), "application/json"),
            EventFormat::CloudeventsStructured => {
                EncodedEvent::new(self.to_structured(), STRUCTURED_TYPE)
            }
            EventFormat::CloudeventsBinary => self.encode_binary(),
            EventFormat::Raw => self.encode_data(Vec::new()),
            EventFormat::ApigatewayV1 => request(Format::ApigatewayV1),
            EventFormat::ApigatewayV2 => request(Format::ApigatewayV2),
            EventFormat::Alb => request(Format::Alb),
            EventFormat::AlbMultiValue => request(Format::AlbMultiValue),
            EventFormat::Eventbridge => json(eventbridge::encode(self, account)),
            EventFormat::S3 => json(s3::encode(self, account)?),
            EventFormat::Sns => json(sns::encode(self, account)),
        })
    }

    /// Uses the data as the payload, with these headers plus `content-encoding`.
    fn encode_data(&self, headers: Vec<(String, String)>) -> EncodedEvent {
        let mut encoded = EncodedEvent::new(self.data.bare_bytes(&self.data_type), &self.data_type);
        let headers = headers.into_iter();
        let headers = headers.map(|(name, value)| (name, Bytes::from(value)));
        encoded.call.headers = headers.chain(self.content_encoding()).collect();
        encoded
    }
}

impl EncodedEvent {
    fn new(payload: Bytes, content_type: &str) -> Self {
        Self {
            payload,
            content_type: content_type.to_owned(),
            call: Call::default(),
        }
    }

    pub(super) fn envelope(payload: Bytes, content_type: &str) -> Self {
        let mut encoded = Self::new(payload, content_type);
        encoded.call.answer = AnswerRule::Envelope;
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Compression, ContentCoding, Payload};
    use super::*;

    fn check(format: EventFormat, content_type: &str, payload: &str, headers: &[&str]) {
        let data = Payload::Json(Bytes::from_static(b"[1.0]"));
        let event = Event {
            id: "i".into(),
            ..Event::new("a.b", "/p", data, "application/json; charset=utf-8", 0)
        };
        let encoded = event.encode(format, AwsAccount::example()).unwrap();
        assert_eq!(encoded.payload, payload);
        assert_eq!(encoded.content_type, content_type);
        assert!(encoded.call.is_well_formed());
        let written = encoded.call.headers.iter();
        let written: Vec<_> = written
            .map(|(name, value)| format!("{name}: {}", std::str::from_utf8(value).unwrap()))
            .collect();
        assert_eq!(written, headers, "{format:?}");
    }

    #[test]
    fn each_form_has_its_payload_media_type_and_headers() {
        check(
            EventFormat::Envelope,
            "application/json",
            r#"{"event":"a.b","id":"i","receivedAt":0,"data":[1.0],"dataType":"application/json; charset=utf-8"}"#,
            &[],
        );
        check(
            EventFormat::CloudeventsBinary,
            "application/json; charset=utf-8",
            "[1.0]",
            &[
                "ce-specversion: 1.0",
                "ce-id: i",
                "ce-source: /p",
                "ce-type: a.b",
                "ce-time: 1970-01-01T00:00:00.000Z",
            ],
        );
        check(
            EventFormat::CloudeventsStructured,
            "application/cloudevents+json",
            r#"{"specversion":"1.0","id":"i","source":"/p","type":"a.b","time":"1970-01-01T00:00:00.000Z","datacontenttype":"application/json; charset=utf-8","data":[1.0]}"#,
            &[],
        );
        check(
            EventFormat::Raw,
            "application/json; charset=utf-8",
            "[1.0]",
            &[],
        );
    }

    fn function(provider: serde_json::Value, format: &str) -> Function {
        let mut record = provider;
        record["space"] = "default".into();
        record["functionId"] = "f".into();
        record["eventFormat"] = format.into();
        serde_json::from_value(record).unwrap()
    }

    /// Which functions get data as it was sent, with its `content-encoding`, and which get it decompressed.
    #[test]
    fn compressed_data_is_decompressed_unless_its_coding_is_told() {
        use std::io::Write;

        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(b"{\"n\":1.0}").unwrap();
        let sent = Bytes::from(encoder.finish().unwrap());
        let data = Payload::Bytes(sent.clone());
        let mut event = Event::new("a", "/", data, "application/json", 0);
        let coding = ContentCoding::read([&b"gzip"[..]].into_iter()).unwrap();
        event.attributes.compression = Some(Compression {
            coding,
            plain_bytes: Some(9),
        });
        let webhook = || serde_json::json!({"type": "http", "provider": {"url": "http://a/"}});
        let process = |contract: &str| {
            let provider = serde_json::json!({"command": ["x"], "contract": contract});
            serde_json::json!({"type": "process", "provider": provider})
        };
        for (provider, format, is_as_sent) in [
            (webhook(), "raw", true),
            (webhook(), "cloudevents-binary", true),
            (webhook(), "envelope", false),
            (webhook(), "cloudevents-structured", false),
            (process("http"), "raw", true),
            (process("lambda"), "raw", false),
            (process("stdio"), "raw", false),
            (process("stdio"), "cloudevents-binary", false),
        ] {
            let function = function(provider, format);
            let encoded = event
                .encode_for(&function, false, AwsAccount::example())
                .unwrap();
            let headers = &encoded.call.headers;
            let has_encoding = headers.get("content-encoding") == Some(b"gzip");
            assert_eq!(has_encoding, is_as_sent, "{function:?}");
            if is_as_sent {
                assert_eq!(encoded.payload, sent, "{function:?}");
            } else {
                let text = String::from_utf8(encoded.payload.to_vec()).unwrap();
                assert!(text.contains("{\"n\":1.0}"), "{function:?}: {text}");
            }
            // Data that cannot be decompressed still reaches functions that accept it compressed.
            let compression = event
                .attributes
                .compression
                .clone()
                .map(|known| Compression {
                    plain_bytes: None,
                    ..known
                });
            let mut unreadable = event.clone();
            unreadable.attributes.compression = compression;
            let encoded = unreadable.encode_for(&function, false, AwsAccount::example());
            assert_eq!(encoded.is_ok(), is_as_sent, "{function:?}");
        }
        let lambda = function(process("lambda"), "apigateway-v2");
        let encoded = event
            .encode_for(&lambda, false, AwsAccount::example())
            .unwrap();
        let payload: serde_json::Value = serde_json::from_slice(&encoded.payload).unwrap();
        assert_eq!(payload["headers"]["content-encoding"], "gzip");
        assert_eq!(payload["isBase64Encoded"], true);
    }
}
