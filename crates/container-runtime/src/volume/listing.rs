//! The names and attributes of all files of a tree.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, FsType, fstatfs};
use rustix::fs::{FileType, SeekFrom, seek};
use rustix::io::Errno;

use super::attributes::Attributes;
use super::tree::{Owners, Tree};

/// A tree's entries in depth-first order, with siblings sorted by name.
#[derive(Debug, Default)]
pub(super) struct Listing(pub(super) Vec<Entry>);

#[derive(Debug)]
pub(super) struct Entry {
    /// The index of its directory. Whole paths would take far more memory than their volume has bytes.
    parent: usize,
    name: OsString,
    pub(super) inode: u64,
    pub(super) mode: u32,
    pub(super) owner: (u32, u32),
    pub(super) size: u64,
    pub(super) attributes: Attributes,
    /// Seconds and nanoseconds.
    pub(super) ctime: (i64, i64),
    pub(super) has_other_names: bool,
    /// The link target, if the entry is a symbolic link.
    pub(super) target: PathBuf,
}

/// A cancellation check. Returning an error aborts the operation.
pub(super) type Check<'a> = &'a (dyn Fn() -> io::Result<()> + Sync);

/// The memory of a listing: enough for about five million files.
const BYTES_MAX: usize = 1 << 30;
/// A more recent `ctime` is not trusted: a write may finish after setting it, and a second write may get the same
/// timestamp.
const SETTLE_SECONDS: i64 = 2;
/// The file systems that are known to change `ctime` at every write to a clean page. The last is XFS.
const TRUSTED: [FsType; 3] = [EXT4_SUPER_MAGIC, BTRFS_SUPER_MAGIC, FsType(0x5846_5342)];

impl Listing {
    /// Lists a tree. If it `is_changing`, this leaves out what cannot be read.
    pub(super) fn read(tree: &Tree, is_changing: bool, check: Check<'_>) -> io::Result<Self> {
        let root = Entry::read(0, ".".into(), &tree.path())?;
        let mut listing = Self::default();
        let mut pending = vec![root];
        let mut bytes = 0;
        while let Some(entry) = pending.pop() {
            let index = listing.0.len();
            let kind = entry.kind();
            listing.0.push(entry);
            if !kind.is_dir() {
                continue;
            }
            check()?;
            let dir = match tree.dir(&listing.path(index)) {
                Err(_) if is_changing => continue,
                dir => dir?,
            };
            let first = pending.len();
            for found in fs::read_dir(dir.path())? {
                let read =
                    |found: fs::DirEntry| Entry::read(index, found.file_name(), &found.path());
                let child = match found.and_then(read) {
                    Err(_) if is_changing => continue,
                    child => child?,
                };
                bytes += size_of::<Entry>() + child.name.len() + child.target.capacity();
                bytes += child.attributes.heap_bytes();
                if bytes > BYTES_MAX {
                    return Err(io::Error::other(
                        "the volume has too many files: listing them needs more than 1 GiB of memory",
                    ));
                }
                pending.push(child);
            }
            pending[first..].sort_unstable_by(|a, b| b.name.cmp(&a.name));
        }
        Ok(listing)
    }

    /// Hashes the identity and `ctime` of all entries. Returns `None` unless all are older than that second.
    fn hash(&self, trusted_before: i64) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        for entry in &self.0 {
            if entry.ctime.0 >= trusted_before {
                return None;
            }
            (&entry.name, entry.inode, entry.size, entry.ctime).hash(&mut hasher);
        }
        Some(hasher.finish())
    }

    /// The relative path of an entry; `.` for the root.
    pub(super) fn path(&self, index: usize) -> PathBuf {
        let parent = |index: &usize| Some(self.0[*index].parent).filter(|parent| *parent != 0);
        let upwards: Vec<_> = std::iter::successors(Some(index), parent).collect();
        upwards
            .iter()
            .rev()
            .map(|index| &self.0[*index].name)
            .collect()
    }
}

