//! Finds a backup, verifies it, and copies it to this machine.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol::image::Blob;

use crate::copy::{CopyError, copy, read_to_end, verified};
use crate::encryption::DecryptionKey;
use crate::location::{ChunkStream, Location};
use crate::manifest::{IN_MEMORY_BYTES_MAX, KEY_FILE, Manifest, STATE, snapshot_name, stored_name};
use crate::series::{Series, backup_number, code_path};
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
    /// The number of code archives and blobs that no node had when the backup was taken.
    pub missing_code_count: usize,
    pub is_encrypted: bool,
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
/// [`blob_store::Args::dir`]. An encrypted backup needs one of the `recovery_keys`.
///
/// `location` is a single backup, a cluster's directory or a destination. The last two select the newest complete
/// backup. Within a destination, a restored cluster supersedes its original, unless the original kept taking backups.
///
/// # Errors
/// Fails if there is no backup, the cluster is ambiguous, no key fits, a file is damaged, or the format is too new. Damaged
/// files are never written.
pub async fn fetch(
    location: &str,
    s3: &Arc<dyn Storage>,
    recovery_keys: &[&str],
    into: &Path,
    packages_dir: &Path,
) -> Result<FetchedBackup, Error> {
    let (series, backup, manifest) = open(location, s3).await?;
    let key_id = manifest.key_id.as_deref();
    let key = match key_id {
        Some(_) => Some(open_key(&backup, recovery_keys).await?),
        None => None,
    };
    let decrypt = |content: ChunkStream| match &key {
        Some(key) => key.decrypt(content),
        None => content,
    };
    let read = |file: &Location, stored: Blob| decrypt(verified(file.read(stored.size), stored));
    let mut state = None;
    if let Some(mut stored) = manifest.state {
        stored.size = stored.size.min(IN_MEMORY_BYTES_MAX);
        let file = backup.join(&stored_name(STATE, key.is_some()));
        let bytes = read_to_end(read(&file, stored)).await;
        state = Some(bytes.map_err(|error| file.unreadable(&error))?);
    }
    let name = snapshot_name(manifest.is_single_node);
    let origin = backup.join(&stored_name(name, key.is_some()));
    let mut snapshot = into.join(name);
    download(&origin, read(&origin, manifest.snapshot), &snapshot).await?;
    if manifest.is_single_node {
        let archive = std::mem::replace(&mut snapshot, into.join("node"));
        let unpacked = single_node::unpack(archive, snapshot.clone()).await;
        unpacked.map_err(|error| origin.failed("unpacking", &error))?;
    }
    let sizes = series.code_sizes().await?;
    for code in &manifest.code {
        let file = series.code_file(code, key_id);
        let size = sizes.get(&code_path(code, key_id));
        let size = size.ok_or_else(|| file.unreadable(&ErrorKind::NotFound.into()))?;
        let content = decrypt(file.read(*size));
        let content = verified(content, code.content());
        download(&file, content, &code.path_in(packages_dir)).await?;
    }
    Ok(FetchedBackup {
        snapshot,
        snapshot_origin: origin.to_string(),
        state,
        taken_at_ms: manifest.taken_at_ms,
        code_count: manifest.code.len(),
        missing_code_count: manifest.missing_code_count,
        is_encrypted: key.is_some(),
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

async fn open_key(backup: &Location, recovery_keys: &[&str]) -> Result<DecryptionKey, Error> {
    let file = backup.join(KEY_FILE);
    let size = backup.size_of(KEY_FILE).await?;
    let size = size.ok_or_else(|| file.unreadable(&ErrorKind::NotFound.into()))?;
    let content = read_to_end(file.read(size.min(IN_MEMORY_BYTES_MAX))).await;
    let content = content.map_err(|error| file.unreadable(&error))?;
    for recovery_key in recovery_keys {
        let opened = DecryptionKey::open(&content, recovery_key);
        if let Some(key) = opened.map_err(|error| file.unreadable(&error))? {
            return Ok(key);
        }
    }
    Err(Error::Encrypted(backup.to_string()))
}

async fn download(file: &Location, content: ChunkStream, to: &Path) -> Result<(), Error> {
    match copy(content, &Location::local(to)?).await {
        Ok(_) => Ok(()),
        Err(CopyError::Read(error)) => Err(file.unreadable(&error)),
        Err(CopyError::Write(error)) => Err(error),
    }
}
