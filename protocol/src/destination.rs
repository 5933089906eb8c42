//! Destinations to notify when an execution or queued delivery finishes, and the content of the notifications.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::api::ExecutionResult;
use crate::execution::{ExecutionId, Status, Trouble};
use crate::function::{DeliverySpec, Function};
use crate::id::{AliasName, FunctionId, Space};
use crate::subscription::EventType;

mod message;

pub use message::{Message, MessageArn, MessageAttribute};

/// The event type of a notification, unless its destination is itself an event type.
pub const ENDED_EVENT_TYPE: &str = "hearth.invocation.ended";

/// The extension attribute that holds a notification's depth in a chain of notifications, starting at 1.
pub const DEPTH_EXTENSION: &str = "hearthdepth";

/// The longest URL, in bytes.
const URL_LEN_MAX: usize = 2_048;

/// Where to send a notification when an execution or delivery finishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "SerializedDestination", try_from = "RawDestination")]
pub enum Destination {
    /// A function of the same space is called: the version that the alias selects, or else its current record.
    Function(FunctionId, Option<AliasName>),
    /// An event of this type is emitted in the same space.
    Event(EventType),
    /// The notification is posted to this URL.
    Url(String),
    /// The notification is sent to this SQS queue or SNS topic, with the node's credentials.
    Arn(MessageArn),
}

/// Where to send a notification when an execution or delivery finishes.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum SerializedDestination {
    /// A function of the same space is called.
    Function {
        function: FunctionId,
        /// The alias that selects the version to call; without one, the function's current record is called.
        #[serde(skip_serializing_if = "Option::is_none")]
        alias: Option<AliasName>,
    },
    /// An event of this type is emitted in the same space.
    Event { event: EventType },
    /// The notification is posted to this URL.
    Url { url: String },
    /// The notification is sent to this SQS queue or SNS topic, with the node's credentials.
    Arn { arn: MessageArn },
}

impl From<Destination> for SerializedDestination {
    fn from(destination: Destination) -> Self {
        match destination {
            Destination::Function(function, alias) => Self::Function { function, alias },
            Destination::Event(event) => Self::Event { event },
            Destination::Url(url) => Self::Url { url },
            Destination::Arn(arn) => Self::Arn { arn },
        }
    }
}

impl PartialSchema for Destination {
    fn schema() -> RefOr<Schema> {
        SerializedDestination::schema()
    }
}

impl ToSchema for Destination {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        SerializedDestination::schemas(schemas);
    }
}

/// An unvalidated destination. Exactly one field other than `alias` must be set.
#[derive(Deserialize)]
#[serde(expecting = "an object with `function`, `event`, `url` or `arn`")]
struct RawDestination {
    function: Option<FunctionId>,
    alias: Option<AliasName>,
    event: Option<EventType>,
    url: Option<String>,
    arn: Option<MessageArn>,
}

impl TryFrom<RawDestination> for Destination {
    type Error = &'static str;

    fn try_from(members: RawDestination) -> Result<Self, Self::Error> {
        if members.alias.is_some() && members.function.is_none() {
            return Err("`alias` is allowed only together with `function`");
        }
        match (members.function, members.event, members.url, members.arn) {
            (Some(id), None, None, None) => Ok(Self::Function(id, members.alias)),
            (None, Some(event), None, None) => Ok(Self::Event(event)),
            (None, None, Some(url), None) => Ok(Self::Url(url)),
            (None, None, None, Some(arn)) => Ok(Self::Arn(arn)),
            _ => Err("expected exactly one of `function`, `event`, `url` and `arn`"),
        }
    }
}

/// Why a destination is notified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The caller asked to be notified of any outcome.
    Callback,
    /// The destination is the function's `delivery.onSuccess`.
    OnSuccess,
    /// The destination is the function's `delivery.onFailure`.
    OnFailure,
    /// The destination is the target of the function's `DeadLetterConfig`, and receives only the payload.
    DeadLetter,
}

/// The data of a notification.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InvocationEnded {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The execution that finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution: Option<ExecutionId>,
    /// The delivery that finished, unless it was an execution.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// The subscription that the delivery was for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<String>,
    /// The event that was delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventName>,
    /// The final status.
    pub status: Status,
    /// The number of attempts.
    pub attempts: u32,
    /// The function's input. Absent if it is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Content>,
    /// The function's response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<ExecutionResult>,
    /// Why the invocation did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Trouble>,
}

/// The attributes that identify an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventName {
    /// The event ID.
    pub id: String,
    /// The event type.
    #[serde(rename = "type")]
    pub event_type: String,
    /// The event source.
    pub source: String,
}

