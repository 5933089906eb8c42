//! The manifest lists a backup's files. A backup is finished once its manifest exists. It is never encrypted, because nodes
//! prune without the recovery key.

use blob_store::Code;
use protocol::image::Blob;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::copy::read_to_end;
use crate::location::{Location, stream_of};
use crate::verification::CodeChecks;

/// The format version. Increase it for changes that older versions cannot read.
pub(crate) const FORMAT: u32 = 2;
/// The format of a backup that is not encrypted, which nodes that cannot encrypt must be able to prune.
pub(crate) const PLAIN_FORMAT: u32 = 1;

/// The names of the files in the directory of a backup.
pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const SNAPSHOT: &str = "etcd.db";
pub(crate) const NODE_SNAPSHOT: &str = "node.tar";
pub(crate) const STATE: &str = "state.json";
pub(crate) const SECRET: &str = "secret";
pub(crate) const KEY_FILE: &str = "key.age";
pub(crate) const ENCRYPTED_SUFFIX: &str = ".age";

/// The size limit for files that are read into memory. A manifest of this size lists about half a million code files.
pub(crate) const IN_MEMORY_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Manifest {
    pub(crate) format: u32,
    pub(crate) taken_at_ms: u64,
    /// `cluster.id`.
    pub(crate) cluster: String,
    #[serde(default)]
    pub(crate) lineage: Lineage,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_single_node: bool,
    /// The ID of the key that encrypts the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_id: Option<String>,
    /// Describes the file as it is stored, like `state`.
    pub(crate) snapshot: Blob,
    pub(crate) state: Option<Blob>,
    /// Describes the content of the files before encryption.
    pub(crate) code: Vec<Code>,
    /// How many more code files the cluster used, but could not provide.
    #[serde(default)]
    pub(crate) missing_code_count: usize,
    #[serde(default)]
    pub(crate) code_checks: CodeChecks,
}

/// Where a series of backups comes from. A cluster that is restored from a snapshot begins a new one.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Lineage {
    pub(crate) began_at_ms: u64,
    /// The names of the ancestor series, starting with the parent.
    pub(crate) ancestors: Vec<String>,
}

#[derive(Deserialize)]
struct Header {
    format: u32,
}

pub(crate) fn snapshot_name(is_single_node: bool) -> &'static str {
    if is_single_node {
        NODE_SNAPSHOT
    } else {
        SNAPSHOT
    }
}

/// The name under which a backup stores its snapshot or state.
pub(crate) fn stored_name(name: &str, is_encrypted: bool) -> String {
    let suffix = if is_encrypted { ENCRYPTED_SUFFIX } else { "" };
    format!("{name}{suffix}")
}

impl Manifest {
    /// Reads the manifest in the directory of a backup; `None` if it has none.
    pub(crate) async fn read(backup: &Location) -> Result<Option<Self>, Error> {
        let Some(size) = Self::size_in(backup).await? else {
            return Ok(None);
        };
        let file = backup.join(MANIFEST);
        let json = read_to_end(file.read(size.min(IN_MEMORY_BYTES_MAX))).await;
        let json = json.map_err(|error| file.unreadable(&error))?;
        let damaged = |error: serde_json::Error| file.damaged(error.to_string());
        let Header { format } = serde_json::from_slice(&json).map_err(damaged)?;
        if format > FORMAT {
            let location = file.to_string();
            return Err(Error::NewerFormat { location, format });
        }
        serde_json::from_slice(&json).map(Some).map_err(damaged)
    }

    /// The size of the manifest in the directory of a backup; `None` if it has none.
    pub(crate) async fn size_in(backup: &Location) -> Result<Option<u64>, Error> {
        backup.size_of(MANIFEST).await
    }

    /// Whether the directory of a backup has a snapshot of the expected size.
    pub(crate) async fn has_snapshot_in(&self, backup: &Location) -> Result<bool, Error> {
        let name = stored_name(snapshot_name(self.is_single_node), self.key_id.is_some());
        let files = backup.list().await?;
        Ok(files.contains(&(name, Some(self.snapshot.size))))
    }

    pub(crate) async fn write(&self, backup: &Location) -> Result<(), Error> {
        let json = serde_json::to_vec_pretty(self).expect("a manifest has string keys only");
        backup.join(MANIFEST).write(stream_of(json)).await
    }

    /// The total size of the backup's files.
    pub(crate) fn bytes(&self) -> u64 {
        let files = self.code.iter().map(Code::content).chain(self.state);
        self.snapshot.size + files.map(|file| file.size).sum::<u64>()
    }
}
