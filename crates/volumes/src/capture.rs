//! Captures a group of volumes at one instant, without reading those that are unchanged since their last backup.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::DiskId;
use protocol::api::VolumeBackup;
use providers::{DiskArchive, DiskStatus, Disks};

use crate::Error;
use crate::target::Target;

/// The fingerprint of each disk just before its last backup, and that backup's snapshot ID.
#[derive(Debug, Default)]
pub(crate) struct SavedDisks(Mutex<BTreeMap<DiskId, (u64, String)>>);

/// The volumes of a group at one instant.
pub(crate) struct Capture {
    /// The content of each volume, and its fingerprint from before that instant.
    pub(crate) contents: Vec<(Content, Option<u64>)>,
    /// How long writes were paused.
    pub(crate) pause: Duration,
}

pub(crate) enum Content {
    /// The volume is the same as in this backup.
    Unchanged(VolumeBackup),
    Archive(DiskArchive),
}

impl SavedDisks {
    /// Takes one snapshot of the volumes that have changed.
    pub(crate) async fn capture(
        &self,
        disks: &dyn Disks,
        targets: &[Target<'_>],
    ) -> Result<Capture, Error> {
        let mut states = Vec::new();
        for target in targets {
            let disk = &target.volume.disk;
            let fingerprint = disks.fingerprint(disk).await;
            let saved = self.0.lock().get(disk).cloned();
            let same = match saved.filter(|(saved, _)| Some(*saved) == fingerprint) {
                Some((_, snapshot)) => {
                    let last = target.last_if_verified().await?;
                    last.filter(|last| last.snapshot == snapshot)
                }
                None => None,
            };
            states.push((disk, fingerprint, same));
        }
        // The second round, if there is one, reads all volumes.
        let snapshot = loop {
            let changed = states.iter().filter(|(.., same)| same.is_none());
            let changed = Vec::from_iter(changed.map(|(disk, ..)| DiskId::clone(disk)));
            let snapshot = disks.snapshot(&changed).await?;
            // The other volumes belong to the snapshot's instant only if they are still unchanged after it.
            let mut is_consistent = true;
            for (disk, fingerprint, same) in &states {
                if same.is_some() && !changed.is_empty() {
                    is_consistent &= disks.fingerprint(disk).await == *fingerprint;
                }
            }
            if is_consistent {
                break snapshot;
            }
            for (.., same) in &mut states {
                *same = None;
            }
        };
        let mut archives = snapshot.archives;
        let contents = states.into_iter().map(|(_, fingerprint, same)| match same {
            Some(backup) => (Content::Unchanged(backup), fingerprint),
            None => (Content::Archive(archives.remove(0)), fingerprint),
        });
        Ok(Capture {
            contents: contents.collect(),
            pause: snapshot.pause,
        })
    }

    /// Remembers the snapshot that has a disk's content, and forgets the disks that are not among the `existing` ones.
    pub(crate) fn record(
        &self,
        disk: &DiskId,
        (fingerprint, snapshot): (u64, &str),
        existing: &[DiskStatus],
    ) {
        let mut saved = self.0.lock();
        saved.retain(|disk, _| existing.iter().any(|status| status.volume.disk == *disk));
        saved.insert(disk.clone(), (fingerprint, snapshot.to_owned()));
    }
}