/// A payload, or the beginning of a long one.
#[derive(Debug, Clone, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Payload)]
pub struct Content {
    /// The payload's media type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The length of the whole payload in bytes.
    pub bytes: u64,
    /// Whether `value` is only the beginning of the payload.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The payload: JSON unchanged, other text as a string, and binary data as base64.
    #[schema(value_type = serde_json::Value)]
    pub value: Box<serde_json::value::RawValue>,
    /// `base64` if `value` is base64-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// The path that returns the whole payload. Set if `value` is truncated and the rest is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// A notification that was queued for its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Told)]
pub struct QueuedNotification {
    /// The recipient of the notification.
    pub destination: Destination,
    /// The ID of the notification's delivery, and of its dead letter if the delivery fails.
    pub delivery: String,
}

impl Destination {
    /// Applies the validation that deserialization does not cover.
    ///
    /// # Errors
    /// Names the invalid field below `field`, its value and what was expected.
    pub fn check(&self, field: &str) -> Result<(), String> {
        match self {
            Self::Function(..) | Self::Arn(_) => Ok(()),
            Self::Event(event) => event
                .check_emitted()
                .map_err(|expected| format!("{field}.event is \"{event}\", expected {expected}")),
            Self::Url(url) => check_url(&format!("{field}.url"), url),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Function(id, None) => write!(f, "function {id}"),
            Self::Function(id, Some(alias)) => write!(f, "function {id}:{alias}"),
            Self::Event(event) => write!(f, "event {event}"),
            Self::Url(url) => f.write_str(url),
            Self::Arn(arn) => f.write_str(arn.as_str()),
        }
    }
}

impl Function {
    /// The destinations that target an alias, as `(field, function, alias)`.
    pub fn destination_aliases(
        &self,
    ) -> impl Iterator<Item = (&'static str, &FunctionId, &AliasName)> {
        let all = self.delivery.iter().flat_map(DeliverySpec::destinations);
        all.filter_map(|(field, destination)| match destination {
            Destination::Function(id, Some(alias)) => Some((field, id, alias)),
            _ => None,
        })
    }
}

impl Reason {
    /// The name from which [`derive_id`] makes the id of the notification.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Callback => "callback",
            Self::OnSuccess => "onSuccess",
            Self::OnFailure => "onFailure",
            Self::DeadLetter => "deadLetter",
        }
    }
}

/// Returns the destinations to notify of a final status. The caller's callback is notified of every outcome, but the
/// function's own destinations are not notified of a deliberate cancellation.
pub fn destinations(
    status: Status,
    callback: Option<&str>,
    delivery: Option<&DeliverySpec>,
) -> Vec<(Reason, Destination)> {
    let callback = callback
        .filter(|_| status.is_end())
        .map(|url| (Reason::Callback, Destination::Url(url.to_owned())));
    let from_record = delivery.and_then(|delivery| match status {
        Status::Succeeded => Some((Reason::OnSuccess, delivery.on_success.clone()?)),
        Status::Failed | Status::Expired => Some((Reason::OnFailure, delivery.on_failure.clone()?)),
        _ => None,
    });
    callback.into_iter().chain(from_record).collect()
}

/// Derives an id, the 16 bytes of a UUID, from a parent's id and a purpose. It is the same on every node and at any time.
pub fn derive_id(parent: [u8; 16], purpose: &str) -> [u8; 16] {
    let mut hasher = Sha256::new();
    hasher.update(parent);
    hasher.update(purpose);
    let mut id = [0; 16];
    id.copy_from_slice(&hasher.finalize()[..16]);
    uuid::Builder::from_custom_bytes(id)
        .into_uuid()
        .into_bytes()
}

/// Checks the URL of a destination.
///
/// # Errors
/// When notifications cannot be posted to it.
pub fn check_url(field: &str, url: &str) -> Result<(), String> {
    let is_web =
        |parsed: &url::Url| parsed.has_host() && matches!(parsed.scheme(), "http" | "https");
    let is_url = url::Url::parse(url).is_ok_and(|parsed| is_web(&parsed));
    if is_url && url.len() <= URL_LEN_MAX {
        Ok(())
    } else {
        Err(format!(
            "{field} is \"{}\", expected an absolute http or https URL of at most {URL_LEN_MAX} bytes",
            crate::redact_url(url)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(on_success: &str, on_failure: &str) -> DeliverySpec {
        let url = |url: &str| (!url.is_empty()).then(|| Destination::Url(url.to_owned()));
        DeliverySpec {
            on_success: url(on_success),
            on_failure: url(on_failure),
            ..DeliverySpec::default()
        }
    }

    fn check(status: Status, callback: Option<&str>, delivery: &DeliverySpec, expected: &[&str]) {
        let actual = destinations(status, callback, Some(delivery));
        let actual = actual.iter();
        let actual: Vec<_> = actual
            .map(|(reason, to)| format!("{}: {to}", reason.as_str()))
            .collect();
        assert_eq!(actual, expected, "{status}");
    }

    #[test]
    fn ended_invocation_goes_to_its_destinations() {
        let both = spec("http://s", "http://f");
        let none = DeliverySpec::default();
        let back = Some("http://c");
        check(
            Status::Succeeded,
            back,
            &both,
            &["callback: http://c", "onSuccess: http://s"],
        );
        check(
            Status::Failed,
            back,
            &both,
            &["callback: http://c", "onFailure: http://f"],
        );
        check(Status::Expired, None, &both, &["onFailure: http://f"]);
        check(Status::Cancelled, back, &both, &["callback: http://c"]);
        check(Status::Running, back, &both, &[]);
        check(Status::Succeeded, None, &none, &[]);
        check(Status::Failed, None, &spec("http://s", ""), &[]);
        assert!(destinations(Status::Failed, None, None).is_empty());
    }

    #[test]
    fn destination_is_written_as_it_was_read() {
        for text in [
            r#"{"function":"f"}"#,
            r#"{"function":"f","alias":"live"}"#,
            r#"{"event":"a.b"}"#,
            r#"{"url":"http://h/"}"#,
            r#"{"arn":"arn:aws:sqs:eu-west-1:123456789012:q"}"#,
        ] {
            let destination: Destination = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&destination).unwrap(), text);
        }
        let refused = serde_json::from_str::<Destination>(r#"{"event":"a","alias":"live"}"#);
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("only together with")
        );
    }

    #[test]
    fn derived_id_depends_on_parent_and_purpose() {
        let id = derive_id([1; 16], "callback");
        assert_eq!(id, derive_id([1; 16], "callback"));
        assert_ne!(id, derive_id([1; 16], "onSuccess"));
        assert_ne!(id, derive_id([2; 16], "callback"));
    }
}
