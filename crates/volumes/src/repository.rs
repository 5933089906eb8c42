//! The backups of one volume: a restic repository, and a marker for each complete snapshot.
//!
//! ```text
//! CLUSTER-RANDOM/volumes/SPACE/NAME/                      the repository
//! CLUSTER-RANDOM/volumes/SPACE/NAME/hearth/NUMBER.json    written last, and removed first
//! ```

use std::cmp::Reverse;

use backups::Location;
use config::settings::Secret;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::api::VolumeBackup;
use protocol::stored::encode;
use protocol::{Space, Volume, VolumeName};
use providers::DiskArchive;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::restic::{Repack, Restic};

/// The subdirectory of a cluster's backups that contains the repositories.
pub(crate) const ROOT: &str = "volumes";
const MARKERS: &str = "hearth";
const MARKER_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Repository(pub(crate) Location);

/// The file that marks a snapshot as complete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Marker {
    #[serde(flatten)]
    pub(crate) backup: VolumeBackup,
    pub(crate) volume: Volume,
    /// All volumes that were captured at the same instant, including this one.
    pub(crate) group: Vec<VolumeName>,
}

impl Repository {
    pub(crate) fn new(series: &Location, space: &Space, name: &VolumeName) -> Self {
        Self(series.join(&format!("{ROOT}/{space}/{name}")))
    }

    /// Prepares a backup: creates the repository, or removes the locks of dead processes.
    pub(crate) async fn open(&self, password: &Secret) -> Result<Restic, Error> {
        let restic = Restic::new(&self.0, password).await?;
        if !self
            .0
            .list()
            .await?
            .iter()
            .any(|(name, _)| name == "config")
        {
            // A key left by an interrupted `restic init` would make the next one fail.
            if self.0.join("snapshots").list().await?.is_empty() {
                let keys = self.0.join("keys");
                for (name, _) in keys.list().await? {
                    keys.join(&name).remove().await?;
                }
            }
            restic.run(&["init"]).await?;
        } else if !self.0.join("locks").list().await?.is_empty() {
            restic.run(&["unlock"]).await?;
        }
        Ok(restic)
    }

    pub(crate) async fn read(
        &self,
        marker: &Marker,
        password: &Secret,
    ) -> Result<DiskArchive, Error> {
        Ok(Restic::new(&self.0, password)
            .await?
            .read(&marker.backup.snapshot, marker.backup.bytes)?)
    }

    pub(crate) async fn write_marker(&self, marker: &Marker) -> Result<(), Error> {
        let content = stream::iter([Ok(encode(marker).into())]).boxed();
        Ok(self
            .marker_file(marker.backup.number)
            .write(content)
            .await?)
    }

    /// Applies the retention limit after a successful backup.
    pub(crate) async fn prune(&self, restic: &Restic, keep: u32) -> Result<(), Error> {
        if let Some(kept) = self.remove_old_markers(keep, |_| true).await? {
            restic.retain(&kept, Repack::Allowed).await?;
        }
        Ok(())
    }

    /// Keeps the newest `keep` scheduled backups, and as many manual ones. Only restorable backups count towards the limit.
    /// Returns the snapshots to keep, or `None` if restic has nothing to remove.
    ///
    /// A damaged marker aborts pruning, because it could refer to any snapshot.
    async fn remove_old_markers(
        &self,
        keep: u32,
        is_restorable: impl Fn(&Marker) -> bool,
    ) -> Result<Option<Vec<String>>, Error> {
        let mut counts = [0; 2];
        let mut kept = Vec::new();
        for (number, size) in self.numbers().await? {
            let marker = self.read_marker(number, size).await?;
            let count = &mut counts[usize::from(marker.backup.is_manual)];
            if *count < keep.max(1) {
                *count += u32::from(is_restorable(&marker));
                kept.push(marker.backup.snapshot);
            } else {
                self.marker_file(number).remove().await?;
            }
        }
        // A faulty destination may list no markers, which must not remove every snapshot.
        let has_others =
            counts != [0; 2] && self.0.join("snapshots").list().await?.len() > kept.len();
        Ok(has_others.then_some(kept))
    }

