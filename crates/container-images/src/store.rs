//! The node's image store. `index.json` lists the images, `layers/HEX` holds each layer by diff ID, `shifted/HEX` holds
//! its mapped owners for user namespaces, and `tmp` holds unfinished work. `attributes` is explained in `repair.rs`.

mod add;
mod collect;
mod import;
mod index;
mod load;
mod pull;
mod repack;
mod repair;
mod shift;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use self::add::LayerLease;
pub use self::import::{Imported, Origin};
pub use self::index::Tag;
use self::index::{Audience, Index};
pub use self::load::private_id;
use crate::digest::Digest;
use crate::{Config, OwnerMap, manifest};

const LAYERS: &str = "layers";
const SHIFTED: &str = "shifted";
const SCRATCH: &str = "tmp";

/// The images of a node; cheap to clone.
#[derive(Debug, Clone)]
pub struct Store(Arc<Shared>);

/// An unpacked image. The store keeps its layers while an `Arc` of it exists.
#[derive(Debug)]
pub struct Image {
    /// The digest of its configuration, or a [`private_id`].
    pub id: String,
    /// The absolute paths of its lower directories for overlayfs, lowest first. There is at least one, and none is repeated.
    pub layers: Vec<PathBuf>,
    /// Entry point, environment, user and so on.
    pub config: Config,
    /// The diff ID of each entry in `layers`.
    diff_ids: Vec<Digest>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    bytes_max: u64,
    owner_map: OnceLock<OwnerMap>,
    /// Never held during I/O, so that a start does not wait for the disk.
    state: Mutex<State>,
    /// Held by the blocking thread that changes `index.json` or `layers`. It is locked before `state`.
    writer: Mutex<Writer>,
}

#[derive(Debug, Default)]
struct State {
    index: Index,
    leases: BTreeMap<String, Weak<Image>>,
    /// A pull or import clones the slot of each layer that it needs, which protects the layer from garbage collection.
    layers: BTreeMap<Digest, LayerSlot>,
    /// The layers that have a directory in `shifted`.
    shifted: BTreeSet<Digest>,
    /// The layers that registries have served, each with the pulls that may therefore reuse it.
    pulled_layers: BTreeSet<(Digest, Audience)>,
    /// The finished layers of unfinished pulls, with the time at which they were last needed; oldest first.
    finished: Vec<(Instant, LayerLease)>,
    uses: u64,
    /// The result of [`Store::present`], until it changes.
    present: Option<Arc<Vec<String>>>,
}

/// The size of a layer once it is unpacked. Locked while it is fetched.
type LayerSlot = Arc<tokio::sync::Mutex<Option<u64>>>;

#[derive(Debug)]
struct Writer {
    /// Files and directories in `tmp` that wait for their removal.
    garbage: Vec<PathBuf>,
    /// Whether `index.json` still names removed images.
    is_index_stale: bool,
}

impl Store {
    /// Opens or creates a store. Nothing is removed yet, so the caller can lease the images of running containers
    /// first.
    ///
    /// # Errors
    /// Fails if the directory is unusable or the index is corrupt.
    pub fn open(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        // Layers have set-user-ID programs, which the machine's users must not reach.
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        let dir = dir.canonicalize()?;
        let mut writer = Writer {
            garbage: list_or_create(&dir.join(SCRATCH))?,
            is_index_stale: false,
        };
        let mut state = State {
            index: Index::load(&dir)?,
            ..State::default()
        };
        // A layer that the index does not name may be incomplete, so its slot stays empty.
        let found = list_layers(&dir.join(LAYERS))?.into_iter();
        state
            .layers
            .extend(found.map(|diff_id| (diff_id, LayerSlot::default())));
        for (id, record) in state.index.images.clone() {
            if !record
                .layers
                .iter()
                .all(|(diff_id, _)| state.layers.contains_key(diff_id))
            {
                tracing::warn!(image = id, "image dropped: a layer is missing");
                state.index.remove(&id);
                writer.is_index_stale = true;
                continue;
            }
            state.uses = state.uses.max(record.last_use);
            for (diff_id, bytes) in record.layers {
                if record.audience != Audience::Nobody {
                    let pulled = (diff_id.clone(), record.audience.clone());
                    state.pulled_layers.insert(pulled);
                }
                state.layers.insert(diff_id, Arc::new(Some(bytes).into()));
            }
        }
        if dir.join(SHIFTED).try_exists()? {
            state.shifted = list_layers(&dir.join(SHIFTED))?;
        }
        // Older versions remove a layer but leave its `shifted` directory. Create a slot so that it is
        // garbage-collected.
        for diff_id in &state.shifted {
            state.layers.entry(diff_id.clone()).or_default();
        }
        Ok(Self(Arc::new(Shared {
            dir,
            bytes_max,
            owner_map: OnceLock::new(),
            state: Mutex::new(state),
            writer: Mutex::new(writer),
        })))
    }

    /// Leases the image with this id or digest, and marks it as used. Does no I/O.
    pub fn lease(&self, digest: &str) -> Option<Arc<Image>> {
        let state = &mut *self.0.state.lock();
        let id = state
            .index
            .digests
            .get(digest)
            .map_or(digest, String::as_str);
        let record = state.index.images.get_mut(id)?;
        record.used_at = Some(Instant::now());
        if record.last_use != state.uses || state.uses == 0 {
            state.uses += 1;
            record.last_use = state.uses;
            state.present = None;
        }
        if let Some(image) = state.leases.get(id).and_then(Weak::upgrade) {
            return Some(image);
        }
        let layers = record.layers.iter();
        let image = Arc::new(Image {
            id: id.to_owned(),
            diff_ids: layers.clone().map(|(diff_id, _)| diff_id.clone()).collect(),
            layers: layers.map(|(diff_id, _)| self.layer_dir(diff_id)).collect(),
            config: record.config.clone(),
        });
        state.leases.insert(id.to_owned(), Arc::downgrade(&image));
        Some(image)
    }

    /// Looks up the name of an imported image.
    pub fn tag(&self, name: &str) -> Option<Tag> {
        // The first parse compiles a large regular expression, which most nodes can do without here.
        if self.0.state.lock().index.tags.is_empty() {
            return None;
        }
        let name = manifest::full_tag(name).ok()?;
        self.0.state.lock().index.tags.get(&name).cloned()
    }

    /// The ids and digests of all images, most recently used first. It is the same `Arc` until they change.
    pub fn present(&self) -> Arc<Vec<String>> {
        let State { index, present, .. } = &mut *self.0.state.lock();
        Arc::clone(present.get_or_insert_with(|| Arc::new(index.by_last_use())))
    }

    fn layer_dir(&self, diff_id: &Digest) -> PathBuf {
        self.0.dir.join(LAYERS).join(diff_id.hex())
    }

    fn shifted_dir(&self, diff_id: &Digest) -> PathBuf {
        self.0.dir.join(SHIFTED).join(diff_id.hex())
    }

    fn scratch_dir(&self) -> PathBuf {
        self.0.dir.join(SCRATCH)
    }
}

fn list_layers(dir: &Path) -> io::Result<BTreeSet<Digest>> {
    let diff_id = |path: &PathBuf| Digest::from_hex(path.file_name()?.to_str()?);
    Ok(list_or_create(dir)?.iter().filter_map(diff_id).collect())
}

fn list_or_create(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::create_dir_all(dir)?;
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}
