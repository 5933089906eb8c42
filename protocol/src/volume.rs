//! The record of a volume: which disk on which node has its data. See docs/adr/0085.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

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
    /// The function that most recently declared the volume, or the first of those that share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// The other functions that may mount the volume. Like `function_id`, an entry can outlast its function's use.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_with: BTreeSet<FunctionId>,
    /// The functions that the volume was created for, until their first instance is ready.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub first_starts: BTreeSet<FunctionId>,
    /// The random host names that earlier versions of Hearth gave to functions, and under which they have stored data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hostnames: BTreeMap<FunctionId, String>,
    /// Counts the changes of `size_mb` while the volume was shared. Each one restarts all functions that mount it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_resizes: Option<u32>,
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

impl Volume {
    /// The functions that may mount the volume.
    pub fn users(&self) -> impl Iterator<Item = &FunctionId> {
        self.function_id.iter().chain(&self.shared_with)
    }

    /// Whether a function may mount the volume.
    pub fn has_user(&self, id: &FunctionId) -> bool {
        self.users().any(|user| user == id)
    }

    /// Replaces the functions that may mount the volume. `function_id` stays the same if it is one of them.
    pub fn set_users(&mut self, mut users: BTreeSet<FunctionId>) {
        self.first_starts.retain(|id| users.contains(id));
        let kept = self.function_id.as_ref().and_then(|id| users.take(id));
        self.function_id = kept.or_else(|| users.pop_first());
        self.shared_with = users;
    }

    /// Returns this volume, followed by those of `all` that are backed up, restored and moved with it: the other volumes of
    /// its functions on its node, and so on through every shared volume.
    pub fn group<'a>(&'a self, all: impl IntoIterator<Item = &'a Self>) -> Vec<&'a Self> {
        let is_beside = |other: &&Self| {
            other.space == self.space && other.node_id == self.node_id && other.name != self.name
        };
        let mut others: Vec<&Self> = all.into_iter().filter(is_beside).collect();
        let mut group = vec![self];
        let mut visited = 0;
        while let Some(&member) = group.get(visited) {
            group
                .extend(others.extract_if(.., |other| other.users().any(|id| member.has_user(id))));
            visited += 1;
        }
        group
    }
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
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(name: &str, node: &str, users: &[&str]) -> Volume {
        let record = json!({
            "space": "default", "name": name, "sizeMb": 16, "nodeId": node, "nodeName": node, "disk": DiskId::random(),
            "generation": 1, "isInitialized": true, "createdAtMs": 0,
        });
        let mut volume: Volume = serde_json::from_value(record).unwrap();
        volume.set_users(users.iter().map(|id| id.parse().unwrap()).collect());
        volume
    }

    #[test]
    fn group_follows_shared_volumes_on_one_node() {
        let all = [
            volume("index", "n1", &["search"]),
            volume("cache", "n1", &["web"]),
            volume("exports", "n1", &["search", "tasks"]),
            volume("media", "n1", &["tasks", "web"]),
            volume("data", "n1", &["db"]),
            volume("dropped", "n2", &["web"]),
            volume("unused", "n1", &[]),
            volume("spare", "n1", &[]),
        ];
        let names = |index: usize| {
            let group = all[index].group(&all);
            Vec::from_iter(group.iter().map(|volume| volume.name.as_str()))
        };
        assert_eq!(names(1), ["cache", "media", "exports", "index"]);
        assert_eq!(names(4), ["data"]);
        assert_eq!(names(6), ["unused"]);
    }
}
