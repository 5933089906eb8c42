//! Where events go, and what became of them.

use std::collections::BTreeMap;

use protocol::FunctionId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MissingNode;

/// An event to compare with subscriptions, as if it were emitted with POST.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventProbe {
    /// Its type.
    pub event_type: String,
    /// The path that it is sent to; default `/`.
    pub path: Option<String>,
    /// The other attributes that filters see, such as `source` and `subject`.
    pub attributes: Option<BTreeMap<String, String>>,
}

/// The subscriptions of a space, compared with an event.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventMatches {
    /// The subscriptions, those that match first.
    pub subscriptions: Vec<EventMatch>,
}

/// One subscription, compared with an event.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventMatch {
    /// Its id.
    pub subscription_id: String,
    /// The event type or pattern that it subscribes to.
    pub event_type: String,
    /// Its function.
    pub function_id: FunctionId,
    /// Why it does not get the event; absent if it does, unless an authorizer or a plugin refuses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<String>,
}

/// The last steps of events, as far as the nodes remember them.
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
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node whose queue had it.
    pub node: String,
    /// The event's id.
    pub event_id: String,
    /// The event's type.
    pub event_type: String,
    /// `unmatched`, `queued`, `started`, `delivered`, `retrying` or `failed`.
    pub state: String,
    /// The delivery's id, which its dead letter has as well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// The function of the delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// Of `started`: the invocation's id, by which its logs are found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invocation: Option<String>,
    /// Of `retrying` and `failed`: why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
