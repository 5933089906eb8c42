//! Assigns volumes to a function: creates missing ones, adopts unused ones, and sets their sizes.

use std::sync::Arc;

use protocol::application::RecordChange;
use protocol::{DiskId, Function, Record, Volume};
use support::clock::now_ms;

use super::conflict;
use super::room::DiskInventory;
use crate::diff::record_change;
use crate::{Change, Error, Versioned, VolumeRecords};

/// Whether to resize existing volumes to match the function's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resize {
    Exact,
    /// A rollback leaves sizes alone, since nothing may block it.
    Never,
}

impl VolumeRecords<'_> {
    /// Adds the records of a function's volumes to a change, and returns how they differ. `before` is its current record.
    pub(crate) async fn claim(
        self,
        function: &Function,
        before: Option<&Function>,
        resize: Resize,
        change: &mut Change,
    ) -> Result<Vec<RecordChange>, Error> {
        if !function.has_volumes() {
            return Ok(Vec::new());
        }
        let space = &function.space;
        let id = &function.function_id;
        let entries = self
            .catalog
            .store
            .list(&Volume::prefix_of(space.as_str()))
            .await?
            .entries;
        let mut of_space = Vec::new();
        for entry in &entries {
            of_space.push(Arc::unwrap_or_clone(
                Versioned::<Volume>::expect(entry)?.record,
            ));
        }
        let mut own = of_space.clone();
        own.retain(|volume| function.volumes.contains_key(&volume.name));
        self.require_unshared(function, &own).await?;
        self.authorize_mounts(function, before, &own).await?;
        let is_privileged = self.catalog.access.is_privileged(function);
        let size_mb = |volume: &Volume| match resize {
            Resize::Exact => function.volumes[&volume.name].size_mb,
            Resize::Never => volume.size_mb,
        };
        let is_complete = own.len() == function.volumes.len()
            && own.iter().all(|volume| volume.size_mb == size_mb(volume));
        let is_placed = resize == Resize::Never
            || before.is_some_and(|before| before.placement == function.placement);
        let (node_id, node_name) = match own.first() {
            Some(first) if is_complete && is_placed => {
                (first.node_id.clone(), first.node_name.clone())
            }
            _ => {
                let nodes = self.catalog.cluster.volume_nodes().await;
                let inventory = DiskInventory::new(nodes, &self.catalog.registry.load(), &of_space)
                    .avoiding(self.catalog.protected_memory().nodes_too_full_for(function));
                inventory.place(function, &own, size_mb).map_err(conflict)?
            }
        };
        // A release checks all its functions together.
        if !self.catalog.is_staged {
            let protected = self.catalog.protected_memory();
            protected
                .check_function(function, before, &node_id, change)
                .await?;
        }
        let mut written = Vec::new();
        let mut changes = Vec::new();
        for (name, spec) in &function.volumes {
            let stored = own.iter().find(|volume| volume.name == *name);
            let volume = match stored {
                Some(stored) => Volume {
                    function_id: Some(id.clone()),
                    size_mb: size_mb(stored),
                    is_privileged,
                    ..stored.clone()
                },
                None => Volume {
                    space: space.clone(),
                    name: name.clone(),
                    function_id: Some(id.clone()),
                    size_mb: spec.size_mb,
                    node_id: node_id.clone(),
                    node_name: node_name.clone(),
                    disk: DiskId::random(),
                    generation: 1,
                    is_initialized: false,
                    is_privileged,
                    created_at_ms: now_ms(),
                },
            };
            let was_named = before.is_some_and(|before| before.volumes.contains_key(name));
            if !was_named || stored != Some(&volume) {
                changes.extend(difference(stored, &volume, was_named));
                change.replace(
                    entries.iter().find(|entry| entry.key == volume.key()),
                    &volume,
                );
                written.push(volume);
            }
        }
        if !written.is_empty() {
            self.require_quota(space, &written, change).await?;
        }
        Ok(changes)
    }

    /// Requires that existing volumes are on one node, and that no other function names them.
    async fn require_unshared(self, function: &Function, volumes: &[Volume]) -> Result<(), Error> {
        let id = &function.function_id;
        for volume in volumes {
            let name = &volume.name;
            let first = &volumes[0];
            if volume.function_id.as_ref() != Some(id)
                && let Some(other) = self.user_of(volume).await?
            {
                return Err(conflict(format!(
                    "volumes.{name} belongs to function {other}. To keep its data, first deploy without the volume in {other}, and \
                     then add it to {id} under the same name. A volume with another name starts empty"
                )));
            }
            if volume.node_id != first.node_id {
                return Err(conflict(format!(
                    "volumes.{name} is on node {} and volumes.{} on node {}, expected one node: see `hearth volume move`",
                    volume.node_name, first.name, first.node_name
                )));
            }
        }
        Ok(())
    }
}

fn difference(stored: Option<&Volume>, wanted: &Volume, was_named: bool) -> Option<RecordChange> {
    let name = wanted.name.as_str();
    let Some(stored) = stored else {
        return Some(record_change("create", "volume", name, []));
    };
    let mut fields = Vec::new();
    if !was_named || stored.function_id != wanted.function_id {
        fields.push("functionId".to_owned());
    }
    if stored.size_mb != wanted.size_mb {
        fields.push("sizeMb".to_owned());
    }
    (!fields.is_empty()).then(|| record_change("update", "volume", name, fields))
}
