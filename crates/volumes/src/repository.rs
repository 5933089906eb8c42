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
use crate::restic::Restic;

/// The directory of the repositories, in that of a cluster.
pub(crate) const ROOT: &str = "volumes";
const MARKERS: &str = "hearth";
const MARKER_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Repository(pub(crate) Location);

/// Says that a snapshot is complete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Marker {
    #[serde(flatten)]
    pub(crate) backup: VolumeBackup,
    pub(crate) volume: Volume,
    /// The volumes that have a backup of the same instant, this one included.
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
            // The key of an interrupted `init` would fail the next.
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

    /// Keeps the newest scheduled backups, and as many manual ones. A damaged marker ends that, since it may name any snapshot.
    pub(crate) async fn prune(&self, restic: &Restic, keep: u32) -> Result<(), Error> {
        let mut counts = [0; 2];
        let mut kept = Vec::new();
        for (number, size) in self.numbers().await? {
            let backup = self.read_marker(number, size).await?.backup;
            let count = &mut counts[usize::from(backup.is_manual)];
            *count += 1;
            if *count <= keep.max(1) {
                kept.push(backup.snapshot);
            } else {
                self.marker_file(number).remove().await?;
            }
        }
        // An empty list is a fault of the destination: a backup was just taken.
        if !kept.is_empty() && self.0.join("snapshots").list().await?.len() > kept.len() {
            restic.retain(&kept).await?;
        }
        Ok(())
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

/// Up to `max` backups of a volume, newest first. `series` are the directories of a cluster and of those that it was recovered from.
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
            // An original may have gone on beside its copy.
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
