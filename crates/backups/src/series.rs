//! The backups of one cluster in a destination. Only files with these names are ever removed:
//!
//! ```text
//! CLUSTER-RANDOM/backup-NUMBER-TIME/{etcd.db,node.tar,state.json,manifest.json}
//! CLUSTER-RANDOM/backup-NUMBER-TIME/{etcd.db,node.tar,state.json,secret,key}.age
//! CLUSTER-RANDOM/code/SPACE/{SHA256,SHA256.KEY_ID.age}
//! ```

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use blob_store::Code;
use protocol::Space;
use protocol::image::Blob;
use protocol::package::Digest;

use crate::copy::{CopyError, copy, read_to_end, verified};
use crate::directory::final_name;
use crate::encryption::EncryptionKey;
use crate::location::{Location, stream_of};
use crate::manifest::{
    ENCRYPTED_SUFFIX, FORMAT, KEY_FILE, Lineage, MANIFEST, Manifest, NODE_SNAPSHOT, PLAIN_FORMAT,
    SECRET, SNAPSHOT, STATE, snapshot_name, stored_name,
};
use crate::verification::{CodeVerifier, Condition};
use crate::{ChunkStream, Error, Retention, Source};

const CODE: &str = "code";
/// The directory for code that belongs to no space. Space names are longer, so they cannot collide with it.
const NO_SPACE: &str = "_";
const PROBE: &str = "probe";
/// How many missing files are listed individually in warnings.
const MISSING_NAMED_MAX: usize = 10;

/// The directory with the backups of a cluster. One node at a time changes it.
#[derive(Debug)]
pub(crate) struct Series(pub(crate) Location);

/// A backup that has all its files but the manifest.
#[derive(Debug)]
pub(crate) struct PendingBackup {
    pub(crate) location: Location,
    pub(crate) manifest: Manifest,
    pub(crate) warnings: Vec<String>,
}

impl Series {
    /// Generates a name for a cluster's directory. The random suffix separates clusters that share an ID.
    pub(crate) fn new_name(cluster: &str) -> String {
        format!("{cluster}-{:016x}", rand::random::<u64>())
    }

