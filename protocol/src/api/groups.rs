//! Bodies of the routes that list and cancel the work in groups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::destination::Content;
use crate::execution::{ExecutionId, Trouble};
use crate::id::FunctionId;

/// An event that is in a group of one subscriber, and has not finished or started a workflow.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupedEvent {
    /// Identifies the event's place in its group, for cancelling it.
    pub id: String,
    /// The subscriber.
    pub function_id: FunctionId,
    /// The name of the group, which is the event's `partitionkey`.
    pub group: String,
    /// The event's own ID.
    pub event_id: String,
    /// The event's type.
    pub event_type: String,
    /// When the event was accepted, in milliseconds since 1970.
    pub accepted_at_ms: u64,
    /// When its last attempt started. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<u64>,
    /// Why its latest attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Trouble>,
    /// When the backoff after that attempt ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_at_ms: Option<u64>,
    /// The first 1,024 bytes of its data, once an attempt has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Content>,
}

/// A page of events. The events of each group are adjacent, and in the order in which they run.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupedEvents {
    /// When the node began to read this page, in milliseconds since 1970. Send it as `untilMs` of a cancellation, to
    /// keep the work that arrives later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The events.
    pub events: Vec<GroupedEvent>,
    /// The `after` parameter for the next page. Absent on the last page. Earlier pages may be short or empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Selects the work in groups to cancel. An empty object selects all of it in the space.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct CancelGroups {
    /// Only the groups of this function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function: Option<FunctionId>,
    /// Only the groups with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Only work that was accepted since this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Only work that was accepted at or before this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Cancel only events, and keep jobs and workflows.
    pub events_only: bool,
    /// Keep the jobs and workflows that are running, or were at `untilMs`.
    pub keep_running: bool,
    /// `next` of the previous response, to continue that cancellation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

impl CancelGroups {
    /// Whether work that was accepted at this time is within the selected period.
    pub fn includes(&self, accepted_at_ms: u64) -> bool {
        (self.since_ms.unwrap_or(0)..=self.until_ms.unwrap_or(u64::MAX)).contains(&accepted_at_ms)
    }
}

/// The work that one request has cancelled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupsCancelled {
    /// The cancelled jobs and workflows.
    pub executions: Vec<ExecutionId>,
    /// The number of cancelled events.
    pub events: usize,
    /// Present if work remains. Repeat the request with this value as `after`, within 30 seconds, so that the groups
    /// start nothing in between.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
