//! The backups of one volume: a restic repository, and a marker for each complete snapshot.
//!
//! ```text
//! CLUSTER-RANDOM/volumes/SPACE/NAME/                       the first repository
//! CLUSTER-RANDOM/volumes/SPACE/NAME/hearth/NUMBER.json     written last, and removed first
//! CLUSTER-RANDOM/volumes/SPACE/NAME/hearth/damaged.json    retires the repository
//! CLUSTER-RANDOM/volumes/SPACE/NAME.2/                     its successor
//! ```

use std::cmp::Reverse;

use backups::Location;
use config::settings::Secret;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::api::{BackupIntegrity, VolumeBackup};
use protocol::stored::encode;
use protocol::{Space, Volume, VolumeName};
use providers::DiskArchive;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Error;
use crate::inventory::BackupId;
use crate::restic::Restic;

/// The subdirectory of a cluster's backups that contains the repositories.
pub(crate) const ROOT: &str = "volumes";
const MARKERS: &str = "hearth";
const DAMAGE_FILE: &str = "damaged.json";
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Repository {
    pub(crate) location: Location,
    /// 1 for a volume's first repository. Each successor of a damaged one has the next number.
    pub(crate) generation: u32,
    /// Set if the repository is retired.
    pub(crate) damage: Option<Damage>,
}

/// Why a repository was retired.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Damage {
    pub(crate) repository: String,
    pub(crate) at_ms: u64,
    pub(crate) error: String,
}

/// The names of a repository's markers and snapshots.
pub(crate) struct Listing {
    numbers: Vec<(u64, u64)>,
    snapshots: Vec<(String, Option<u64>)>,
}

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
    pub(crate) fn new(
        series: &Location,
        space: &Space,
        name: &VolumeName,
        generation: u32,
    ) -> Self {
        let directory = match generation {
            1 => format!("{ROOT}/{space}/{name}"),
            _ => format!("{ROOT}/{space}/{name}.{generation}"),
        };
        Self {
            location: series.join(&directory),
            generation,
            damage: None,
        }
    }

    /// Returns a volume's repositories in one cluster's directory, newest first.
    pub(crate) async fn find_all(
        series: &Location,
        space: &Space,
        name: &VolumeName,
    ) -> Result<Vec<Self>, Error> {
        let mut found = Vec::new();
        for (other, generation) in list_repositories(series, space).await? {
            if other == *name {
                let mut repository = Self::new(series, space, name, generation);
                repository.damage = repository.read_damage().await?;
                found.push(repository);
            }
        }
        found.sort_by_key(|repository| Reverse(repository.generation));
        Ok(found)
    }

    /// Prepares a backup: creates the repository, or removes the locks of dead processes.
    pub(crate) async fn open(&self, password: &Secret) -> Result<Restic, Error> {
        let restic = Restic::new(&self.location, password).await?;
        let Some(defect) = self.find_defect().await? else {
            self.unlock(&restic).await?;
            return Ok(restic);
        };
        if !self.location.join("snapshots").list().await?.is_empty() {
            return Err(Error::Damaged(defect.to_owned()));
        }
        if self.config_size().await?.is_some() {
            self.location.join("config").remove().await?;
        }
        // A key left by an interrupted `restic init` would make the next one fail.
        let keys = self.location.join("keys");
        for (name, _) in keys.list().await? {
            keys.join(&name).remove().await?;
        }
        restic.run(&["init"]).await?;
        Ok(restic)
    }

    pub(crate) async fn read(
        &self,
        marker: &Marker,
        password: &Secret,
    ) -> Result<DiskArchive, Error> {
        Ok(Restic::new(&self.location, password)
            .await?
            .read(&marker.backup.snapshot, marker.backup.bytes)?)
    }

    pub(crate) async fn write_marker(&self, marker: &Marker) -> Result<(), Error> {
        write_json(&self.marker_file(marker.backup.number), marker).await
    }

    pub(crate) async fn remove_marker(&self, number: u64) -> Result<(), Error> {
        Ok(self.marker_file(number).remove().await?)
    }

    /// Marks the repository as damaged, so that the next backup starts another.
    pub(crate) async fn retire(&self, damage: &Damage) -> Result<(), Error> {
        write_json(&self.location.join(MARKERS).join(DAMAGE_FILE), damage).await
    }

    pub(crate) async fn list(&self) -> Result<Listing, Error> {
        Ok(Listing {
            numbers: self.numbers().await?,
            snapshots: self.location.join("snapshots").list().await?,
        })
    }

    /// The number and the size of each marker, newest first.
    pub(crate) async fn numbers(&self) -> Result<Vec<(u64, u64)>, Error> {
        let files = self.location.join(MARKERS).list().await?;
        let mut numbers: Vec<(u64, u64)> = files
            .iter()
            .filter_map(|(name, size)| Some((name.strip_suffix(".json")?.parse().ok()?, (*size)?)))
            .collect();
        numbers.sort_by_key(|marker| Reverse(*marker));
        Ok(numbers)
    }

    /// Reads up to `max` markers with a number below `end`, newest first. A damaged marker is an error, because it could be
    /// the one that the caller needs, unless the repository has already been retired.
    pub(crate) async fn markers(&self, end: u64, max: usize) -> Result<Vec<Marker>, Error> {
        let mut markers = Vec::new();
        for (number, size) in self.numbers().await? {
            if number < end && markers.len() < max {
                match self.read_marker(number, size).await {
                    Err(Error::Damaged(_)) if self.damage.is_some() => {}
                    marker => markers.push(marker?),
                }
            }
        }
        Ok(markers)
    }

    async fn read_marker(&self, number: u64, size: u64) -> Result<Marker, Error> {
        let file = self.marker_file(number);
        let json = read_file(&file, size).await?;
        let mut marker: Marker = serde_json::from_slice(&json).map_err(|error| {
            Error::Damaged(format!(
                "{file} is damaged ({error}): remove it to use the other backups"
            ))
        })?;
        // The destination may have been copied.
        marker.backup.repository = self.location.to_string();
        if self.damage.is_some() {
            marker.backup.integrity = BackupIntegrity::Suspect;
        }
        Ok(marker)
    }

    async fn read_damage(&self) -> Result<Option<Damage>, Error> {
        let directory = self.location.join(MARKERS);
        let files = directory.list().await?;
        let Some((_, Some(size))) = files.iter().find(|(name, _)| name == DAMAGE_FILE) else {
            return Ok(None);
        };
        let json = read_file(&directory.join(DAMAGE_FILE), *size).await?;
        Ok(Some(serde_json::from_slice(&json).unwrap_or_default()))
    }

    /// Says why no password could open the repository. restic would blame the password or the destination.
    async fn find_defect(&self) -> Result<Option<&'static str>, Error> {
        match self.config_size().await? {
            None => return Ok(Some("its file `config` is missing")),
            Some(0) => return Ok(Some("its file `config` is empty")),
            Some(_) => {}
        }
        let directory = self.location.join("keys");
        for (name, size) in directory.list().await? {
            if !is_corrupt(&directory, &name, size).await {
                return Ok(None);
            }
        }
        Ok(Some("its directory `keys` has no intact key"))
    }

    async fn config_size(&self) -> Result<Option<u64>, Error> {
        let files = self.location.list().await?;
        Ok(files
            .into_iter()
            .find(|(name, _)| name == "config")
            .and_then(|(_, size)| size))
    }

    /// Removes stale and unreadable locks. A live lock stays, because an operator may be running restic.
    async fn unlock(&self, restic: &Restic) -> Result<(), Error> {
        let directory = self.location.join("locks");
        let locks = directory.list().await?;
        for (name, size) in &locks {
            // `restic unlock` skips a lock that it cannot read, and restic 0.18 then waits for it.
            if is_corrupt(&directory, name, *size).await {
                directory.join(name).remove().await?;
            }
        }
        if !locks.is_empty() {
            restic.run(&["unlock"]).await?;
        }
        Ok(())
    }

    fn marker_file(&self, number: u64) -> Location {
        self.location.join(&format!("{MARKERS}/{number:06}.json"))
    }
}

