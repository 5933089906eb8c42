//! The disk operations of the journal, so that tests can replace the disk with one that fails and crashes.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file that a process locks while it uses the directory.
const LOCK_FILE: &str = "lock";

/// The directory of a queue.
pub(super) trait Disk: Send + Sync + fmt::Debug + 'static {
    /// The directory's path, for error messages.
    fn path(&self) -> &Path;
    /// Lists the file names in the directory.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file that exists.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Removes a file. Handles to it stay usable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the creation and removal of files durable.
    fn sync_directory(&self) -> io::Result<()>;
}

/// An open file. Reads and writes can run concurrently.
pub(super) trait DiskFile: Send + Sync + fmt::Debug + 'static {
    fn len(&self) -> io::Result<u64>;
    /// Reads the whole of `buffer`.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes the whole of `bytes`; after an error some of them may be written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Makes the file's contents and length durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of the file system, locked against other processes until it is dropped.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    directory: File,
    _lock: File,
}

impl Directory {
    /// Opens the directory, or creates it. [`io::ErrorKind::WouldBlock`] when another process uses it.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Events can contain their senders' credentials.
        support::data_dir::create_private(path)?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join(LOCK_FILE))?;
        lock.try_lock()?;
        // Syncs the parent, as the directory may be new.
        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()?;
        Ok(Self {
            path: path.to_owned(),
            directory: File::open(path)?,
            _lock: lock,
        })
    }
}

impl Disk for Directory {
    fn path(&self) -> &Path {
        &self.path
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // The queue creates no file whose name is not UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(self.path.join(name))?;
        Ok(Arc::new(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.path.join(name))?;
        Ok(Arc::new(file))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.directory.sync_all()
    }
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        File::set_len(self, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
