//! Bodies of the monitoring routes of the config API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

mod activity;
mod dead_letters;
mod events;

pub use self::events::{EventMatch, EventMatches, EventProbe, EventStep, EventSteps};
pub use activity::{
    Activity, CallFailure, CallHistory, CallRates, FunctionActivity, HistoryRange, NodeActivity,
    Placement, QueueDepth,
};
pub use dead_letters::{DeadLetterFilter, DeadLetterReason, DeadLetterSearch, DeadLettersChanged};

/// A node whose part is missing from an answer.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MissingNode {
    /// Its name.
    pub node: String,
    /// Why.
    pub error: String,
}
