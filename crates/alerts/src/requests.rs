//! The requests that nodes send each other about alerts.

use serde::{Deserialize, Serialize};

use crate::SendError;
use crate::election::Role;
use crate::tracker::Tracker;

peer_requests::requests! {
    /// The peer merges this tracker into its own.
    SyncAlerts(Tracker) -> SyncResponse;
    /// The peer sends a request to the target with this version, and responds with the result.
    RelayAlert {
        version: String,
        body: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        query: Vec<(String, String)>,
    } -> Result<(), SendError>;
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SyncResponse {
    pub(crate) role: Role,
    /// Whether the peer started too recently to have noticed all its problems.
    pub(crate) is_starting: bool,
    pub(crate) tracker: Tracker,
}
