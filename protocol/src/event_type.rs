//! The record of an event type: a kind of event for typed subscriptions, and the function that authorizes its delivery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::event::{SYSTEM_PREFIX, TYPED_SYSTEM_PREFIX};
use crate::id::{FunctionId, Space};
use crate::json::{UnknownField, read_fields, read_object, reject_mistakes};
use crate::record::Record;
use crate::subscription::EventType;

/// A registered event type. Responses omit fields that are not set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventTypeRecord {
    /// The event type's space.
    #[schema(required = false)]
    pub space: Space,
    /// The name within the space. Patterns are not allowed.
    #[schema(required = false)]
    pub name: EventType,
    /// The function of the space that authorizes an event of this type before it is delivered to a typed subscription.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorizer_id: Option<FunctionId>,
    /// User-defined key-value pairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
}

impl Record for EventTypeRecord {
    const PREFIX: &'static str = "eventtypes/";
    const NOUN: &'static str = "Event Type";
    type Id = EventType;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> EventType {
        self.name.clone()
    }
}

/// Why an event type is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// Validation failed. Holds the text after `Validation error: `.
    #[error("{0}")]
    Validation(String),
    /// The id of the authorizer is not a valid function id.
    #[error("Authorizer function doesn't exists.")]
    UnknownAuthorizer,
}

/// A record as a client sends it; its space is ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawEventType {
    name: Option<String>,
    authorizer_id: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
}

impl EventTypeRecord {
    /// Reads and checks a record. `name` comes from the URL of an update and replaces the body's.
    ///
    /// # Errors
    /// [`Invalid`], with one line for each invalid field.
    pub fn parse(space: &str, name: Option<&str>, body: &[u8]) -> Result<Self, Invalid> {
        let record = read_object(body, &["metadata"]).map_err(Invalid::Validation)?;
        reject_mistakes(&UnknownField::all::<Self>(&record, "")).map_err(Invalid::Validation)?;
        let sent: RawEventType = read_fields(record).map_err(Invalid::Validation)?;
        let name = name.map_or_else(|| sent.name.unwrap_or_default(), str::to_owned);
        let mut lines = Vec::new();
        let mut add = |field: &str, tag: &str| {
            lines.push(format!(
                "Key: 'Type.{field}' Error:Field validation for '{field}' failed on the '{tag}' tag"
            ));
        };
        let space: Result<Space, _> = space.parse();
        if let Err(error) = &space {
            add("Space", error.tag);
        }
        let parsed: Result<EventType, _> = name.parse();
        match &parsed {
            Ok(parsed) if parsed.pattern_prefix().is_none() => {}
            Ok(_) => add("Name", "eventType"),
            Err(error) if error.tag == "required" => add("Name", error.tag),
            Err(_) => add("Name", "eventType"),
        }
        let (Ok(space), Ok(name), true) = (space, parsed, lines.is_empty()) else {
            return Err(Invalid::Validation(lines.join("\n")));
        };
        if name.is_http() || name.is_invoke() {
            let why = format!(
                "name is {name}, which is reserved for subscriptions with the event field; for HTTP requests, \
                 use the event type http.request"
            );
            return Err(Invalid::Validation(why));
        }
        if name.as_str().starts_with(SYSTEM_PREFIX) {
            let why = format!(
                "name is {name}, which is reserved; the types of system events begin with \"{TYPED_SYSTEM_PREFIX}\""
            );
            return Err(Invalid::Validation(why));
        }
        let authorizer_id = match sent.authorizer_id {
            Some(id) => Some(id.parse().map_err(|_| Invalid::UnknownAuthorizer)?),
            None => None,
        };
        if authorizer_id.is_some() && name.as_str().starts_with(TYPED_SYSTEM_PREFIX) {
            let why = format!(
                "authorizerId is set, but {name} is a system event and needs no authorization"
            );
            return Err(Invalid::Validation(why));
        }
        Ok(Self {
            space,
            name,
            authorizer_id,
            metadata: sent.metadata.filter(|metadata| !metadata.is_empty()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parses_to(body: &str, expected: &str) {
        let record = EventTypeRecord::parse("default", None, body.as_bytes());
        let record = record.unwrap_or_else(|error| panic!("{body}: {error}"));
        let text = serde_json::to_string(&record).unwrap();
        assert_eq!(text, expected, "{body}");
        let read: EventTypeRecord = serde_json::from_str(&text).unwrap();
        assert_eq!(read, record);
    }

    fn refuses(body: &str, expected: &str) {
        let error = EventTypeRecord::parse("default", None, body.as_bytes()).expect_err(body);
        assert!(error.to_string().starts_with(expected), "{body}: {error}");
    }

    #[test]
    fn event_type_accepts_authorizer_and_metadata() {
        parses_to(
            r#"{"name":"user.created","space":"x","more":1,"authorizerId":null,"metadata":{}}"#,
            r#"{"space":"default","name":"user.created"}"#,
        );
        parses_to(
            r#"{"name":"http.request","authorizerId":"f","metadata":{"a":"b"}}"#,
            r#"{"space":"default","name":"http.request","authorizerId":"f","metadata":{"a":"b"}}"#,
        );
        let named = EventTypeRecord::parse("default", Some("b"), br#"{"name":"a"}"#).unwrap();
        assert_eq!(named.name.as_str(), "b", "the name of the URL");
    }

    #[test]
    fn invalid_event_type_name_is_refused() {
        let tag = |tag: &str| {
            format!("Key: 'Type.Name' Error:Field validation for 'Name' failed on the '{tag}' tag")
        };
        refuses("{}", &tag("required"));
        refuses(r#"{"name":""}"#, &tag("required"));
        refuses(r#"{"name":"a b"}"#, &tag("eventType"));
        refuses(r#"{"name":"user.*"}"#, &tag("eventType"));
        refuses(r#"{"name":"http"}"#, "name is http, which is reserved");
        refuses(r#"{"name":"invoke"}"#, "name is invoke, which is reserved");
        refuses(
            r#"{"name":"gateway.event.received"}"#,
            "name is gateway.event.received, which is reserved",
        );
        refuses(r#"{"name":1}"#, "name: invalid type");
        refuses(r#"{"name":"a","metadata":[]}"#, "metadata is []");
        refuses("[]", "invalid type: sequence");
        refuses(
            r#"{"name":"a","authorizerId":"a b"}"#,
            "Authorizer function doesn't exists.",
        );
        refuses(
            r#"{"name":"eventgateway.event.received","authorizerId":"f"}"#,
            "authorizerId is set, but",
        );
        let spaces = EventTypeRecord::parse("ab", None, br#"{"name":"a"}"#).unwrap_err();
        assert!(spaces.to_string().contains("'Type.Space'"), "{spaces}");
    }
}