impl Listing {
    /// Whether a backup has both its marker and its snapshot.
    pub(crate) fn contains(&self, BackupId(number, snapshot): &BackupId) -> bool {
        self.numbers.iter().any(|(listed, _)| listed == number)
            && self
                .snapshots
                .iter()
                .any(|(id, _)| id.starts_with(snapshot))
    }

    /// Returns the highest backup number, or 0.
    pub(crate) fn newest(&self) -> u64 {
        self.numbers.first().map_or(0, |(number, _)| *number)
    }

    pub(crate) fn snapshot_count(&self) -> usize {
        self.snapshots.len()
    }
}

/// Returns the volume and the generation of each repository of a space.
pub(crate) async fn list_repositories(
    series: &Location,
    space: &Space,
) -> Result<Vec<(VolumeName, u32)>, Error> {
    let directories = series
        .join(&format!("{ROOT}/{space}"))
        .directories()
        .await?;
    let parse = |directory: &String| {
        let (name, generation) = directory.split_once('.').unwrap_or((directory, "1"));
        name.parse().ok().zip(generation.parse().ok())
    };
    Ok(directories.iter().filter_map(parse).collect())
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
        for repository in Repository::find_all(series, space, name).await? {
            // The original cluster may have kept taking backups after the recovery.
            let end = found
                .last()
                .map_or(u64::MAX, |(_, later)| later.backup.number);
            for marker in repository.markers(end, max - found.len()).await? {
                found.push((repository.clone(), marker));
            }
            if found.len() == max {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// Whether a small file of restic differs from the hash that it is named after. While restic writes it, its name is longer.
async fn is_corrupt(directory: &Location, name: &str, size: Option<u64>) -> bool {
    name.len() == 64
        && read_file(&directory.join(name), size.unwrap_or(0))
            .await
            .is_ok_and(|content| hex::encode(Sha256::digest(content)) != name)
}

async fn read_file(file: &Location, size: u64) -> Result<Vec<u8>, Error> {
    let chunks: Result<Vec<_>, _> = file.read(size.min(FILE_BYTES_MAX)).try_collect().await;
    let chunks = chunks.map_err(|error| Error::Storage(format!("reading {file}: {error}")))?;
    Ok(chunks.concat())
}

async fn write_json(file: &Location, value: &(impl Serialize + Sync)) -> Result<(), Error> {
    let content = stream::iter([Ok(encode(value).into())]).boxed();
    Ok(file.write(content).await?)
}
