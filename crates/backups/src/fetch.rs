//! Finds a backup, verifies it, and copies it to this machine.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol::image::Blob;

use crate::copy::{CopyError, copy, describe, read_to_end, verify};
use crate::location::Location;
use crate::manifest::{IN_MEMORY_BYTES_MAX, Manifest, STATE, snapshot_name};
use crate::series::{Series, backup_number};
use crate::{Error, Storage, single_node};

/// A backup on this machine.
pub struct FetchedBackup {
    /// The snapshot of etcd, or the directory with the files of a single node.
    pub snapshot: PathBuf,
    /// The snapshot's location in the backup.
    pub snapshot_origin: String,
    /// The content of `cluster/state.json`; `None` for a cluster that was set up by hand.
    pub state: Option<Vec<u8>>,
    /// When the backup began, in milliseconds since 1970.
    pub taken_at_ms: u64,
    /// The backed-up cluster's `cluster.id`.
    pub cluster: String,
    /// The number of code archives and blobs in the backup.
    pub code_count: usize,
}

/// Omits the state, which contains the cluster's keys.
impl fmt::Debug for FetchedBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fetched")
            .field("snapshot", &self.snapshot)
            .field("taken_at_ms", &self.taken_at_ms)
            .finish_non_exhaustive()
    }
}

/// Downloads a backup's snapshot to the directory `into`, and its code to `packages_dir`, a node's
/// [`blob_store::Args::dir`].
///
/// `location` is a single backup, a cluster's directory or a destination. The last two select the newest complete
/// backup. Within a destination, a restored cluster supersedes its original, unless the original kept taking backups.
///
/// # Errors
/// Fails if there is no backup, the cluster is ambiguous, a file is damaged, or the format is too new. Damaged files
/// are never written.
pub async fn fetch(
    location: &str,
    s3: &Arc<dyn Storage>,
    into: &Path,
    packages_dir: &Path,
) -> Result<FetchedBackup, Error> {
    let (series, backup, manifest) = open(location, s3).await?;
    let mut state = None;
    if let Some(expected) = manifest.state {
        let file = backup.join(STATE);
        let bytes = read_to_end(&file, expected.size.min(IN_MEMORY_BYTES_MAX)).await;
        let bytes = bytes.and_then(|bytes| verify(describe(&bytes), expected).map(|()| bytes));
        state = Some(bytes.map_err(|error| file.unreadable(&error))?);
    }
    let name = snapshot_name(manifest.is_single_node);
    let origin = backup.join(name);
    let mut snapshot = into.join(name);
    download(&origin, manifest.snapshot, &snapshot).await?;
    if manifest.is_single_node {
        let archive = std::mem::replace(&mut snapshot, into.join("node"));
        let unpacked = single_node::unpack(archive, snapshot.clone()).await;
        unpacked.map_err(|error| origin.failed("unpacking", &error))?;
    }
    for code in &manifest.code {
        let path = code.path_in(packages_dir);
        download(&series.code_file(code), code.content(), &path).await?;
    }
    Ok(FetchedBackup {
        snapshot,
        snapshot_origin: origin.to_string(),
        state,
        taken_at_ms: manifest.taken_at_ms,
        code_count: manifest.code.len(),
        cluster: manifest.cluster,
    })
}

/// Returns whether the backup that [`fetch`] would read comes from a node with the embedded store.
///
/// # Errors
/// Fails if there is no backup, the cluster is ambiguous, or the format is too new.
pub async fn is_single_node_backup(location: &str, s3: &Arc<dyn Storage>) -> Result<bool, Error> {
    let (.., manifest) = open(location, s3).await?;
    Ok(manifest.is_single_node)
}

/// Returns the directories of the cluster whose backup [`fetch`] would read, and of its ancestors.
///
/// # Errors
/// See [`is_single_node_backup`].
pub async fn directories_of(location: &str, s3: &Arc<dyn Storage>) -> Result<Vec<Location>, Error> {
    let (series, _, manifest) = open(location, s3).await?;
    Ok(series.with_ancestors(&manifest.lineage))
}

/// Returns the location of the backup that [`fetch`] would read, and when it began in milliseconds since 1970.
///
/// # Errors
/// See [`is_single_node_backup`].
pub async fn newest_backup(location: &str, s3: &Arc<dyn Storage>) -> Result<(String, u64), Error> {
    let (_, backup, manifest) = open(location, s3).await?;
    Ok((backup.to_string(), manifest.taken_at_ms))
}

async fn open(
    location: &str,
    s3: &Arc<dyn Storage>,
) -> Result<(Series, Location, Manifest), Error> {
    let (series, backup) = find(&Location::parse("the location", location, s3)?).await?;
    let manifest = Manifest::read(&backup).await?;
    let manifest = manifest.ok_or_else(|| Error::NoBackup(backup.to_string()))?;
    Ok((series, backup, manifest))
}

async fn find(location: &Location) -> Result<(Series, Location), Error> {
    if let Some((parent, name)) = location.split()
        && backup_number(name).is_some()
    {
        return Ok((Series(parent), location.clone()));
    }
    let mut candidates = vec![Series(location.clone())];
    for name in location.directories().await? {
        if Series::is_name(&name) {
            candidates.push(Series(location.join(&name)));
        }
    }
    let mut found = Vec::new();
    for series in candidates {
        let newest = series.newest().await?;
        if let Some(backup) = newest {
            found.push((series, backup));
        }
    }
    if found.len() > 1 {
        if let Some(index) = find_last_descendant(&found).await {
            return Ok(found.swap_remove(index));
        }
        let backups = found.iter().map(|(_, backup)| backup.to_string());
        return Err(Error::SeveralClusters {
            location: location.to_string(),
            found: backups.collect(),
        });
    }
    let no_backup = || Error::NoBackup(location.to_string());
    found.pop().ok_or_else(no_backup)
}

/// Returns the index of the last series, provided that each series descends from the previous one and began after its
/// newest backup.
async fn find_last_descendant(found: &[(Series, Location)]) -> Option<usize> {
    let mut line = Vec::new();
    for (index, (series, backup)) in found.iter().enumerate() {
        let manifest = Manifest::read(backup).await.ok()??;
        let name = series.0.split()?.1.to_owned();
        line.push((index, name, manifest.taken_at_ms, manifest.lineage));
    }
    line.sort_by_key(|(.., lineage)| (lineage.began_at_ms, lineage.ancestors.len()));
    let mut pairs = line.iter().zip(line.iter().skip(1));
    let is_linear = pairs.all(|((_, name, taken_at_ms, _), (.., next))| {
        next.ancestors.contains(name) && *taken_at_ms <= next.began_at_ms
    });
    line.last().filter(|_| is_linear).map(|(index, ..)| *index)
}

async fn download(file: &Location, expected: Blob, to: &Path) -> Result<(), Error> {
    let to = Location::local(to)?;
    match copy(file.read(expected.size), &to, Some(expected)).await {
        Ok(_) => Ok(()),
        Err(CopyError::Read(error)) => Err(file.unreadable(&error)),
        Err(CopyError::Write(error)) => Err(error),
    }
}
