//! Owner, mode, time and extended attributes of a layer's file.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lsetxattr, utimensat,
};
use rustix::io::Errno;
use tar::{EntryType, Header};

use super::pax;
use super::shift::OwnerMap;

/// Linux's size limit for both the list of extended attributes and each value.
pub(super) const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
pub(super) const CAPABILITY: &str = "security.capability";
/// The mtime that marks a directory without a tar entry. All other directories have mtimes in whole seconds.
pub(super) const IMPLIED_TIME: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 1,
};

pub(super) struct Attributes {
    uid: u32,
    gid: u32,
    mode: u32,
    /// Seconds since 1970.
    modified: i64,
    extended: Vec<(String, Vec<u8>)>,
}

impl Attributes {
    /// Default attributes for a directory without a tar entry, independent of the node's umask.
    pub(super) fn of_implied_directory() -> Self {
        Self {
            uid: 0,
            gid: 0,
            mode: 0o755,
            modified: 0,
            extended: Vec::new(),
        }
    }

    pub(super) fn read(header: &Header, all_headers: &[u8]) -> io::Result<Self> {
        let fields = header.as_old();
        let mut attributes = Self {
            uid: owner(number(&fields.uid, header.uid())?)?,
            gid: owner(number(&fields.gid, header.gid())?)?,
            mode: number(&fields.mode, header.mode())? & 0o7777,
            modified: number(&fields.mtime, header.mtime())?.cast_signed(),
            extended: Vec::new(),
        };
        for (key, value) in pax::records(all_headers).ok_or_else(malformed)? {
            match (key, key.strip_prefix("SCHILY.xattr.")) {
                (_, Some(name)) if is_kept(name) => {
                    attributes.extended.push((name.into(), value.into()));
                }
                ("uid", _) => attributes.uid = owner(whole_number(value)?)?,
                ("gid", _) => attributes.gid = owner(whole_number(value)?)?,
                ("mtime", _) => attributes.modified = whole_number(value)?,
                _ if key.starts_with("GNU.sparse.") => {
                    return Err(io::Error::other(
                        "sparse files in the pax format are not supported",
                    ));
                }
                _ => {}
            }
        }
        Ok(attributes)
    }

    /// Reads the attributes of an unpacked file and maps its owners. `buffer` must hold [`ATTRIBUTE_BYTES_MAX`] bytes.
    pub(super) fn shifted(
        path: &Path,
        metadata: &Metadata,
        map: OwnerMap,
        buffer: &mut [u8],
    ) -> io::Result<Self> {
        let len = llistxattr(path, &mut *buffer)?;
        let names = String::from_utf8_lossy(&buffer[..len]).into_owned();
        let mut extended = Vec::new();
        // File capabilities set by the host's root are valid in every user namespace.
        for name in names.split('\0').filter(|name| is_kept(name)) {
            let len = lgetxattr(path, name, &mut *buffer)?;
            extended.push((name.to_owned(), buffer[..len].to_vec()));
        }
        Ok(Self {
            uid: map(metadata.uid()),
            gid: map(metadata.gid()),
            mode: metadata.mode() & 0o7777,
            modified: metadata.mtime(),
            extended,
        })
    }

    /// Applies the attributes to a file that was just created as `kind`.
    pub(super) fn apply(&self, path: &Path, kind: EntryType) -> io::Result<()> {
        // Change the owner first, because that clears set-user-ID bits and capabilities.
        lchown(path, Some(self.uid), Some(self.gid))?;
        if !kind.is_symlink() {
            fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        }
        for (name, value) in &self.extended {
            match lsetxattr(path, name, value, XattrFlags::empty()) {
                // Links, pipes and some file systems have no `user.` attributes.
                Err(Errno::NOTSUP | Errno::PERM) if name != CAPABILITY => {}
                // ext4 also reports this for attributes that do not fit into one block.
                Err(Errno::NOSPC) if has_free_space(path) => return Err(Errno::TOOBIG.into()),
                result => result?,
            }
        }
        set_time(path, self.time())
    }

    pub(super) fn time(&self) -> Timespec {
        Timespec {
            tv_sec: self.modified,
            tv_nsec: 0,
        }
    }
}

pub(super) fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Whether the file system of a file has more free blocks than any attribute needs.
fn has_free_space(file: &Path) -> bool {
    let disk = file.parent().and_then(|dir| rustix::fs::statvfs(dir).ok());
    disk.is_some_and(|disk| disk.f_bavail > 256)
}

/// Whether to preserve an extended attribute. The others could control overlayfs or the host's security modules.
pub(super) fn is_kept(name: &str) -> bool {
    name == CAPABILITY || (name.starts_with("user.") && !name.starts_with("user.overlay."))
}

/// Some writers leave a field empty for 0.
fn number<T: Default>(field: &[u8], parsed: io::Result<T>) -> io::Result<T> {
    if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
        Ok(T::default())
    } else {
        parsed
    }
}

fn owner(id: u64) -> io::Result<u32> {
    let valid = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
    valid.ok_or_else(|| io::Error::other(format!("owner is {id}, expected less than {}", u32::MAX)))
}

fn whole_number<T: std::str::FromStr>(value: &[u8]) -> io::Result<T> {
    let whole = str::from_utf8(value)
        .ok()
        .and_then(|text| text.split('.').next());
    whole
        .and_then(|text| text.parse().ok())
        .ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::other("an extended header is malformed")
}
