//! Verifies a layer and unpacks it into a lower directory for overlayfs.

mod attributes;
pub(crate) mod changes;
pub(crate) mod implied;
pub(crate) mod pack;
mod path;
mod pax;
pub(crate) mod shift;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, Timespec, XattrFlags, lsetxattr, mknodat};
use rustix::io::Errno;
use tar::EntryType;

use self::attributes::Attributes;
use crate::Error;
use crate::blob::{self, Entry};
use crate::budget::Budget;
use crate::digest::{Digest, HashingReader};

/// The name prefix of an entry that deletes a file from lower layers.
const WHITEOUT: &[u8] = b".wh.";
/// Follows [`WHITEOUT`] in the name of an entry that hides the directory's contents in all lower layers.
const OPAQUE: &[u8] = b".wh..opq";
/// The extended attribute with which overlayfs does the same.
const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";
/// Disk overhead per file: an inode and a partly used block.
const FILE_BYTES: u64 = 4096;

/// Unpacks a layer into the new directory `root`, and returns its size. No other process may write there, and no part of `root`
/// may be a symbolic link. After an error the caller removes the directory.
pub(crate) fn unpack(
    blob: impl Read,
    diff_id: &Digest,
    root: &Path,
    budget: &Budget,
) -> Result<u64, Error> {
    let mut tree = Tree {
        root,
        budget,
        bytes: 0,
        directory_times: BTreeMap::new(),
    };
    tree.create_directory(root)?;
    let mut content = HashingReader::new(blob::decompress(blob)?);
    blob::for_each_entry(&mut content, budget, |entry, headers| {
        let name = entry.path().map_err(Error::unreadable)?.into_owned();
        tree.add(&name, entry, headers)
            .map_err(|error| in_entry(&name, error))
    })?;
    diff_id.verify("the layer content", &content.finish())?;
    for (directory, time) in &tree.directory_times {
        attributes::set_time(directory, *time)?;
    }
    Ok(tree.bytes)
}

/// A layer that is being unpacked.
struct Tree<'a> {
    root: &'a Path,
    budget: &'a Budget,
    bytes: u64,
    /// Set at the end, because each new file changes the time of its directory.
    directory_times: BTreeMap<PathBuf, Timespec>,
}

