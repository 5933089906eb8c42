//! Bodies of the monitoring routes of the config API.

use log_store::FoundCall;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

mod activity;
mod dead_letters;
mod events;

pub use self::events::{EventMatch, EventMatches, EventProbe, EventStep, EventSteps};
pub use activity::{
    Activity, CallFailure, CallHistory, CallRates, FunctionActivity, FunctionLimits, HistoryRange,
    NodeActivity, Placement, QueueDepth, ResourceUsage,
};
pub use dead_letters::{DeadLetterFilter, DeadLetterReason, DeadLetterSearch, DeadLettersChanged};

/// A node whose data is missing from the response.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MissingNode {
    /// The node's name.
    pub node: String,
    /// Why the node's data is missing.
    pub error: String,
}

/// The calls of a space, from all nodes.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallList {
    /// The calls, newest first.
    pub calls: Vec<FoundCall>,
    /// Whether older calls exist.
    pub truncated: bool,
    /// The cursor to pass as `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The number of calls in this period that nodes could not record.
    pub dropped: u64,
    /// The nodes whose calls are missing, in whole or in part.
    pub missing_nodes: Vec<String>,
}