    /// Returns the number and time of each backup that has both its marker and its snapshot.
    async fn intact_backups(&self) -> Result<Vec<(u64, u64)>, Error> {
        let snapshots = self.0.join("snapshots").list().await?;
        let mut intact = Vec::new();
        for (number, size) in self.numbers().await? {
            let backup = self.read_marker(number, size).await?.backup;
            if snapshots
                .iter()
                .any(|(id, _)| id.starts_with(&backup.snapshot))
            {
                intact.push((backup.number, backup.taken_at));
            }
        }
        Ok(intact)
    }

    /// The number and the size of each marker, newest first.
    pub(crate) async fn numbers(&self) -> Result<Vec<(u64, u64)>, Error> {
        let files = self.0.join(MARKERS).list().await?;
        let mut numbers: Vec<(u64, u64)> = files
            .iter()
            .filter_map(|(name, size)| Some((name.strip_suffix(".json")?.parse().ok()?, (*size)?)))
            .collect();
        numbers.sort_by_key(|marker| Reverse(*marker));
        Ok(numbers)
    }

    async fn read_marker(&self, number: u64, size: u64) -> Result<Marker, Error> {
        let file = self.marker_file(number);
        let chunks: Result<Vec<_>, _> = file.read(size.min(MARKER_BYTES_MAX)).try_collect().await;
        let json = chunks
            .map_err(|error| Error::Storage(format!("reading {file}: {error}")))?
            .concat();
        let mut marker: Marker = serde_json::from_slice(&json).map_err(|error| {
            Error::Storage(format!(
                "{file} is damaged ({error}): remove it to use the other backups"
            ))
        })?;
        // The destination may have been copied.
        marker.backup.repository = self.0.to_string();
        Ok(marker)
    }

    fn marker_file(&self, number: u64) -> Location {
        self.0.join(&format!("{MARKERS}/{number:06}.json"))
    }
}

/// Applies the retention limit after a failed backup, so that lowering `keep` frees space in a full destination.
///
/// A failed attempt may have written markers for only some volumes of the group. Such a backup cannot be restored, so it must
/// not displace an older, complete one.
pub(crate) async fn prune_after_failure(
    series: &Location,
    group: &[Volume],
    password: &Secret,
    keep: u32,
) -> Result<(), Error> {
    let mut members = Vec::new();
    for volume in group {
        let repository = Repository::new(series, &volume.space, &volume.name);
        members.push((&volume.name, repository.intact_backups().await?, repository));
    }
    let is_restorable = |marker: &Marker| {
        let backup = (marker.backup.number, marker.backup.taken_at);
        marker.group.iter().all(|wanted| {
            members
                .iter()
                .any(|(name, intact, _)| *name == wanted && intact.contains(&backup))
        })
    };
    let mut outcome = Ok(());
    for (.., repository) in &members {
        let prune = async {
            if let Some(kept) = repository.remove_old_markers(keep, is_restorable).await? {
                let restic = repository.open(password).await?;
                restic.retain(&kept, Repack::Never).await?;
            }
            Ok(())
        };
        outcome = outcome.and(prune.await);
    }
    outcome
}

/// Returns up to `max` backups of a volume, newest first. `series` lists the directories of the cluster and of the
/// clusters it was recovered from.
pub(crate) async fn find_markers(
    series: &[Location],
    space: &Space,
    name: &VolumeName,
    max: usize,
) -> Result<Vec<(Repository, Marker)>, Error> {
    let mut found: Vec<(Repository, Marker)> = Vec::new();
    for series in series {
        let repository = Repository::new(series, space, name);
        for (number, size) in repository.numbers().await? {
            if found.len() == max {
                return Ok(found);
            }
            // The original cluster may have kept taking backups after the recovery.
            if found
                .last()
                .is_none_or(|(_, later)| number < later.backup.number)
            {
                found.push((
                    repository.clone(),
                    repository.read_marker(number, size).await?,
                ));
            }
        }
    }
    Ok(found)
}
