//! The volumes of a registered function.

use std::time::Duration;

use protocol::{Function, InstanceKey, Volume};

use super::{RegisteredFunction, Table};
use crate::Versioned;

/// A database creates its files and accounts at its first start, and does not resume if that is interrupted.
const FIRST_START_TIMEOUT: Duration = Duration::from_mins(5);

impl RegisteredFunction {
    /// Like [`Function::start_timeout`], but longer for the first start on a new volume.
    pub fn start_timeout(&self, of_node: Duration) -> Duration {
        let usual = self.function.start_timeout(of_node);
        usual.max(self.start_timeout_min())
    }

    /// The time that a start gets regardless of the function's limit. It is zero except for the first start on a new volume.
    pub fn start_timeout_min(&self) -> Duration {
        let id = &self.function.function_id;
        let mut volumes = self.volumes.iter();
        if volumes.any(|volume| volume.record.first_starts.contains(id)) {
            FIRST_START_TIMEOUT
        } else {
            Duration::ZERO
        }
    }

    /// Returns a volume that identifies the function's node, or `None` unless all its volumes have records on the same
    /// node.
    pub fn placed_volume(&self) -> Option<&Volume> {
        let first = &*self.volumes.first()?.record;
        let together = self
            .volumes
            .iter()
            .filter(|volume| volume.record.node_id == first.node_id);
        (together.count() == self.function.volumes.len()).then_some(first)
    }
}

pub(super) fn of_function(function: &Function, all: &Table<Volume>) -> Vec<Versioned<Volume>> {
    let names = function.volumes.keys();
    let named = names.filter_map(|name| all.get(function.space.as_str(), name.as_str()));
    named
        .filter(|volume| volume.record.has_user(&function.function_id))
        .cloned()
        .collect()
}

/// An instance on another disk is not interchangeable, so a move or a restore replaces the pool. So does the resize
/// of a shared volume, which needs all of its functions to stop at once.
pub(super) fn key_with_disks(key: InstanceKey, volumes: &[Versioned<Volume>]) -> InstanceKey {
    volumes.iter().fold(key, |key, volume| {
        let key = InstanceKey::hash([
            key.as_bytes().as_slice(),
            volume.record.disk.as_str().as_bytes(),
        ]);
        volume.record.shared_resizes.map_or(key, |count| {
            InstanceKey::hash([key.as_bytes().as_slice(), count.to_be_bytes().as_slice()])
        })
    })
}
