//! API types for testing subscriptions and tracing events.

use std::collections::BTreeMap;

use protocol::FunctionId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MissingNode;

/// An event to compare with subscriptions, as if it were emitted with POST.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventProbe {
    /// The event type.
    pub event_type: String,
    /// The path that the event is sent to. Defaults to `/`.
    pub path: Option<String>,
    /// The other attributes that filters see, such as `source` and `subject`.
    pub attributes: Option<BTreeMap<String, String>>,
}

/// The subscriptions of a space, compared with an event.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventMatches {
    /// The subscriptions, with the matching ones first.
    pub subscriptions: Vec<EventMatch>,
}

/// One subscription, compared with an event.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventMatch {
    /// The subscription's ID.
    pub subscription_id: String,
    /// The event type or pattern that it subscribes to.
    pub event_type: String,
    /// The subscribed function.
    pub function_id: FunctionId,
    /// Why the subscription does not match; absent if it matches. An authorizer or plugin can still reject a matching
    /// event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<String>,
}

/// The recent processing steps of events that the nodes still have in memory.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventSteps {
    /// The steps, oldest first.
    pub steps: Vec<EventStep>,
    /// The nodes that did not report.
    pub missing: Vec<MissingNode>,
}

/// Something that happened to an event.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventStep {
    /// When the step happened, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node that queued the event.
    pub node: String,
    /// The event's id.
    pub event_id: String,
    /// The event's type.
    pub event_type: String,
    /// `unmatched`, `queued`, `started`, `delivered`, `retrying` or `failed`.
    pub state: String,
    /// The delivery's ID, which is also the ID of its dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// The function of the delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// The invocation ID, which you can use to find its logs. Only set for `started`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invocation: Option<String>,
    /// The error message. Only set for `retrying` and `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When the next attempt is due. Only set for `retrying`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_at_ms: Option<u64>,
    /// The first 1,024 bytes of the event's data. Only set for `retrying`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<protocol::destination::Content>,
}
