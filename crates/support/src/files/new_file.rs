//! A file that is written under a temporary name, and gets its own name when it is complete.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::sync::{parent, rename, sync_parent};

/// Distinguishes this process's temporary files from those of a killed process, which in a container had the same PID.
static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(()));

/// Numbers the temporary files of this process.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// A temporary file that only its owner can read. It is deleted on drop unless moved into place.
#[derive(Debug)]
pub struct NewFile {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

/// Atomically creates or replaces a file that only its owner can read.
///
/// # Errors
/// Returns any I/O error.
pub fn replace(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let new = NewFile::begin(path)?;
    new.file().write_all(content.as_ref())?;
    new.replace()
}

/// Creates a file, which only its owner can read.
///
/// # Errors
/// [`ErrorKind::AlreadyExists`] if it exists, and those of the file system.
pub fn create(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    // Checked first, as the directory of an existing file may be full or read-only.
    require_absent(path)?;
    let new = NewFile::begin(path)?;
    new.file().write_all(content.as_ref())?;
    new.create()
}

impl NewFile {
    /// Creates an empty temporary file next to `path`, and removes temporary files that other processes left for it. If
    /// such a process is still writing, its write fails.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn begin(path: &Path) -> io::Result<Self> {
        let name = path.file_name().ok_or(ErrorKind::InvalidFilename)?;
        let of_any_process = format!(".{}.new-", name.display());
        let of_this_process = format!("{of_any_process}{:x}-", *PROCESS);
        for entry in fs::read_dir(parent(path))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(&of_any_process) && !name.starts_with(&of_this_process) {
                // A leftover file only wastes disk space.
                let _ = fs::remove_file(entry.path());
            }
        }
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let temporary = path.with_file_name(format!("{of_this_process}{number}"));
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        Ok(Self {
            file: options.open(&temporary)?,
            temporary,
            path: path.to_owned(),
        })
    }

    /// The file, to write to it or to change its owner.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The temporary path, for libraries that open the file themselves.
    pub fn temporary_path(&self) -> &Path {
        &self.temporary
    }

    /// Moves the file into place, replacing any existing file.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn replace(self) -> io::Result<()> {
        self.file.sync_all()?;
        rename(&self.temporary, &self.path)
    }

    /// Moves the file into place without overwriting.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`] if the target exists, or any other I/O error.
    pub fn create(self) -> io::Result<()> {
        self.file.sync_all()?;
        // A link, unlike a rename, never replaces a file that another process made meanwhile.
        if fs::hard_link(&self.temporary, &self.path).is_ok() {
            return sync_parent(&self.path);
        }
        // Either the file exists, or the file system has no links, as on many removable disks.
        require_absent(&self.path)?;
        rename(&self.temporary, &self.path)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // After a rename, the temporary file no longer exists.
        let _ = fs::remove_file(&self.temporary);
    }
}

fn require_absent(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(_) => Err(io::Error::new(ErrorKind::AlreadyExists, "the file exists")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