    pub(crate) fn is_name(name: &str) -> bool {
        name.rsplit_once('-').is_some_and(|(_, random)| {
            random.len() == 16 && random.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    }

    /// Returns this series' directory, followed by its ancestors' directories.
    pub(crate) fn with_ancestors(&self, lineage: &Lineage) -> Vec<Location> {
        let mut directories = vec![self.0.clone()];
        if let Some((destination, _)) = self.0.split() {
            directories.extend(lineage.ancestors.iter().map(|name| destination.join(name)));
        }
        directories
    }

    pub(crate) fn code_file(&self, code: &Code, key_id: Option<&str>) -> Location {
        self.0.join(CODE).join(&code_path(code, key_id))
    }

    /// Returns the sizes of the stored code files, by their [`code_path`].
    pub(crate) async fn code_sizes(&self) -> Result<HashMap<String, u64>, Error> {
        let root = self.0.join(CODE);
        let mut sizes = HashMap::new();
        for space in root.directories().await? {
            for (name, size) in root.join(&space).list().await? {
                sizes.extend(size.map(|size| (format!("{space}/{name}"), size)));
            }
        }
        Ok(sizes)
    }

    /// Tries each operation that a backup needs.
    pub(crate) async fn probe(&self) -> Result<(), Error> {
        let file = self.0.join(PROBE);
        file.write(stream_of(vec![0])).await?;
        let read = read_to_end(file.read(1)).await;
        file.remove().await?;
        read.map_err(|error| file.failed("reading", &error))?;
        self.0.list().await.map(drop)
    }

    /// Lists complete and incomplete backups, newest first. They are ordered by number, because clocks can go
    /// backwards.
    pub(crate) async fn backups(&self) -> Result<Vec<(u64, Location)>, Error> {
        let mut backups = Vec::new();
        for name in self.0.directories().await? {
            if let Some(number) = backup_number(&name) {
                backups.push((number, self.0.join(&name)));
            }
        }
        backups.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
        Ok(backups)
    }

    /// The newest complete backup.
    pub(crate) async fn newest(&self) -> Result<Option<Location>, Error> {
        for (_, backup) in self.backups().await? {
            if Manifest::size_in(&backup).await?.is_some() {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// The newest readable manifest. Pruning reports the unreadable ones, which must not prevent new backups.
    pub(crate) async fn newest_manifest(&self) -> Result<Option<Manifest>, Error> {
        for (_, backup) in self.backups().await? {
            if let Ok(Some(manifest)) = Manifest::read(&backup).await {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// Returns whether `location` names a backup of this series that is no longer complete.
    pub(crate) async fn has_lost(&self, location: &str) -> Result<bool, Error> {
        let Some(name) = location.strip_prefix(&format!("{}/", self.0)) else {
            return Ok(false);
        };
        let backup = self.0.join(name);
        match Manifest::read(&backup).await? {
            Some(manifest) => Ok(!manifest.has_snapshot_in(&backup).await?),
            None => Ok(true),
        }
    }

    /// Removes what interrupted backups left, and writes the files of a new one.
    pub(crate) async fn draft(
        &self,
        source: &dyn Source,
        cluster: &str,
        lineage: Lineage,
        taken_at_ms: u64,
        key: Option<&EncryptionKey>,
    ) -> Result<PendingBackup, Error> {
        let mut last = 0;
        for (number, backup) in self.backups().await? {
            last = number.max(last);
            if Manifest::size_in(&backup).await?.is_none() {
                remove_backup(&backup).await?;
            }
        }
        let name = backup_name(last.saturating_add(1), taken_at_ms);
        let location = self.0.join(&name);
        let snapshot = source.snapshot().await?;
        // List the code after taking the snapshot. Code is stored before its first use and kept for a while after its
        // last, so the list covers the snapshot.
        let code = source.list_code().await?;
        let mut state = None;
        if let Some(bytes) = source.state().await? {
            state = Some(write_file(stream_of(bytes), &location, STATE, key).await?);
        }
        let is_single_node = source.is_single_node();
        let snapshot = write_file(snapshot, &location, snapshot_name(is_single_node), key).await?;
        if let Some(key) = key {
            let content = stream_of(key.key_file.clone().into_bytes());
            location.join(KEY_FILE).write(content).await?;
        }
        let wanted_count = code.len();
        let mut verifier = CodeVerifier::new(Box::pin(self.newest_manifest()).await?, taken_at_ms);
        let (code, mut warnings) =
            Box::pin(self.write_code(source, code, key, &mut verifier)).await?;
        source.release_snapshot().await;
        // The state and a single node's snapshot already contain the cluster secret.
        if key.is_some() && state.is_none() && !is_single_node {
            match source.cluster_secret().await {
                Ok(secret) => {
                    Box::pin(write_file(stream_of(secret), &location, SECRET, key)).await?;
                }
                Err(error) => {
                    warnings.push(format!("the backup lacks the cluster secret: {error}"));
                }
            }
        }
        let manifest = Manifest {
            format: key.map_or(PLAIN_FORMAT, |_| FORMAT),
            taken_at_ms,
            cluster: cluster.to_owned(),
            lineage,
            is_single_node,
            key_id: key.map(EncryptionKey::id),
            snapshot,
            state,
            missing_code_count: wanted_count - code.len(),
            code,
            code_checks: verifier.finish(),
        };
        Ok(PendingBackup {
            location,
            manifest,
            warnings,
        })
    }

    /// Removes the backups that `retention` does not keep, except for the newest one that lacks nothing. Then removes
    /// unreferenced code. If a manifest is unreadable, all code is kept, because that backup could refer to any of it.
    pub(crate) async fn prune(&self, mut retention: Retention) -> Result<(), Error> {
        let mut used = HashSet::new();
        let mut unreadable = None;
        let mut has_complete = false;
        for (_, backup) in self.backups().await? {
            match Manifest::read(&backup).await {
                Ok(Some(manifest)) => {
                    let is_last_complete = !has_complete
                        && manifest.missing_code_count == 0
                        && manifest.has_snapshot_in(&backup).await?;
                    has_complete |= is_last_complete;
                    if retention.keeps(manifest.taken_at_ms) || is_last_complete {
                        let key_id = manifest.key_id.as_deref();
                        used.extend(manifest.code.iter().map(|code| code_path(code, key_id)));
                    } else {
                        remove_backup(&backup).await?;
                    }
                }
                Ok(None) => remove_backup(&backup).await?,
                Err(error) => unreadable = Some(error),
            }
        }
        if let Some(error) = unreadable {
            return Err(error);
        }
        let root = self.0.join(CODE);
        for space in root.directories().await? {
            let dir = root.join(&space);
            for (name, size) in dir.list().await? {
                let is_code = size.is_some() && is_code_name(final_name(&name));
                if is_code && !used.contains(&format!("{space}/{name}")) {
                    dir.join(&name).remove().await?;
                }
            }
            dir.remove_empty().await;
        }
        Ok(())
    }

    /// Applies a lowered `keep` after a failed backup, but keeps the newest backup whose snapshot is in place. Does
    /// nothing if no backup is surplus, so that the next attempt can reuse the code that was already copied.
    pub(crate) async fn prune_after_failure(&self, retention: Retention) -> Result<(), Error> {
        let mut remaining = retention.clone();
        let mut required = 0;
        let mut has_snapshot = false;
        for (_, backup) in self.backups().await? {
            let Some(manifest) = Manifest::read(&backup).await? else {
                continue;
            };
            let is_kept = remaining.keeps(manifest.taken_at_ms);
            if !has_snapshot {
                required += 1;
                has_snapshot = manifest.has_snapshot_in(&backup).await?;
            } else if !is_kept {
                return self.prune(retention.with_recent_min(required)).await;
            }
        }
        Ok(())
    }

    /// Copies the code that the series does not have yet, or whose file is damaged. Returns the code that is now
    /// stored, and warnings.
    async fn write_code(
        &self,
        source: &dyn Source,
        wanted: Vec<Code>,
        key: Option<&EncryptionKey>,
        verifier: &mut CodeVerifier,
    ) -> Result<(Vec<Code>, Vec<String>), Error> {
        let key_id = key.map(EncryptionKey::id);
        let sizes = self.code_sizes().await?;
        let mut stored = Vec::new();
        let mut warnings = Vec::new();
        let mut unnamed = 0_usize;
        let mut repaired = 0_usize;
        for code in wanted {
            let content = code.content();
            let path = code_path(&code, key_id.as_deref());
            let file = self.code_file(&code, key_id.as_deref());
            let condition = match sizes.get(&path) {
                Some(size) => {
                    Box::pin(verifier.check(&file, &path, *size, content, key.is_some())).await
                }
                None => Condition::Missing,
            };
            if condition == Condition::Intact {
                stored.push(code);
                continue;
            }
            let pieces = source.read_code(&code).await;
            let copied = match pieces.and_then(|pieces| encrypt(verified(pieces, content), key)) {
                Ok(pieces) => copy(pieces, &file).await,
                Err(error) => Err(CopyError::Read(error)),
            };
            match copied {
                Ok(written) => {
                    verifier.record_copy(path, key.map(|_| written.sha256));
                    repaired += usize::from(condition == Condition::Damaged);
                    stored.push(code);
                }
                Err(CopyError::Write(error)) => return Err(error),
                Err(CopyError::Read(_)) if condition == Condition::Unverifiable => {
                    stored.push(code);
                }
                Err(CopyError::Read(error)) if warnings.len() < MISSING_NAMED_MAX => {
                    let path = code_path(&code, None);
                    let kind = match code {
                        Code::Job { .. } => "job payload or result",
                        Code::Archive { .. } | Code::Blob { .. } => "code",
                    };
                    warnings.push(format!("the backup lacks the {kind} {path}: {error}"));
                }
                Err(CopyError::Read(_)) => unnamed += 1,
            }
        }
        if unnamed > 0 {
            warnings.push(format!("the backup lacks {unnamed} more code files"));
        }
        if repaired > 0 {
            warnings.push(format!(
                "{repaired} code files in the destination were damaged, and were copied again"
            ));
        }
        Ok((stored, warnings))
    }
}

/// Parses the number from a backup's directory name.
pub(crate) fn backup_number(name: &str) -> Option<u64> {
    let (number, time) = name.strip_prefix("backup-")?.split_once('-')?;
    let is_time = time.len() == "20260102T030405Z".len() && time.ends_with('Z');
    number.parse().ok().filter(|_| is_time)
}

fn backup_name(number: u64, taken_at_ms: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(taken_at_ms));
    let time = time.to_string().replace(['-', ':'], "");
    format!("backup-{number:06}-{time}")
}

/// The path of a code file below [`CODE`]. Each key has its own copy, so that older backups stay restorable when the key changes.
pub(crate) fn code_path(code: &Code, key_id: Option<&str>) -> String {
    let space = code.space().map_or(NO_SPACE, Space::as_str);
    let suffix = key_id.map(|id| format!(".{id}{ENCRYPTED_SUFFIX}"));
    let suffix = suffix.unwrap_or_default();
    format!("{space}/{}{suffix}", code.content().sha256)
}

fn is_code_name(name: &str) -> bool {
    let encrypted = name.strip_suffix(ENCRYPTED_SUFFIX);
    let encrypted = encrypted.and_then(|stem| stem.split_once('.'));
    let digest = encrypted.map_or(name, |(digest, _)| digest);
    digest.parse::<Digest>().is_ok()
}

fn encrypt(content: ChunkStream, key: Option<&EncryptionKey>) -> io::Result<ChunkStream> {
    match key {
        Some(key) => key.encrypt(content),
        None => Ok(content),
    }
}

async fn write_file(
    content: ChunkStream,
    backup: &Location,
    name: &str,
    key: Option<&EncryptionKey>,
) -> Result<Blob, Error> {
    let file = backup.join(&stored_name(name, key.is_some()));
    let content = encrypt(content, key).map_err(|error| file.failed("encrypting", &error))?;
    let copied = copy(content, &file).await;
    copied.map_err(|error| match error {
        CopyError::Read(error) => file.failed("reading the content of", &error),
        CopyError::Write(error) => error,
    })
}

/// Removes the manifest first, so that no backup has one without its files.
async fn remove_backup(backup: &Location) -> Result<(), Error> {
    backup.join(MANIFEST).remove().await?;
    for (name, size) in backup.list().await? {
        let own = final_name(&name);
        let plain = own.trim_suffix(ENCRYPTED_SUFFIX);
        let is_own = [MANIFEST, KEY_FILE].contains(&own)
            || [SNAPSHOT, NODE_SNAPSHOT, STATE, SECRET].contains(&plain);
        if size.is_some() && is_own {
            backup.join(&name).remove().await?;
        }
    }
    backup.remove_empty().await;
    Ok(())
}
