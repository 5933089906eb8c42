//! The record that tells all nodes to fail the waiting jobs of a deleted function.

use bytes::Bytes;
use protocol::{FunctionId, Space};
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::Change;

/// Stored together with the deletion of a function, and removed when its jobs have finished.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedFunction {
    pub space: Space,
    pub function_id: FunctionId,
    /// When the function was deleted, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// When a node last began to search for the function's jobs, or 0.
    pub searched_at_ms: u64,
}

impl DeletedFunction {
    /// The prefix of the keys, which continue with `<space>/<function>`.
    pub const PREFIX: &'static str = "deleted-functions/";

    /// The value to store.
    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("a record can be serialized");
        json.into()
    }

    /// Adds the record to the change that deletes a function.
    pub(crate) fn add_to(change: &mut Change, space: &str, id: &str) {
        // A function cannot have jobs under an invalid name.
        let (Ok(space), Ok(function_id)) = (space.parse(), id.parse()) else {
            return;
        };
        let record = Self {
            space,
            function_id,
            at_ms: now_ms(),
            searched_at_ms: 0,
        };
        let key = format!("{}{}/{id}", Self::PREFIX, record.space);
        change.put(key, record.encode());
    }
}
