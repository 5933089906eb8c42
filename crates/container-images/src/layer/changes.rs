//! Packs what a container has changed in its image as a new layer. See docs/adr/0045.
//!
//! The upper directory of overlayfs only shows which names have changed. With `metacopy` and `redirect_dir`, it lacks the
//! content of renamed files and directories, and of files with new attributes. So everything else is read from the mount.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::lgetxattr;
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use super::pack::Packer;
use super::path::DEPTH_MAX;
use super::shift::OwnerMap;
use super::{FILE_BYTES, OPAQUE, OPAQUE_ATTRIBUTE, WHITEOUT, in_entry};
use crate::Error;
use crate::blob::blocking;
use crate::budget::Budget;

/// The extended attribute with which overlayfs marks a renamed directory.
const REDIRECT_ATTRIBUTE: &str = "trusted.overlay.redirect";
const BUFFER_BYTES: usize = 256 << 10;

/// The writable layer of a container. It keeps the container's root mounted, so dropping it blocks.
#[derive(Debug)]
pub struct Changes {
    upper: PathBuf,
    root: File,
    owner_map: OwnerMap,
    /// What the runtime put into the upper directory, such as mount points and `/etc/hosts`. Files have no state.
    runtime_files: HashMap<PathBuf, Option<DirectoryState>>,
}

/// A layer's uncompressed archive.
#[derive(Debug)]
pub struct PackedLayer {
    /// An unnamed file, positioned at its start.
    pub file: File,
    /// The file's size in bytes.
    pub size: u64,
    /// The file's SHA-256.
    pub sha256: [u8; 32],
}

/// The attributes of a directory in the upper directory.
#[derive(Debug, PartialEq, Eq)]
struct DirectoryState {
    owner_and_mode: [u32; 3],
    is_opaque: bool,
    is_renamed: bool,
}

/// The place where a directory's entries are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listing {
    /// The upper directory, which has only the entries that differ from the image.
    Upper,
    /// The mount, for a directory that replaces the image's directory of the same name.
    Mount,
}

/// Hashes and limits what is written to an archive.
struct LayerWriter<'a> {
    file: &'a File,
    hasher: &'a mut Sha256,
    budget: &'a Budget,
}

impl Changes {
    /// Starts to track a container whose program has not started yet. `owner_map` maps host IDs to the container's.
    ///
    /// # Errors
    /// Fails if the directories cannot be read.
    pub fn track(upper: PathBuf, root: &Path, owner_map: OwnerMap) -> io::Result<Self> {
        let mut runtime_files = HashMap::new();
        let mut pending = list(&upper, Path::new(""))?;
        while let Some(name) = pending.pop() {
            let state = DirectoryState::read(&upper.join(&name))?;
            if state.is_some() {
                pending.extend(list(&upper, &name)?);
            }
            runtime_files.insert(name, state);
        }
        Ok(Self {
            upper,
            root: File::open(root)?,
            owner_map,
            runtime_files,
        })
    }

    /// Writes the layer to a file in `dir`. All processes of the container must have exited: otherwise one could replace
    /// a directory with a link to the host's files.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a file that no layer can hold, and [`Error::TooLarge`] beyond `bytes_max`. Each file counts
    /// with an additional 4 KiB.
    pub async fn pack(self, dir: PathBuf, bytes_max: u64) -> Result<PackedLayer, Error> {
        let (budget, _guard) = Budget::new("the layer", bytes_max);
        blocking(move || {
            let mut file = tempfile::tempfile_in(dir)?;
            let mut hasher = Sha256::new();
            let writer = LayerWriter {
                file: &file,
                hasher: &mut hasher,
                budget: &budget,
            };
            self.write(BufWriter::with_capacity(BUFFER_BYTES, writer), &budget)
                .map_err(unwrap_budget_error)?;
            let size = file.stream_position()?;
            file.rewind()?;
            let sha256 = hasher.finalize().into();
            Ok(PackedLayer { file, size, sha256 })
        })
        .await
    }