impl Tree<'_> {
    fn add(&mut self, name: &Path, entry: &mut Entry<'_, '_>, headers: &[u8]) -> Result<(), Error> {
        let kind = match entry.header().entry_type() {
            EntryType::XGlobalHeader => return Ok(()),
            // Archives older than POSIX mark a directory only by its name.
            EntryType::Regular if entry.path_bytes().ends_with(b"/") => EntryType::Directory,
            kind => kind,
        };
        let path = self.resolve(name)?;
        if path == self.root && !kind.is_dir() {
            return Err(Error::Invalid("the root is not a directory".into()));
        }
        let file_name = name.file_name().unwrap_or_default().as_bytes();
        if let Some(deleted) = file_name.strip_prefix(WHITEOUT) {
            return self.add_whiteout(&path, deleted);
        }
        match kind {
            EntryType::Directory => self.create_directory(&path)?,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.make_room(&path)?;
                self.bytes += blob::copy(&mut *entry, File::create_new(&path)?, self.budget)?;
            }
            EntryType::Symlink => {
                self.make_room(&path)?;
                symlink(link_target(entry)?, &path)?;
            }
            EntryType::Fifo => {
                self.make_room(&path)?;
                mknodat(CWD, &path, FileType::Fifo, Mode::empty(), 0)?;
            }
            EntryType::Link => return self.add_hard_link(&path, &link_target(entry)?),
            // A container gets its devices from the runtime.
            EntryType::Char | EntryType::Block => return Ok(()),
            kind => return Err(Error::Invalid(format!("unknown entry type {kind:?}"))),
        }
        let attributes = Attributes::read(entry.header(), headers).map_err(Error::unreadable)?;
        attributes.apply(&path, kind)?;
        if kind.is_dir() {
            self.directory_times.insert(path, attributes.time());
        }
        Ok(())
    }

    fn resolve(&mut self, name: &Path) -> Result<PathBuf, Error> {
        path::resolve(self.root, name, |missing| self.create_directory(missing))
    }

    /// Keeps an existing directory, and replaces anything else.
    fn create_directory(&mut self, path: &Path) -> Result<(), Error> {
        let existing = path::file_type(path)?;
        if existing.is_some_and(|kind| kind.is_dir()) {
            return Ok(());
        }
        self.make_room(path)?;
        fs::create_dir(path)?;
        Attributes::of_implied_directory().apply(path, EntryType::Directory)?;
        self.directory_times
            .insert(path.to_owned(), attributes::IMPLIED_TIME);
        if existing.is_some_and(|kind| kind.is_char_device()) {
            // The directory replaces a whiteout, so the lower directory must stay deleted.
            make_opaque(path)
        } else {
            Ok(())
        }
    }

    fn add_whiteout(&mut self, marker: &Path, deleted: &[u8]) -> Result<(), Error> {
        let directory = marker.parent().unwrap_or(self.root);
        let path = match deleted {
            OPAQUE => return make_opaque(directory),
            b"" | b"." | b".." => {
                return Err(Error::Invalid("the whiteout does not name a file".into()));
            }
            name => directory.join(OsStr::from_bytes(name)),
        };
        // A whiteout applies to lower layers only.
        match path::file_type(&path)? {
            Some(kind) if kind.is_dir() => make_opaque(&path),
            Some(_) => Ok(()),
            None => {
                self.make_room(&path)?;
                let kind = FileType::CharacterDevice;
                Ok(mknodat(CWD, &path, kind, Mode::empty(), 0)?)
            }
        }
    }

    fn add_hard_link(&mut self, path: &Path, target: &Path) -> Result<(), Error> {
        let missing = || {
            Error::Invalid(format!(
                "the hard link points to {target:?}, expected a file in the same layer"
            ))
        };
        let source = path::resolve(self.root, target, |_| Err(missing()))?;
        if path::file_type(&source)?.is_none_or(|kind| kind.is_dir()) {
            return Err(missing());
        }
        if source != path {
            self.make_room(path)?;
            // Does not follow a source that is a symbolic link.
            fs::hard_link(source, path)?;
        }
        Ok(())
    }

    /// Counts a new file, and removes what an earlier entry put in its place.
    fn make_room(&mut self, path: &Path) -> Result<(), Error> {
        self.budget.spend(FILE_BYTES)?;
        self.bytes += FILE_BYTES;
        match path::file_type(path)? {
            Some(kind) if kind.is_dir() => {
                // These paths could lead through a symbolic link later.
                let times = &mut self.directory_times;
                times.retain(|directory, _| !directory.starts_with(path));
                Ok(fs::remove_dir_all(path)?)
            }
            Some(_) => Ok(fs::remove_file(path)?),
            None => Ok(()),
        }
    }
}

fn make_opaque(directory: &Path) -> Result<(), Error> {
    Ok(lsetxattr(
        directory,
        OPAQUE_ATTRIBUTE,
        b"y",
        XattrFlags::empty(),
    )?)
}

fn link_target(entry: &Entry<'_, '_>) -> Result<PathBuf, Error> {
    let target = entry.link_name().map_err(Error::unreadable)?;
    let target = target.ok_or_else(|| Error::Invalid("the link has no target".into()))?;
    Ok(target.into_owned())
}

/// Names the entry in an error that it caused.
fn in_entry(name: &Path, error: Error) -> Error {
    let why = match error {
        Error::Invalid(why) => why,
        Error::Disk(error) if is_caused_by_input(&error) => error.to_string(),
        error => return error,
    };
    let name: String = name.to_string_lossy().chars().take(200).collect();
    Error::Invalid(format!("entry {name:?}: {why}"))
}

fn is_caused_by_input(error: &io::Error) -> bool {
    // The name of an extended attribute is too long. This error has no kind of its own.
    let is_long_attribute = Errno::from_io_error(error) == Some(Errno::RANGE);
    matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::InvalidInput
            | ErrorKind::InvalidFilename
            | ErrorKind::TooManyLinks
            | ErrorKind::ArgumentListTooLong
    ) || is_long_attribute
}
