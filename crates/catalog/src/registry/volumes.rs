//! The volumes of a registered function.

use protocol::{Function, InstanceKey, Volume};

use super::{RegisteredFunction, Table};
use crate::Versioned;

impl RegisteredFunction {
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
        .filter(|volume| volume.record.function_id.as_ref() == Some(&function.function_id))
        .cloned()
        .collect()
}

/// An instance on another disk is not interchangeable, so a move or a restore replaces the pool.
pub(super) fn key_with_disks(key: InstanceKey, volumes: &[Versioned<Volume>]) -> InstanceKey {
    volumes.iter().fold(key, |key, volume| {
        InstanceKey::hash([
            key.as_bytes().as_slice(),
            volume.record.disk.as_str().as_bytes(),
        ])
    })
}