    fn write(&self, to: impl Write, budget: &Budget) -> Result<(), Error> {
        let mut packer = Packer::new(to, self.owner_map);
        let mut pending = vec![(PathBuf::new(), Listing::Upper)];
        while let Some((dir, listing)) = pending.pop() {
            let listed = match listing {
                Listing::Upper => list(&self.upper, &dir),
                Listing::Mount => list(&self.mount(), &dir),
            };
            for name in listed.map_err(|error| in_entry(&dir, error.into()))? {
                if self.belongs_to_runtime(&name) {
                    continue;
                }
                budget.spend(FILE_BYTES)?;
                let added = self.add(&mut packer, &name, listing);
                if let Some(inner) = added.map_err(|error| in_entry(&name, error))? {
                    pending.push((name, inner));
                }
            }
        }
        Ok(packer.finish()?)
    }

    /// Adds one entry. For a directory, returns where to list it.
    fn add(
        &self,
        packer: &mut Packer<impl Write>,
        name: &Path,
        listing: Listing,
    ) -> Result<Option<Listing>, Error> {
        let upper = self.upper.join(name);
        if listing == Listing::Upper {
            // Containers cannot create devices, so this is a whiteout.
            let metadata = upper.symlink_metadata()?;
            if metadata.file_type().is_char_device() {
                packer.add(&upper, name, &metadata)?;
                return Ok(None);
            }
        }
        let path = self.mount().join(name);
        let metadata = path.symlink_metadata()?;
        // A tar archive has no entry type for sockets.
        if metadata.file_type().is_socket() {
            return Ok(None);
        }
        check_name(name)?;
        packer.add(&path, name, &metadata)?;
        if !metadata.is_dir() {
            return Ok(None);
        }
        if listing == Listing::Upper
            && DirectoryState::read(&upper)?.is_some_and(|dir| dir.is_opaque || dir.is_renamed)
        {
            packer.add_whiteout(name, OPAQUE, &metadata)?;
            return Ok(Some(Listing::Mount));
        }
        Ok(Some(listing))
    }

    /// Whether this is one of the runtime's files, or one of its directories in which the container has changed nothing.
    fn belongs_to_runtime(&self, name: &Path) -> bool {
        match self.runtime_files.get(name) {
            None => false,
            Some(None) => true,
            Some(before) => {
                DirectoryState::read(&self.upper.join(name)).is_ok_and(|now| now == *before)
                    && list(&self.upper, name)
                        .is_ok_and(|names| names.iter().all(|name| self.belongs_to_runtime(name)))
            }
        }
    }

    fn mount(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.root.as_raw_fd()).into()
    }
}

impl DirectoryState {
    /// Returns `None` for anything but a directory, including a link to one.
    fn read(path: &Path) -> io::Result<Option<Self>> {
        let metadata = path.symlink_metadata()?;
        if !metadata.is_dir() {
            return Ok(None);
        }
        // With an empty buffer, the call only returns the value's length.
        let has = |attribute: &str| match lgetxattr(path, attribute, &mut [0_u8; 0]) {
            Err(Errno::NODATA) => Ok(false),
            found => found.map(|_| true),
        };
        Ok(Some(Self {
            owner_and_mode: [metadata.uid(), metadata.gid(), metadata.mode()],
            is_opaque: has(OPAQUE_ATTRIBUTE)?,
            is_renamed: has(REDIRECT_ATTRIBUTE)?,
        }))
    }
}

impl Write for LayerWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let spent = self.budget.spend(bytes.len() as u64);
        spent.map_err(io::Error::other)?;
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Recovers the error that [`LayerWriter`] had to wrap in an I/O error.
fn unwrap_budget_error(error: Error) -> Error {
    match error {
        Error::Disk(error) => error.downcast::<Error>().unwrap_or_else(Error::Disk),
        error => error,
    }
}

/// The entries of `dir` below `root`, sorted, with paths relative to `root`.
fn list(root: &Path, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(root.join(dir))?;
    let names = entries.map(|entry| Ok(dir.join(entry?.file_name())));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Rejects a name that would not unpack to the same file.
fn check_name(name: &Path) -> Result<(), Error> {
    let file_name = name.file_name().unwrap_or_default();
    if file_name.as_bytes().starts_with(WHITEOUT) {
        let why =
            "in an image, a name that starts with .wh. marks a deleted file; rename or remove it";
        return Err(Error::Invalid(why.into()));
    }
    if name.components().count() > DEPTH_MAX {
        let why = format!("the path has more than {DEPTH_MAX} parts");
        return Err(Error::Invalid(why));
    }
    Ok(())
}
