//! Reads volume records from the store, and changes them atomically.

use std::collections::{BTreeMap, BTreeSet};

use protocol::api::VolumeBackup;
use protocol::stored::{encode, rewrite};
use protocol::{DiskId, NodeId, Record, Space, Volume, VolumeName};
use serde::{Deserialize, Serialize};
use store::{Entry, Precondition, Store, Transaction, Write};

use crate::Error;
use crate::inventory::{Inventory, Loss};
use crate::repository::Damage;

const DISKS_PREFIX: &str = "volume-disks/";
const TOMBSTONES_PREFIX: &str = "volume-disks/notes/";
/// Every transaction writes this key, so that no disk ends up with two records, and a delayed commit fails after any
/// later one.
const GUARD: &str = "volume-disks/guard";
const STATUS_PREFIX: &str = "volume-backups/status/";

/// The volumes of all spaces, and a transaction that commits only if the records it writes are unchanged.
pub(crate) struct Records {
    pub(crate) volumes: Vec<Volume>,
    pub(crate) tombstones: BTreeMap<DiskId, DiskTombstone>,
    /// The keys of the damaged volumes and tombstones, which are missing from the fields above.
    damaged: Vec<String>,
    entries: Vec<Entry>,
    change: Transaction,
}

/// Why a disk has no record. Its node removes the tombstone when it has acted on it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskTombstone {
    pub(crate) node_id: NodeId,
    /// Whether the disk must be deleted. If not, a restore replaced it while its node was down.
    pub(crate) is_deleted: bool,
}

/// The stored results of a volume's backups.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct BackupState {
    /// Destination, time and request of the last scheduled attempt.
    pub(crate) destination: String,
    pub(crate) attempted_at_ms: u64,
    pub(crate) served: u64,
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failures: Option<FailureStreak>,
    pub(crate) last: Option<VolumeBackup>,
    /// Whether peers looked for the last backup, and none found it.
    pub(crate) is_unshared: bool,
    pub(crate) prune_error: Option<String>,
    /// Why the last check failed, unless it proved damage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) check_error: Option<String>,
    /// The most recently retired repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) damage: Option<Damage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) loss: Option<Loss>,
    pub(crate) inventory: Inventory,
}

/// The backups that have failed since the last successful one.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FailureStreak {
    pub(crate) count: u32,
    pub(crate) last_at_ms: u64,
}

impl Records {
    pub(crate) async fn read(store: &dyn Store) -> Result<Self, Error> {
        let mut tombstones = BTreeMap::new();
        let mut damaged = Vec::new();
        let mut guard = Precondition::Absent;
        for entry in store.list(DISKS_PREFIX).await?.entries {
            if entry.key == GUARD {
                guard = Precondition::At(entry.revision);
            } else if let Some(Ok(disk)) = entry.key.strip_prefix(TOMBSTONES_PREFIX).map(str::parse)
            {
                match entry.decode() {
                    Ok(tombstone) => drop(tombstones.insert(disk, tombstone)),
                    Err(_) => damaged.push(entry.key),
                }
            }
        }
        let entries = store.list(Volume::PREFIX).await?.entries;
        let mut volumes = Vec::new();
        for entry in &entries {
            match entry.decode() {
                Ok(volume) => volumes.push(volume),
                Err(_) => damaged.push(entry.key.clone()),
            }
        }
        Ok(Self {
            volumes,
            tombstones,
            damaged,
            entries,
            change: Transaction {
                preconditions: vec![(GUARD.to_owned(), guard)],
                writes: vec![Write::Put(GUARD.to_owned(), "{}".into())],
            },
        })
    }

    /// Fails if the key of a damaged record is selected.
    pub(crate) fn require_intact(&self, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
        let damaged = self.damaged.iter().find(|key| is_selected(key));
        damaged.map_or(Ok(()), |key| Err(store::Error::damaged(key).into()))
    }

    /// Fails if a damaged record may concern this volume's disk. Call this before acting on the absence of a record.
    pub(crate) fn require_known(&self, volume: &Volume) -> Result<(), Error> {
        let space = Volume::prefix_of(volume.space.as_str());
        self.require_intact(|key| key.starts_with(&space) || key.ends_with(volume.disk.as_str()))
    }

    pub(crate) fn find(&self, space: &Space, name: &VolumeName) -> Option<&Volume> {
        self.volumes
            .iter()
            .find(|volume| volume.space == *space && volume.name == *name)
    }

    pub(crate) fn require(&self, space: &Space, name: &VolumeName) -> Result<&Volume, Error> {
        self.require_intact(|key| key == Volume::key_of(space.as_str(), name.as_str()))?;
        self.find(space, name).ok_or_else(|| {
            let names: Vec<_> = self
                .volumes
                .iter()
                .filter(|volume| volume.space == *space)
                .map(|volume| volume.name.as_str())
                .collect();
            let known = if names.is_empty() {
                "and no other volumes".to_owned()
            } else {
                format!("expected one of: {}", names.join(", "))
            };
            Error::NotFound(format!("space {space} has no volume {name}, {known}"))
        })
    }

