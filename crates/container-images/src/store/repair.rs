//! Recovers from a damaged index, and from a copy of the store that lost its extended attributes.
//!
//! Layers keep opaque directories and file capabilities in extended attributes, and shifted files consist of little
//! else. The empty file `attributes` has one too, so it shows whether a program such as plain `tar` dropped them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{XattrFlags, fsetxattr, getxattr};
use rustix::io::Errno;

use super::Store;
use super::index::Index;

const MARKER: &str = "attributes";
const MARKER_ATTRIBUTE: &str = "trusted.hearth.intact";

impl Store {
    /// Like [`Store::open`], but drops the images that are damaged, so that the caller fetches them again.
    ///
    /// # Errors
    /// Fails if the directory is unusable.
    pub fn open_and_repair(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        let store = match Self::open(dir, bytes_max) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!(
                    %error,
                    "list of images lost; images are fetched again when needed, but imports without a copy in the cluster must be repeated"
                );
                Index::delete(dir)?;
                Self::open(dir, bytes_max)?
            }
            opened => opened?,
        };
        if let Err(error) = store.check_attributes() {
            tracing::warn!(%error, "extended attributes of images not checked");
        }
        Ok(store)
    }

    fn check_attributes(&self) -> io::Result<()> {
        let marker = self.0.dir.join(MARKER);
        match getxattr(&marker, MARKER_ATTRIBUTE, &mut [0_u8; 1]) {
            Ok(_) => return Ok(()),
            // The store is new, or from a version without the marker.
            Err(Errno::NOENT) => {}
            Err(Errno::NODATA | Errno::NOTSUP) => {
                self.drop_images_without_attributes()?;
                fs::remove_file(&marker)?;
            }
            Err(error) => return Err(error.into()),
        }
        // The marker must never exist without its attribute, even after a power failure.
        let scratch = tempfile::tempdir_in(self.scratch_dir())?;
        let unfinished = scratch.path().join(MARKER);
        let file = File::create(&unfinished)?;
        if fsetxattr(&file, MARKER_ATTRIBUTE, b"1", XattrFlags::empty()).is_err() {
            // Layers cannot have such attributes on this file system either.
            return Ok(());
        }
        file.sync_all()?;
        support::files::rename(&unfinished, &marker)
    }

    /// Tagged images stay, because they may exist nowhere else. Only their shifted files can be built again.
    fn drop_images_without_attributes(&self) -> io::Result<()> {
        let mut writer = self.0.writer.lock();
        let (shifted, layers, kept) = {
            let mut state = self.0.state.lock();
            state.evict_images(0, |_| true);
            let kept: Vec<_> = state.index.tags.keys().cloned().collect();
            (
                std::mem::take(&mut state.shifted),
                state.take_unused_layers(),
                kept,
            )
        };
        tracing::warn!(
            ?kept,
            "images lost their extended attributes, as in a copy without `tar --xattrs`, and are unpacked again; the kept ones exist only here, and may lack file capabilities or show deleted files"
        );
        writer.is_index_stale = true;
        for diff_id in &shifted {
            self.discard(&self.shifted_dir(diff_id), &mut writer)?;
        }
        for diff_id in &layers {
            self.discard_layer(diff_id, &mut writer)?;
        }
        self.save_stale_index(&mut writer)
    }
}
