//! JSON files in the user's config directory, readable only by their owner and locked during updates.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;

#[derive(Debug, Clone)]
pub(crate) struct UserFile {
    path: PathBuf,
    /// How errors refer to the file, such as `credentials file`.
    name: &'static str,
    /// What to do when the file is not valid.
    repair: &'static str,
}

/// Locks a file until it is dropped.
#[derive(Debug)]
pub(crate) struct FileLock {
    _file: File,
}

impl UserFile {
    /// Describes a file, which may not exist yet.
    pub(crate) fn new(path: PathBuf, name: &'static str, repair: &'static str) -> Self {
        Self { path, name, repair }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file; the default value if there is none.
    ///
    /// # Errors
    /// When the file cannot be read, or is not valid.
    pub(crate) fn read<T: Default + DeserializeOwned>(&self) -> Result<T, Failure> {
        match support::input::read_text(&self.path) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| {
                self.failed("read", &self.path, &error.into())
                    .hint(self.repair)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
            Err(error) => Err(self.failed("read", &self.path, &error)),
        }
    }

    /// Waits until no other command changes the file. Creates its directory if it is missing.
    ///
    /// # Errors
    /// When the directory or the lock file cannot be written.
    pub(crate) fn lock(&self) -> Result<FileLock, Failure> {
        let path = self.path.with_extension("lock");
        let lock = self.create_directory().and_then(|()| {
            let lock = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(&path)?;
            lock.lock().map(|()| FileLock { _file: lock })
        });
        lock.map_err(|error| self.failed("lock", &path, &error))
    }

    /// Replaces the content of the file.
    pub(crate) fn write(&self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(value).map_err(io::Error::other);
        let written = text.and_then(|text| support::files::replace(&self.path, text));
        written.map_err(|error| self.failed("write", &self.path, &error))
    }

    fn create_directory(&self) -> io::Result<()> {
        match self.path.parent() {
            Some(parent) => fs::create_dir_all(parent),
            None => Ok(()),
        }
    }

    fn failed(&self, verb: &str, path: &Path, error: &io::Error) -> Failure {
        let name = self.name;
        let path = path.display();
        Failure::usage(format!("cannot {verb} the {name} {path}: {error}"))
    }
}