    pub(crate) fn with_disk(&self, disk: &DiskId) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.disk == *disk)
    }

    /// See [`Volume::group`].
    pub(crate) fn group(&self, volume: &Volume) -> Vec<Volume> {
        volume.group(&self.volumes).into_iter().cloned().collect()
    }

    pub(crate) fn put(&mut self, volume: &Volume) {
        let stored = self.require_unchanged(volume);
        self.change
            .writes
            .push(Write::Put(volume.key(), rewrite(&stored, volume).into()));
    }

    pub(crate) fn delete(&mut self, volume: &Volume) {
        self.require_unchanged(volume);
        self.change
            .writes
            .extend([volume.key(), BackupState::key(volume)].map(Write::Delete));
    }

    /// Records that this volume's disk no longer belongs to a record.
    pub(crate) fn put_tombstone(&mut self, volume: &Volume, is_deleted: bool) {
        let tombstone = DiskTombstone {
            node_id: volume.node_id.clone(),
            is_deleted,
        };
        self.change.writes.push(Write::Put(
            format!("{TOMBSTONES_PREFIX}{}", volume.disk),
            encode(&tombstone).into(),
        ));
    }

    pub(crate) fn delete_tombstone(&mut self, disk: &DiskId) {
        self.change
            .writes
            .push(Write::Delete(format!("{TOMBSTONES_PREFIX}{disk}")));
    }

    /// Adds the guards of the catalog.
    pub(crate) fn merge(&mut self, guards: Transaction) {
        self.change.preconditions.extend(guards.preconditions);
        self.change.writes.extend(guards.writes);
    }

    /// Returns `false` on a conflict with a concurrent change.
    pub(crate) async fn commit(self, store: &dyn Store) -> Result<bool, Error> {
        Ok(store.try_commit(self.change).await?)
    }

    /// Returns the stored value, which is empty for a new record.
    fn require_unchanged(&mut self, volume: &Volume) -> bytes::Bytes {
        let key = volume.key();
        let entry = self.entries.iter().find(|entry| entry.key == key);
        self.change.preconditions.push((
            key,
            entry.map_or(Precondition::Absent, |entry| {
                Precondition::At(entry.revision)
            }),
        ));
        entry.map(|entry| entry.value.clone()).unwrap_or_default()
    }
}

impl BackupState {
    pub(crate) fn key(volume: &Volume) -> String {
        format!("{STATUS_PREFIX}{}/{}", volume.space, volume.name)
    }

    pub(crate) async fn read(store: &dyn Store, volume: &Volume) -> Result<Self, Error> {
        let entry = store.get(&Self::key(volume)).await?;
        Ok(entry
            .and_then(|entry| entry.decode().ok())
            .unwrap_or_default())
    }

    /// Returns the backup state of all volumes, by store key. A damaged one is left out, and the next backup replaces it.
    pub(crate) async fn read_all(store: &dyn Store) -> Result<BTreeMap<String, Self>, Error> {
        let entries = store.list(STATUS_PREFIX).await?.entries;
        let decode = |entry: &Entry| Some((entry.key.clone(), entry.decode().ok()?));
        Ok(entries.iter().filter_map(decode).collect())
    }

    /// Updates the state without checking its revision. Only the volume's node calls this, from within an operation.
    pub(crate) async fn update(
        store: &dyn Store,
        volume: &Volume,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), Error> {
        let key = Self::key(volume);
        let entry = store.get(&key).await?;
        let (mut status, stored): (Self, _) = entry
            .and_then(|entry| Some((entry.decode().ok()?, entry.value)))
            .unwrap_or_default();
        change(&mut status);
        let transaction = Transaction {
            preconditions: vec![(volume.key(), Precondition::Present)],
            writes: vec![Write::Put(key, rewrite(&stored, &status).into())],
        };
        store.try_commit(transaction).await?;
        Ok(())
    }
}

/// Returns a generation that is at least the current time, so that the later of two changes wins even if a restored
/// store has lost the earlier one.
pub(crate) fn next_generation(volume: &Volume) -> u64 {
    (volume.generation + 1).max(support::clock::now_ms())
}

/// Returns a record for the same disk as an unattached volume, with a name such as `data-replaced-1a2b3c4d`.
pub(crate) fn set_aside(volume: &Volume, why: &str) -> Volume {
    let name = format!(
        "{:.44}-{why}-{:.8}",
        volume.name.as_str(),
        volume.disk.as_str()
    );
    Volume {
        name: name
            .parse()
            .expect("the name has only valid characters, and at most 64"),
        function_id: None,
        shared_with: BTreeSet::new(),
        first_starts: BTreeSet::new(),
        generation: next_generation(volume),
        created_at_ms: support::clock::now_ms(),
        ..volume.clone()
    }
}
