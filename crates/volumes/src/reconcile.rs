//! Reconciles this node's disks with the store. Disks with a tombstone for deletion are deleted, and other disks
//! without a record are registered as volumes.

use std::collections::BTreeSet;

use protocol::{DiskId, Volume};
use providers::DiskStatus;
use store::retry_on_conflict;

use crate::records::{Records, set_aside};
use crate::{Error, Volumes};

impl Volumes {
    pub(crate) async fn reconcile(&self) -> Result<(), Error> {
        let _permit = self.reconciling.acquire().await;
        // List the disks first. A record is created before its disk, so a new disk cannot appear to lack one.
        let mut disks = self.local_disks().await?;
        let records = Records::read(&*self.args.store).await?;
        let tombstones = records
            .tombstones
            .iter()
            .filter(|(_, tombstone)| tombstone.node_id == self.args.node_id);
        let mut absent: BTreeSet<&DiskId> = tombstones.map(|(disk, _)| disk).collect();
        absent.retain(|id| disks.iter().all(|disk| disk.volume.disk != **id));
        disks.retain(|disk| !is_reconciled(disk, &records.volumes));
        disks.sort_by_key(|disk| std::cmp::Reverse(disk.volume.generation));
        let mut outcome = Ok(());
        for disk in &disks {
            outcome = outcome.and(
                self.reconcile_disk(&disk.volume.disk, Some(&disk.volume))
                    .await,
            );
        }
        for disk in absent {
            outcome = outcome.and(self.reconcile_disk(disk, None).await);
        }
        outcome
    }

    /// `label` is the record saved with the disk, or `None` if only a tombstone exists.
    async fn reconcile_disk(&self, disk: &DiskId, label: Option<&Volume>) -> Result<(), Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            if let Some(label) = label.filter(|_| records.with_disk(disk).is_none()) {
                records.require_known(label)?;
            }
            let mut adopted = None;
            let is_deleted = records
                .tombstones
                .get(disk)
                .map(|tombstone| tombstone.is_deleted);
            match (records.with_disk(disk), label) {
                (Some(record), Some(label)) if record.generation > label.generation => {
                    self.transfers.finish_import(disk);
                    return Ok(self.disks()?.relabel(record).await?);
                }
                // Moves and backups take the host names from the record.
                (Some(record), Some(label)) if lacks_hostnames(record, label) => {
                    let mut record = record.clone();
                    record.hostnames.extend(label.hostnames.clone());
                    records.put(&record);
                }
                (Some(_), _) => return Ok(()),
                (None, _) if is_deleted == Some(true) => {
                    self.args.control.volumes.revoke(disk).await?;
                    self.disks()?.delete(disk).await?;
                }
                (None, Some(label)) => {
                    if self.is_incoming(label).await {
                        return Ok(());
                    }
                    let label = Volume {
                        node_id: self.args.node_id.clone(),
                        node_name: self.node_name().to_owned(),
                        is_initialized: true,
                        ..label.clone()
                    };
                    let record = record_for(label, &records.volumes, is_deleted.is_some());
                    self.args.control.volumes.revoke(disk).await?;
                    records.put(&record);
                    adopted = Some(record);
                }
                // The tombstone stays for a disk that turns up later.
                (None, None) => return Ok(()),
            }
            records.delete_tombstone(disk);
            if records.commit(store).await? {
                self.transfers.finish_import(disk);
                if let Some(record) = adopted {
                    tracing::warn!(space = %record.space, volume = %record.name, %disk, "disk without a record registered as a volume");
                    self.disks()?.relabel(&record).await?;
                }
                return Ok(());
            }
        })
    }

    /// Whether the operation that imported a disk may still commit it.
    async fn is_incoming(&self, label: &Volume) -> bool {
        let Some(id) = self.transfers.importing_operation(&label.disk) else {
            return false;
        };
        let is_alive =
            crate::operations::node_of(&id).is_some_and(|node| self.live_nodes().contains(&node));
        match self.operation(label.space.clone(), id).await {
            Ok(operation) => !operation.has_ended,
            Err(Error::NotFound(_)) => false,
            Err(_) => is_alive,
        }
    }
}

pub(crate) fn is_reconciled(disk: &DiskStatus, volumes: &[Volume]) -> bool {
    volumes.iter().any(|volume| {
        volume.disk == disk.volume.disk
            && volume.generation <= disk.volume.generation
            && !lacks_hostnames(volume, &disk.volume)
    })
}

fn lacks_hostnames(record: &Volume, label: &Volume) -> bool {
    let mut hostnames = label.hostnames.iter();
    hostnames.any(|(id, hostname)| record.hostnames.get(id) != Some(hostname))
}

/// Builds the record for an unregistered disk. The disk keeps its volume name unless it is outdated, or newer or
/// unrelated data uses that name.
fn record_for(label: Volume, volumes: &[Volume], is_outdated: bool) -> Volume {
    let holder = |wanted: &Volume| {
        volumes
            .iter()
            .find(|volume| volume.space == wanted.space && volume.name == wanted.name)
    };
    let is_successor = |other: &Volume| {
        other.created_at_ms == label.created_at_ms && other.generation < label.generation
    };
    if !is_outdated
        && holder(&label).is_none_or(|other| !other.is_initialized || is_successor(other))
    {
        return label;
    }
    let mut record = set_aside(&label, "found");
    while holder(&record).is_some() {
        record.name = set_aside(
            &Volume {
                disk: DiskId::random(),
                ..label.clone()
            },
            "found",
        )
        .name;
    }
    record
}

#[cfg(test)]
mod tests {
    use protocol::{NodeId, Space};

    use super::*;

    fn volume(generation: u64, created_at_ms: u64, is_initialized: bool) -> Volume {
        Volume {
            space: Space::default_space(),
            name: "d".repeat(64).parse().unwrap(),
            function_id: "db".parse().ok(),
            shared_with: BTreeSet::new(),
            first_starts: BTreeSet::new(),
            hostnames: std::collections::BTreeMap::new(),
            shared_resizes: None,
            size_mb: 16,
            node_id: NodeId::random(),
            node_name: "n1".into(),
            disk: DiskId::random(),
            generation,
            is_initialized,
            is_privileged: false,
            created_at_ms,
        }
    }

    #[test]
    fn unknown_disk_takes_its_name_only_from_older_data() {
        let label = volume(5, 1, true);
        for (case, stored, is_outdated, keeps_name) in [
            ("wiped store", vec![], false, true),
            (
                "store from before a move",
                vec![volume(4, 1, true)],
                false,
                true,
            ),
            (
                "deploy that has not started",
                vec![volume(1, 2, false)],
                false,
                true,
            ),
            (
                "other volume of this name",
                vec![volume(1, 2, true)],
                false,
                false,
            ),
            ("restored elsewhere", vec![volume(6, 1, true)], false, false),
            ("restored elsewhere, and deleted", vec![], true, false),
            (
                "both names taken",
                vec![volume(6, 1, true), set_aside(&label, "found")],
                false,
                false,
            ),
        ] {
            let record = record_for(label.clone(), &stored, is_outdated);
            assert_eq!(
                (record == label, &record.disk),
                (keeps_name, &label.disk),
                "{case}"
            );
            let is_apart = record.function_id.is_none()
                && stored.iter().all(|volume| volume.name != record.name);
            assert!(keeps_name || is_apart, "{case}");
        }
    }
}
