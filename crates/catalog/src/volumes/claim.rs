//! Assigns volumes to functions: creates missing ones, adopts unused ones, and sets their sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::application::{Application, RecordChange, Release};
use protocol::{DiskId, ErrorCode, Function, FunctionId, NodeId, Record, Volume, VolumeName};
use store::Entry;
use store::retry::ContentionError;
use support::clock::now_ms;

use super::conflict;
use super::room::{DiskInventory, declared_sizes};
use super::sharing::{self, Siblings, shares};
use crate::diff::record_change;
use crate::error::refused;
use crate::{Change, Error, Versioned, VolumeRecords};

/// Whether to resize existing volumes to match the function's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resize {
    Exact,
    /// A rollback leaves sizes alone, since nothing may block it.
    Never,
}

/// A function that claims its volumes.
pub(crate) struct Claimant<'a> {
    pub(crate) function: &'a Function,
    /// The function's current record.
    pub(crate) before: Option<Arc<Function>>,
    /// Whether the function has a release command that its live release lacks.
    pub(crate) has_new_command: bool,
}

/// The volumes of a space, as one reading of the store found them.
struct StoredVolumes {
    entries: Vec<Entry>,
    volumes: Vec<Volume>,
}

impl VolumeRecords<'_> {
    /// Assigns volumes to the functions of a release in a staged catalog, and returns how their records change.
    /// `locate` adds a function to an error.
    pub async fn claim_release(
        self,
        release: &Release,
        locate: fn(&FunctionId, Error) -> Error,
    ) -> Result<Vec<RecordChange>, Error> {
        let groups = sharing::groups(release);
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        let catalog = self.catalog;
        let space = release.space.as_str();
        let name = release.application.as_str();
        let application = catalog.read::<Application>(space, name).await?;
        let live = match application.as_ref().and_then(|stored| stored.live) {
            Some(number) => {
                catalog
                    .read::<Release>(space, &Release::id_of(name, number))
                    .await?
            }
            None => None,
        };
        let siblings = Siblings {
            application: application.as_ref(),
            release,
        };
        let resize = release.restores.map_or(Resize::Exact, |_| Resize::Never);
        let mut changes = Vec::new();
        for group in groups {
            let stored = self.list(space).await?;
            let mut claimants = Vec::new();
            for (index, &function) in group.iter().enumerate() {
                let id = &function.function_id;
                sharing::check_member(function, &group[..index])
                    .map_err(|why| locate(id, refused(ErrorCode::InvalidRequest, why)))?;
                let command = &release.functions[id].command;
                let previous = live.as_ref().and_then(|live| live.functions.get(id));
                let claimant = Claimant {
                    function,
                    before: catalog.read(space, id.as_str()).await?.map(Arc::new),
                    has_new_command: !command.is_empty()
                        && previous.is_none_or(|previous| previous.command != *command),
                };
                let checked = self.check_mounts(&claimant, &stored.volumes, Some(siblings));
                Box::pin(checked).await.map_err(|error| locate(id, error))?;
                claimants.push(claimant);
            }
            let id = &group[0].function_id;
            let mut change = Change::default();
            let assigned = Box::pin(self.assign(&claimants, &stored, resize, &mut change)).await;
            changes.extend(assigned.map_err(|error| locate(id, error))?);
            catalog
                .commit(change)
                .await?
                .ok_or_else(|| ContentionError(format!("the volumes of function {id}")))?;
        }
        Ok(changes)
    }

    /// Adds the volumes of a function outside an application to a change. `before` is its current record.
    pub(super) async fn claim(
        self,
        function: &Function,
        before: Option<&Function>,
        change: &mut Change,
    ) -> Result<(), Error> {
        if !function.has_volumes() {
            return Ok(());
        }
        let claimant = Claimant {
            function,
            before: before.cloned().map(Arc::new),
            has_new_command: false,
        };
        let stored = self.list(function.space.as_str()).await?;
        Box::pin(self.check_mounts(&claimant, &stored.volumes, None)).await?;
        Box::pin(self.assign(&[claimant], &stored, Resize::Exact, change))
            .await
            .map(drop)
    }

    async fn list(self, space: &str) -> Result<StoredVolumes, Error> {
        let prefix = Volume::prefix_of(space);
        let entries = self.catalog.store.list(&prefix).await?.entries;
        let mut volumes = Vec::new();
        for entry in &entries {
            volumes.push(Arc::unwrap_or_clone(
                Versioned::<Volume>::expect(entry)?.record,
            ));
        }
        Ok(StoredVolumes { entries, volumes })
    }

    /// Checks that the other users of a function's existing volumes, and the caller's rights, let it mount them.
    async fn check_mounts(
        self,
        claimant: &Claimant<'_>,
        of_space: &[Volume],
        siblings: Option<Siblings<'_>>,
    ) -> Result<(), Error> {
        let function = claimant.function;
        let mut own = of_space.to_vec();
        own.retain(|volume| function.volumes.contains_key(&volume.name));
        for volume in &own {
            for user in self.records_with_volume(volume).await? {
                if user.function_id != function.function_id {
                    sharing::check_user(function, &user, &volume.name, siblings)
                        .map_err(conflict)?;
                }
            }
        }
        self.authorize_mounts(claimant, &own).await
    }

    /// Adds the records of a group's volumes to a change, and returns how they differ.
    async fn assign(
        self,
        group: &[Claimant<'_>],
        stored: &StoredVolumes,
        resize: Resize,
        change: &mut Change,
    ) -> Result<Vec<RecordChange>, Error> {
        let first = &group[0];
        let space = &first.function.space;
        let (node_id, node_name) = self.place(group, &stored.volumes, resize).await?;
        // A release checks all its functions together.
        if !self.catalog.is_staged {
            let protected = self.catalog.protected_memory();
            protected
                .check_function(first.function, first.before.as_deref(), &node_id, change)
                .await?;
        }
        let mut written = Vec::new();
        let mut changes = Vec::new();
        for (name, size_mb) in declared_sizes(&functions_of(group)) {
            let before = stored.volumes.iter().find(|volume| volume.name == *name);
            let mut volume = before.cloned().unwrap_or_else(|| Volume {
                space: space.clone(),
                name: name.clone(),
                function_id: None,
                shared_with: BTreeSet::new(),
                first_starts: BTreeSet::new(),
                hostnames: BTreeMap::new(),
                shared_resizes: None,
                size_mb,
                node_id: node_id.clone(),
                node_name: node_name.clone(),
                disk: DiskId::random(),
                generation: 1,
                is_initialized: false,
                is_privileged: false,
                created_at_ms: now_ms(),
            });
            let claimants: Vec<_> = group
                .iter()
                .filter(|claimant| claimant.function.volumes.contains_key(name))
                .collect();
            let current = self.users_of(&volume).await?;
            let was_unused = current.is_empty();
            self.add_users(&mut volume, current, &claimants);
            if resize == Resize::Exact && volume.size_mb != size_mb {
                volume.size_mb = size_mb;
                if !volume.shared_with.is_empty() {
                    *volume.shared_resizes.get_or_insert(0) += 1;
                }
            }
            // Operations on the volume rely on a new revision whenever a function starts to use it.
            let is_joined = claimants.iter().any(|claimant| !claimant.mounted(name));
            if is_joined || before != Some(&volume) {
                changes.extend(difference(before, &volume, was_unused));
                let entry = stored
                    .entries
                    .iter()
                    .find(|entry| entry.key == volume.key());
                change.replace(entry, &volume);
                written.push(volume);
            }
        }
        if !written.is_empty() {
            self.require_quota(space, &written, change).await?;
        }
        Ok(changes)
    }

    /// Gives a volume to the claimants. Its `current` users keep it, because the release may fail.
    fn add_users(
        self,
        volume: &mut Volume,
        mut current: BTreeSet<FunctionId>,
        claimants: &[&Claimant<'_>],
    ) {
        let functions = || claimants.iter().map(|claimant| claimant.function);
        let ids = || functions().map(|function| function.function_id.clone());
        current.extend(ids());
        volume.set_users(current);
        if !volume.is_initialized {
            volume.first_starts.extend(ids());
        }
        // A member must not gain a shared volume by removing the privileged function, which an admin may deploy again.
        let mut records = claimants
            .iter()
            .filter_map(|claimant| claimant.before.as_deref());
        volume.is_privileged &=
            !self.catalog.has_admin_rights() && records.any(|record| shares(record, &volume.name));
        volume.is_privileged |=
            functions().any(|function| self.catalog.access.is_privileged(function));
    }

    /// Returns the ID and name of the node for a group's volumes.
    async fn place(
        self,
        group: &[Claimant<'_>],
        of_space: &[Volume],
        resize: Resize,
    ) -> Result<(NodeId, String), Error> {
        let functions = functions_of(group);
        let sizes = declared_sizes(&functions);
        let mut own = of_space.to_vec();
        own.retain(|volume| sizes.contains_key(&volume.name));
        if let Some(apart) = own.iter().find(|volume| volume.node_id != own[0].node_id) {
            return Err(conflict(format!(
                "volumes.{} is on node {} and volumes.{} on node {}, expected one node: see `hearth volume move`",
                apart.name, apart.node_name, own[0].name, own[0].node_name
            )));
        }
        let size_mb = |volume: &Volume| match resize {
            Resize::Exact => sizes[&volume.name],
            Resize::Never => volume.size_mb,
        };
        let is_complete =
            own.len() == sizes.len() && own.iter().all(|volume| volume.size_mb == size_mb(volume));
        let is_placed = resize == Resize::Never || group.iter().all(Claimant::keeps_placement);
        if let Some(first) = own.first().filter(|_| is_complete && is_placed) {
            return Ok((first.node_id.clone(), first.node_name.clone()));
        }
        let nodes = self.catalog.cluster.volume_nodes().await;
        let protected = self.catalog.protected_memory();
        DiskInventory::new(nodes, &self.catalog.registry.load(), of_space)
            .avoiding(protected.nodes_too_full_for(&functions))
            .place(&functions, &own, size_mb)
            .map_err(conflict)
    }
}

impl Claimant<'_> {
    /// Whether the function's current record mounts a volume.
    fn mounted(&self, name: &VolumeName) -> bool {
        let before = self.before.as_ref();
        before.is_some_and(|before| before.volumes.contains_key(name))
    }

    fn keeps_placement(&self) -> bool {
        let before = self.before.as_ref();
        before.is_some_and(|before| before.placement == self.function.placement)
    }
}

fn functions_of<'a>(group: &[Claimant<'a>]) -> Vec<&'a Function> {
    group.iter().map(|claimant| claimant.function).collect()
}

/// A listed change restarts every function that mounts the volume, so one that only joins its users is not listed.
fn difference(stored: Option<&Volume>, wanted: &Volume, was_unused: bool) -> Option<RecordChange> {
    let name = wanted.name.as_str();
    let Some(stored) = stored else {
        return Some(record_change("create", "volume", name, []));
    };
    let mut fields = Vec::new();
    if was_unused {
        fields.push("functionId".to_owned());
    }
    if stored.size_mb != wanted.size_mb {
        fields.push("sizeMb".to_owned());
    }
    (!fields.is_empty()).then(|| record_change("update", "volume", name, fields))
}