impl Entry {
    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    fn read(parent: usize, name: OsString, path: &Path) -> io::Result<Self> {
        let metadata = path.symlink_metadata()?;
        let target = if metadata.is_symlink() {
            fs::read_link(path)?
        } else {
            PathBuf::new()
        };
        Ok(Self {
            parent,
            name,
            inode: metadata.ino(),
            mode: metadata.mode(),
            owner: (metadata.uid(), metadata.gid()),
            size: metadata.size(),
            attributes: Attributes::of_file(path, &metadata)?,
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
            has_other_names: metadata.nlink() > 1 && !metadata.is_dir(),
            target,
        })
    }
}

impl Tree {
    /// Converts the owners and ACLs of all files, and flushes them. No container may be using the tree.
    pub fn convert_owners(&self, owners: Owners) -> io::Result<()> {
        let listing = Listing::read(self, false, &|| Ok(()))?;
        for (index, entry) in listing.0.iter().enumerate() {
            let (_parent, path) = self.locate(&listing.path(index))?;
            entry.attributes.apply(&path, owners)?;
            set_access(&path, owners, entry.owner, entry.mode)?;
        }
        self.sync()
    }

    /// Returns a number that differs after any later change of the tree, without reading the content of files. Returns
    /// `None` if a change could go unnoticed. The number is only comparable within this process.
    pub fn fingerprint(&self, check: Check<'_>) -> io::Result<Option<u64>> {
        let trusted_before = self.ctime_trusted_before()?;
        let hash = Listing::read(self, false, check)?.hash(trusted_before);
        if hash.is_some() {
            // A write through a mapping changes `ctime` only if its page was clean.
            self.sync()?;
        }
        Ok(hash)
    }

    /// The second before which a `ctime` that is read from now on proves that the file has not changed since.
    pub(super) fn ctime_trusted_before(&self) -> io::Result<i64> {
        if !TRUSTED.contains(&fstatfs(&self.0)?.filesystem_type()) {
            return Ok(i64::MIN);
        }
        Ok((support::clock::local_ms() / 1000).cast_signed() - SETTLE_SECONDS)
    }
}

/// Sets the owner and then the mode, since a change of the owner clears the set-ID bits.
pub(super) fn set_access(
    path: &Path,
    owners: Owners,
    (uid, gid): (u32, u32),
    mode: u32,
) -> io::Result<()> {
    lchown(path, Some(owners.convert(uid)), Some(owners.convert(gid)))?;
    if path.symlink_metadata()?.is_symlink() {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & 0o7777))
}

/// The parts of a file below `size` that are not holes.
pub(super) fn data_ranges(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let mut ranges = Vec::new();
    let mut end = 0;
    while end < size {
        let start = match seek(file, SeekFrom::Data(end)) {
            Ok(start) if start < size => start,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        end = seek(file, SeekFrom::Hole(start))?.clamp(start + 1, size);
        ranges.push(start..end);
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// Waits for the next tick of the file system's clock.
    fn wait_for_new_timestamp() {
        let created_at = || {
            let metadata = tempfile::tempfile().unwrap().metadata().unwrap();
            (metadata.ctime(), metadata.ctime_nsec())
        };
        let before = created_at();
        while created_at() == before {
            std::thread::yield_now();
        }
    }

    #[test]
    fn fingerprint_changes_with_any_file_but_not_with_a_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        let file = dir.path().join("a/file");
        fs::write(&file, "one").unwrap();
        let tree = Tree::open(dir.path()).unwrap();
        let hash = |before| {
            Listing::read(&tree, false, &|| Ok(()))
                .unwrap()
                .hash(before)
        };
        let overwrite_keeping_mtime = || {
            let mut file = File::options().write(true).open(&file)?;
            let modified = file.metadata()?.modified()?;
            file.write_all(b"two")?;
            file.set_modified(modified)
        };
        let changes: [&dyn Fn() -> io::Result<()>; 4] = [
            &overwrite_keeping_mtime,
            &|| fs::set_permissions(&file, Permissions::from_mode(0o400)),
            &|| fs::hard_link(&file, dir.path().join("link")),
            &|| fs::remove_file(&file),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let before = hash(i64::MAX).unwrap();
            wait_for_new_timestamp();
            fs::read(&file).unwrap();
            assert_eq!(hash(i64::MAX), Some(before));
            change().unwrap();
            assert_ne!(hash(i64::MAX), Some(before), "change {index}");
        }
        assert_eq!(hash(dir.path().metadata().unwrap().ctime()), None);
    }
}
