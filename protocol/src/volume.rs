//! The record of a volume: which disk on which node has its data. See docs/adr/0085.

use serde::{Deserialize, Serialize};

use crate::feature::Feature;
use crate::id::{DiskId, FunctionId, NodeId, Space, VolumeName};
use crate::record::Record;

/// A directory that outlives instances, releases and its function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The volume's space.
    pub space: Space,
    /// The volume's name within the space.
    pub name: VolumeName,
    /// The function that most recently declared the volume. No other function can mount it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// The capacity in MiB. The disk is resized at the next start.
    pub size_mb: u32,
    /// The node that stores the data.
    pub node_id: NodeId,
    /// That node's name, for messages while it is down.
    pub node_name: String,
    /// The copy of the data that is in use. A move or a restore makes a new one.
    pub disk: DiskId,
    /// Grows with each new `disk`.
    pub generation: u64,
    /// Whether the disk was created. From then on a missing disk is an error.
    pub is_initialized: bool,
    /// Whether the function that last declared the volume had admin-only privileges. While the volume is unattached,
    /// this prevents members from changing files that such a function may mount again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_privileged: bool,
    /// When the volume was created, in milliseconds since 1970.
    pub created_at_ms: u64,
}

impl Record for Volume {
    const PREFIX: &'static str = "volumes/";
    const NOUN: &'static str = "Volume";
    type Id = VolumeName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> VolumeName {
        self.name.clone()
    }

    fn features(&self) -> Vec<Feature> {
        vec![Feature::Volumes]
    }
}
