//! Maintains the overlay directories that map layer owners into a user namespace. See docs/adr/0045.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Image, LayerSlot, SHIFTED, Store};
use crate::blob::blocking;
use crate::digest::Digest;
use crate::{Error, OwnerMap, layer};

impl Store {
    /// Prepares [`Store::shifted_layers`] for each image that is added from now on. The map of a store's directory never changes.
    pub fn set_owner_map(&self, map: OwnerMap) {
        self.0.owner_map.get_or_init(|| map);
    }

    /// Returns the lower directories, lowest first, that present an image with mapped owners under `metacopy=on`, or
    /// `None` if no owner map is set. Does I/O only to build missing directories.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn shifted_layers(&self, image: &Image) -> Result<Option<Vec<PathBuf>>, Error> {
        let Some(&map) = self.0.owner_map.get() else {
            return Ok(None);
        };
        // Lock in digest order to avoid deadlocks. Each lock also protects its layer from garbage collection.
        let mut locks = Vec::new();
        for slot in self.unshifted(image).into_values() {
            locks.push(slot.lock_owned().await);
        }
        let missing: Vec<_> = self.unshifted(image).into_keys().collect();
        if !missing.is_empty() {
            let store = self.clone();
            // The work continues if the caller is cancelled, so that a later caller can use the result.
            blocking(move || {
                let _locks = locks;
                Ok(store.shift(missing, map)?)
            })
            .await?;
        }
        let pair = |diff_id| [self.layer_dir(diff_id), self.shifted_dir(diff_id)];
        Ok(Some(image.diff_ids.iter().flat_map(pair).collect()))
    }

    fn unshifted(&self, image: &Image) -> BTreeMap<Digest, LayerSlot> {
        let state = self.0.state.lock();
        let missing = image
            .diff_ids
            .iter()
            .filter(|diff_id| !state.shifted.contains(*diff_id));
        missing
            .filter_map(|diff_id| Some((diff_id.clone(), Arc::clone(state.layers.get(diff_id)?))))
            .collect()
    }

    fn shift(&self, diff_ids: Vec<Digest>, map: OwnerMap) -> io::Result<()> {
        fs::create_dir_all(self.0.dir.join(SHIFTED))?;
        let scratch = tempfile::tempdir_in(self.scratch_dir())?;
        let unfinished = |diff_id: &Digest| scratch.path().join(diff_id.hex());
        for diff_id in &diff_ids {
            layer::shift::shift(&self.layer_dir(diff_id), &unfinished(diff_id), map)?;
        }
        // Flush before renaming, because a directory under its final name is considered complete, even after a power
        // failure.
        rustix::fs::syncfs(File::open(&self.0.dir)?)?;
        for diff_id in diff_ids {
            #[expect(clippy::disallowed_methods, reason = "a lost one is built again")]
            fs::rename(unfinished(&diff_id), self.shifted_dir(&diff_id))?;
            self.0.state.lock().shifted.insert(diff_id);
        }
        Ok(())
    }
}
