//! Events, which clients emit or nodes create from requests.
//!
//! An event is stored once, and encoded in the format that each function expects: Event Gateway's envelope (CloudEvents
//! 0.1 for typed subscriptions), CloudEvents 1.0 in binary or structured mode, or the raw data. Data is never parsed
//! and reserialized, so numbers stay exact.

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

/// An event. Can be serialized in any format that supports bytes, such as msgpack. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// A random UUID, or the ID that a CloudEvent arrived with.
    pub id: String,
    /// The event's name, such as `user.created`, which CloudEvents calls the type.
    pub event_type: String,
    /// When a node accepted the event, in milliseconds since 1970.
    pub received_at_ms: u64,
    /// The event's data.
    pub data: Payload,
    /// The media type of the data, as the client named it.
    pub data_type: String,
    /// The remaining CloudEvents attributes.
    #[serde(default)]
    pub attributes: Attributes,
}

/// The context attributes of a CloudEvent, besides id, type and media type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The event's source, as a URI reference. Events other than CloudEvents use the path that they were emitted to.
    #[serde(default)]
    pub source: String,
    /// The event's subject within the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When the event occurred, in RFC 3339 format. Defaults to `received_at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The URI of the data's schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_schema: Option<String>,
    /// Extension attributes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extensions: BTreeMap<String, String>,
    /// Extensions that only CloudEvents 0.1 can carry, by name: each is JSON.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub json_extensions: BTreeMap<String, String>,
    /// The version of the event type. CloudEvents 0.1 only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub type_version: Option<String>,
    /// Whether a node converted the event from another format. Only CloudEvents 0.1 exposes this.
    #[serde(default)]
    pub is_transformed: bool,
    /// The compression of the data, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
    /// The chain of invocations that caused the event, unless a client emitted it. Not passed to functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Arc<Chain>>,
}

/// The prefix of the gateway's own event types. Clients can subscribe to them but not emit them.
pub const SYSTEM_PREFIX: &str = "gateway.";

/// The system prefix for typed subscriptions, as in Event Gateway's last versions.
pub const TYPED_SYSTEM_PREFIX: &str = "eventgateway.";

/// The name of events that are HTTP requests.
pub const HTTP: &str = "http";

/// The name of events that run one function and wait for its response.
pub const INVOKE: &str = "invoke";

/// The media type of data that came without one.
pub const DEFAULT_DATA_TYPE: &str = "application/octet-stream";

impl Event {
    /// The `partitionkey` extension, which names the event's group. An empty or null key counts as absent.
    pub fn partition_key(&self) -> Option<&str> {
        let attributes = &self.attributes;
        let json = attributes.json_extensions.get(cloudevents::PARTITION_KEY);
        let json = json.filter(|json| *json != "null");
        let key = attributes
            .extensions
            .get(cloudevents::PARTITION_KEY)
            .or(json);
        key.map(String::as_str).filter(|key| !key.is_empty())
    }

    /// Creates an event with a random ID. `source` is a URI reference.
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

    /// Whether this is a system event.
    pub fn is_system(&self) -> bool {
        self.event_type.starts_with(SYSTEM_PREFIX) || self.is_typed_system()
    }

    /// Whether this is a system event for typed subscriptions.
    pub fn is_typed_system(&self) -> bool {
        self.event_type.starts_with(TYPED_SYSTEM_PREFIX)
    }

    /// When the event occurred, in RFC 3339 format.
    pub fn time(&self) -> String {
        match &self.attributes.time {
            Some(time) => time.clone(),
            None => time::rfc3339(self.received_at_ms),
        }
    }

    /// The event's source. Never empty, as CloudEvents requires.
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
