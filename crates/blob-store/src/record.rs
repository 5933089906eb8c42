//! The record of an archive in the config store, and the records that use archives.

use bytes::Bytes;
use protocol::package::{Archive, Digest, LayerVersion, Package};
use protocol::{Function, PublishedVersion, Record, Space};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Entry, Error as StoreError};

/// Records that a space owns an archive. Each new use bumps the revision, so a conditional delete cannot remove an
/// archive in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveRecord {
    /// The only space that may use the archive.
    pub space: Space,
    /// The archive.
    pub archive: Archive,
    /// Whether the archive is stored in the bucket rather than on every node.
    #[serde(default)]
    pub in_bucket: bool,
    /// Marks a tombstone: a node is removing the archive from the bucket. Tombstones use a separate key, so a record
    /// under the normal key is always usable.
    #[serde(default)]
    pub deleting: bool,
}

impl ArchiveRecord {
    /// The key of an archive's record.
    pub fn key_for(space: &Space, digest: Digest) -> String {
        Self::key_of(space.as_str(), &digest.to_string())
    }

    /// Whether an entry of the store says that this archive can be used.
    pub fn confirms(entry: &Entry, archive: &Archive) -> bool {
        decode::<Self>(entry).is_ok_and(|record| record.archive == *archive)
    }

    /// The record that replaces this one while the archive is removed from the bucket.
    pub(crate) fn tombstone(&self) -> Self {
        Self {
            deleting: true,
            ..self.clone()
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        protocol::stored::encode(self).into()
    }
}

impl Record for ArchiveRecord {
    const PREFIX: &'static str = "archives/";
    const NOUN: &'static str = "Archive";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        let suffix = if self.deleting { ".deleting" } else { "" };
        format!("{}{suffix}", self.archive.sha256)
    }
}

/// The space of a record of any kind and the archives that it uses; `None` if it uses none.
pub fn archives_of(key: &str, value: &Value) -> Option<(Space, Vec<Archive>)> {
    let function = if key.starts_with(Function::PREFIX) {
        Function::deserialize(value).ok()?
    } else if key.starts_with(PublishedVersion::PREFIX) {
        PublishedVersion::deserialize(value).ok()?.function
    } else if key.starts_with(LayerVersion::PREFIX) {
        let layer = LayerVersion::deserialize(value).ok()?;
        return Some((layer.space, vec![layer.content]));
    } else {
        return None;
    };
    let archives = function
        .package()
        .map(Package::archives)?
        .copied()
        .collect();
    Some((function.space, archives))
}

pub(crate) fn decode<R: DeserializeOwned>(entry: &Entry) -> Result<R, StoreError> {
    entry.decode().map_err(|_| StoreError::damaged(&entry.key))
}
