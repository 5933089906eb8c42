//! Confined directory access: links cannot escape the directory, even while a container changes them.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use crate::id_map::{ID_COUNT, ROOT_ID, to_container};

/// An open directory. It keeps its file system mounted.
#[derive(Debug)]
pub struct Tree(pub(super) OwnedFd);

/// Which IDs the files of a volume have on the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Owners {
    /// Owner IDs as the container sees them.
    Plain,
    /// Owner IDs mapped by [`crate::id_map`].
    Shifted,
}

const BENEATH: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_XDEV);
const IN_ROOT: ResolveFlags = ResolveFlags::IN_ROOT.union(ResolveFlags::NO_MAGICLINKS);
/// The kernel gives up resolving `..` when anything on the machine is renamed meanwhile.
const ATTEMPTS_MAX: usize = 16;
const TEXT_BYTES_MAX: u64 = 4 << 20;

impl Tree {
    /// Opens a directory whose path no container controls.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(openat2(
            CWD,
            path,
            flags,
            Mode::empty(),
            ResolveFlags::empty(),
        )?))
    }

    /// Whether this process may read and create the files of any user.
    pub fn has_access_to_all() -> bool {
        let needed = CapabilitySet::DAC_OVERRIDE | CapabilitySet::CHOWN | CapabilitySet::FOWNER;
        rustix::thread::capabilities(None).is_ok_and(|own| own.effective.contains(needed))
    }

    /// Opens a directory, resolving the path as if this tree were the root.
    pub fn resolve_dir(&self, path: &str) -> io::Result<Self> {
        self.open_with(Path::new(path), OFlags::DIRECTORY, IN_ROOT)
            .map(Self)
    }

    /// Reads a small file as if this tree were the root. Returns an empty string if the file is unreadable.
    pub fn read_text(&self, path: &str) -> String {
        let mut bytes = Vec::new();
        let file = self.open_with(Path::new(path), OFlags::NONBLOCK, IN_ROOT);
        let _ = file.and_then(|file| {
            File::from(file)
                .take(TEXT_BYTES_MAX)
                .read_to_end(&mut bytes)
        });
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Flushes its file system.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.0)?)
    }

    /// A path that leads here while this is open, also for child processes.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}/.", std::process::id(), self.0.as_raw_fd()).into()
    }

    pub(super) fn dir(&self, path: &Path) -> io::Result<Self> {
        self.open_with(path, OFlags::DIRECTORY, BENEATH).map(Self)
    }

    /// Opens a regular file. Does not block if the file was replaced by a FIFO.
    pub(super) fn file(&self, path: &Path) -> io::Result<File> {
        let file = File::from(self.open_with(path, OFlags::NONBLOCK | OFlags::NOCTTY, BENEATH)?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::other(format!("{path:?} is no longer a file")));
        }
        Ok(file)
    }

    /// Returns an entry's parent directory, and a path to the entry that is valid while that directory is open. Only
    /// the last component can be a link.
    pub(super) fn locate(&self, path: &Path) -> io::Result<(Self, PathBuf)> {
        let parent = self.dir(support::files::parent(path))?;
        let located = parent.path().join(path.file_name().unwrap_or_default());
        Ok((parent, located))
    }

    fn open_with(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> io::Result<OwnedFd> {
        let open = |_| {
            openat2(
                &self.0,
                path,
                flags | OFlags::CLOEXEC,
                Mode::empty(),
                resolve,
            )
        };
        let outcome = (0..ATTEMPTS_MAX)
            .map(open)
            .find(|result| !matches!(result, Err(Errno::AGAIN)));
        outcome
            .unwrap_or(Err(Errno::AGAIN))
            .map_err(|errno| io::Error::new(errno.kind(), format!("opening {path:?}: {errno}")))
    }
}

impl Owners {
    /// Converts a plain or shifted ID to this kind. This is idempotent, so an interrupted conversion can be repeated.
    /// IDs out of range are unchanged.
    pub(super) fn convert(self, id: u32) -> u32 {
        match self {
            Self::Shifted if id < ID_COUNT => id + ROOT_ID,
            Self::Shifted => id,
            Self::Plain => to_container(id),
        }
    }
}
