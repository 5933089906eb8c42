//! The list of the store's images, and its file. An image exists once this file names it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Config;
use crate::digest::Digest;

const FILE: &str = "index.json";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// Image records, keyed by image ID.
    pub(super) images: BTreeMap<String, Record>,
    /// Image ids by the digests that registries and engines have for them.
    pub(super) digests: BTreeMap<String, String>,
    /// Tags, keyed by full name. Only imports set tags, so a registry's tag is resolved again on each use.
    pub(super) tags: BTreeMap<String, Tag>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) config: Config,
    /// Diff ids and sizes in bytes, lowest first.
    pub(super) layers: Vec<(Digest, u64)>,
    #[serde(default)]
    pub(super) audience: Audience,
    /// Higher for an image that was used later. A use alone does not write the file.
    pub(super) last_use: u64,
    /// When the image was last leased, if that was since the store was opened.
    #[serde(skip)]
    pub(super) used_at: Option<Instant>,
}

/// The pulls that may reuse an image's layers without downloading them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Audience {
    /// The image came from an archive, an engine or a peer.
    #[default]
    Nobody,
    /// The image was pulled from this repository with the node's credentials.
    Repository(String),
    /// The image was pulled without credentials.
    Everybody,
}

/// The name of an imported image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Tag {
    /// The image id.
    pub id: String,
    /// The time when the image was tagged.
    pub imported_at: SystemTime,
}

impl Index {
    /// Loads the index. A corrupt file is an error of the kind `InvalidData`.
    pub(super) fn load(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| {
                let message = format!("{} is damaged: {error}", path.display());
                io::Error::new(io::ErrorKind::InvalidData, message)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the file, which also works on a full disk.
    pub(super) fn delete(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE))
    }

    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        support::files::replace(&dir.join(FILE), serde_json::to_vec(self)?)
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.images.remove(id);
        self.digests.retain(|_, image| image != id);
        self.tags.retain(|_, tag| tag.id != id);
    }

    pub(super) fn is_tagged(&self, id: &str) -> bool {
        self.tags.values().any(|tag| tag.id == id)
    }

    /// The size of the selected images. A shared layer counts once.
    pub(super) fn bytes(&self, is_selected: impl Fn(&str) -> bool) -> u64 {
        let selected = self.images.iter().filter(|(id, _)| is_selected(id));
        let layers: BTreeSet<_> = selected.flat_map(|(_, record)| &record.layers).collect();
        layers.iter().map(|(_, bytes)| bytes).sum()
    }

    /// All image ids and digests, most recently used first.
    pub(super) fn by_last_use(&self) -> Vec<String> {
        let ids = self.images.keys().map(|id| (id, id));
        let mut all: Vec<_> = self.digests.iter().chain(ids).collect();
        let last_use = |id: &str| self.images.get(id).map(|record| record.last_use);
        all.sort_by_cached_key(|(_, id)| std::cmp::Reverse(last_use(id)));
        // A private id ends with the digest.
        let digests = all
            .into_iter()
            .filter_map(|(key, _)| key.rsplit('/').next());
        digests.map(str::to_owned).collect()
    }
}
