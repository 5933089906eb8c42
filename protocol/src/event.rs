//! An event on its way to functions: a client emitted it, or a node made it from a request.
//!
//! An event is stored once and encoded in the format of each function: Event Gateway's envelope, which for typed subscriptions is
//! CloudEvents 0.1, CloudEvents 1.0 in its binary or structured mode, or its data as it was sent. Data is never parsed into values
//! and back, so numbers stay exact.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::invocation::Chain;

mod aws;
pub mod cloudevents;
mod compression;
mod content_coding;
mod encoded;
mod envelope;
pub mod http;
pub mod lambda_proxy;
mod payload;
mod time;

pub use self::http::{HttpData, capitalize_header};
pub use aws::AwsAccount;
pub use compression::Compression;
pub use content_coding::{ContentCoding, DecompressError};
pub use encoded::{EncodedEvent, Unencodable};
pub use payload::{MalformedJson, Payload, is_json};
pub use time::rfc3339;

/// One event. Serialises with any format that has bytes, msgpack among them; fields of a later version are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its id: a random UUID, or the one a CloudEvent came with.
    pub id: String,
    /// Its name, such as `user.created`; CloudEvents calls it the type.
    pub event_type: String,
    /// When a node accepted it, in milliseconds since 1970.
    pub received_at_ms: u64,
    /// Its data.
    pub data: Payload,
    /// The media type of the data, as the client named it.
    pub data_type: String,
    /// Its other attributes of CloudEvents.
    #[serde(default)]
    pub attributes: Attributes,
}

/// The context attributes of a CloudEvent, besides id, type and media type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// Where it happened: a URI reference. For an event that is no CloudEvent, the path it was emitted to.
    #[serde(default)]
    pub source: String,
    /// What it is about, within the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When it happened, as RFC 3339; when absent, `received_at_ms` counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The schema of its data: a URI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_schema: Option<String>,
    /// Extension attributes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extensions: BTreeMap<String, String>,
    /// Extensions that only CloudEvents 0.1 can carry, by name: each is JSON.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub json_extensions: BTreeMap<String, String>,
    /// The version of its type, which only CloudEvents 0.1 has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub type_version: Option<String>,
    /// Whether a node made it from something that was no CloudEvent; only CloudEvents 0.1 shows this.
    #[serde(default)]
    pub is_transformed: bool,
    /// How its data is compressed, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
    /// What led to it, unless a client emitted it. Functions do not get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Arc<Chain>>,
}

/// The prefix of the gateway's own event types. Clients can subscribe to them but not emit them.
pub const SYSTEM_PREFIX: &str = "gateway.";

/// The same in Event Gateway's last versions, for typed subscriptions.
pub const TYPED_SYSTEM_PREFIX: &str = "eventgateway.";

/// The name of events that are HTTP requests.
pub const HTTP: &str = "http";

/// The name of events that run one function and wait for its answer.
pub const INVOKE: &str = "invoke";

/// The media type of data that came without one.
pub const DEFAULT_DATA_TYPE: &str = "application/octet-stream";

impl Event {
    /// Makes an event with a random id. `source` is where it happened, a URI reference.
    pub fn new(
        event_type: impl Into<String>,
        source: impl Into<String>,
        data: Payload,
        data_type: impl Into<String>,
        received_at_ms: u64,
    ) -> Self {
        Self {
            id: uuid::Uuid::new_v4().to_string(),
            event_type: event_type.into(),
            received_at_ms,
            data,
            data_type: data_type.into(),
            attributes: Attributes {
                source: source.into(),
                is_transformed: true,
                ..Attributes::default()
            },
        }
    }

    /// Makes an event whose data is JSON that this node wrote, such as a system event.
    pub fn of_json(
        event_type: impl Into<String>,
        source: impl Into<String>,
        data: &impl Serialize,
        received_at_ms: u64,
    ) -> Self {
        let data = serde_json::to_vec(data).expect("data that a node generates has a JSON form");
        let data = Payload::Json(data.into());
        Self::new(event_type, source, data, "application/json", received_at_ms)
    }

    /// Whether it is a system event of the gateway.
    pub fn is_system(&self) -> bool {
        self.event_type.starts_with(SYSTEM_PREFIX) || self.is_typed_system()
    }

    /// Whether it is a system event of the gateway for typed subscriptions.
    pub fn is_typed_system(&self) -> bool {
        self.event_type.starts_with(TYPED_SYSTEM_PREFIX)
    }

    /// When it happened, as RFC 3339.
    pub fn time(&self) -> String {
        match &self.attributes.time {
            Some(time) => time.clone(),
            None => time::rfc3339(self.received_at_ms),
        }
    }

    /// Where it happened; never empty, as CloudEvents requires.
    pub fn source(&self) -> &str {
        match self.attributes.source.as_str() {
            "" => "/",
            source => source,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// An event as version 0.1.0 wrote it before events could be compressed.
    const STORED: &[u8] = b"\x86\xa2id\xa2e1\xaaevent_type\xacuser.created\xaereceived_at_ms\xcf\x00\x00\x01\x8b\xcf\xe5h{\xa4data\x81\xa4json\xc4\x09{\"n\":1.0}\xa9data_type\xb0application/json\xaaattributes\x83\xa6source\xa6/users\xaaextensions\x81\xa6tenant\xa3a b\xaeis_transformed\xc3";

    #[test]
    fn a_stored_event_of_an_earlier_version_is_read() {
        let event: Event = rmp_serde::from_slice(STORED).expect("the stored event is readable");
        assert_eq!(
            event.data,
            Payload::Json(Bytes::from_static(b"{\"n\":1.0}"))
        );
        assert_eq!(event.attributes.compression, None);
        assert_eq!(event.attributes.extensions["tenant"], "a b");
        let written = rmp_serde::to_vec_named(&event).expect("the event has a msgpack form");
        assert_eq!(written, STORED, "a node of that version reads it too");
    }

    #[test]
    fn an_event_survives_a_queue() {
        let mut event = Event::new(
            "user.created",
            "/users",
            Payload::Json(Bytes::from_static(b"{\"n\":1e400}")),
            "application/json",
            1_700_000_000_123,
        );
        event
            .attributes
            .extensions
            .insert("tenant".into(), "a b".into());
        for data in [
            event.data.clone(),
            Payload::Bytes(Bytes::from_static(b"\xff\x00")),
        ] {
            let event = Event {
                data,
                ..event.clone()
            };
            let stored = rmp_serde::to_vec_named(&event).unwrap();
            assert_eq!(rmp_serde::from_slice::<Event>(&stored).unwrap(), event);
        }
    }

    #[test]
    fn json_event_keeps_its_data_in_the_envelope() {
        let event = Event::of_json("gateway.info", "/", &serde_json::json!({"a": 1}), 5);
        assert!(event.is_system());
        let envelope: serde_json::Value = serde_json::from_slice(&event.to_envelope()).unwrap();
        assert_eq!(envelope["data"], serde_json::json!({"a": 1}));
        assert_eq!(envelope["dataType"], "application/json");
    }
}
