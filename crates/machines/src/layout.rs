//! The files of a machine in its data directory.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rcgen::KeyPair;

use crate::Error;

const VOTER_FILE: &str = "voter";

/// The paths below one data directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) data_dir: PathBuf,
    /// The parent directory of the following paths, up to `shared_files`.
    pub(crate) directory: PathBuf,
    /// The machine's private key, which is never rotated.
    pub(crate) key: PathBuf,
    /// The machine's cluster state. The next four files are derived from it.
    pub(crate) state: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) trust: PathBuf,
    pub(crate) secret: PathBuf,
    pub(crate) endpoints: PathBuf,
    /// An admin token that only this node accepts, for commands on the machine.
    pub(crate) local_token: PathBuf,
    /// The version of etcd that ran last.
    pub(crate) etcd_version: PathBuf,
    /// Copies of the files that the first machine's settings refer to.
    pub(crate) shared_files: PathBuf,
    pub(crate) etcd: PathBuf,
    /// When the data in `etcd` was last known to be current. It is in that directory, so that it moves with the data.
    pub(crate) last_quorum: PathBuf,
    pub(crate) snapshots: PathBuf,
    pub(crate) embedded_store: PathBuf,
    /// Tells the node to move the embedded store and queue to etcd.
    pub(crate) move_marker: PathBuf,
}

impl Layout {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let directory = data_dir.join("cluster");
        Self {
            data_dir: data_dir.to_owned(),
            key: directory.join("node.key"),
            state: directory.join("state.json"),
            certificate: directory.join("node.pem"),
            trust: directory.join("trust.pem"),
            secret: directory.join("secret"),
            endpoints: directory.join("endpoints"),
            local_token: directory.join("local-token"),
            etcd_version: directory.join("etcd-version"),
            shared_files: directory.join("files"),
            etcd: data_dir.join("etcd"),
            last_quorum: data_dir.join("etcd/last-quorum.json"),
            snapshots: data_dir.join("etcd-snapshots"),
            embedded_store: data_dir.join("store.redb"),
            move_marker: data_dir.join("move-to-etcd"),
            directory,
        }
    }

    /// The machine's key, or a new one that is not saved yet.
    pub(crate) fn key_or_new(&self) -> Result<KeyPair, Error> {
        Ok(match read(&self.key)? {
            Some(pem) => {
                KeyPair::from_pem(&pem).map_err(|error| Error::file("read", &self.key, error))?
            }
            None => KeyPair::generate()?,
        })
    }

    pub(crate) fn save_key(&self, key: &KeyPair) -> Result<(), Error> {
        create_directory(&self.directory)?;
        write(&self.key, &key.serialize_pem())
    }

    /// Whether etcd has run here. It creates this directory atomically.
    pub(crate) fn has_etcd_data(&self) -> bool {
        self.etcd.join("member/wal").exists()
    }

    /// Records that the data of etcd is that of a voter.
    pub(crate) fn mark_voter(&self) -> Result<(), Error> {
        write(&self.etcd.join(VOTER_FILE), "")
    }

    /// Clears the data directory for a new etcd member. A voter's data may be the newest copy, so it is renamed instead
    /// of deleted.
    pub(crate) fn discard_etcd(&self) -> Result<(), Error> {
        if !self.etcd.join(VOTER_FILE).exists() {
            return remove_directory(&self.etcd);
        }
        let kept = self.etcd.with_extension(format!("before-{}", file_time()));
        tracing::warn!(directory = %kept.display(), "data of a former member of etcd kept; delete it when the cluster is whole");
        move_directory(&self.etcd, &kept)
    }

    /// Returns whether a node has locked the data directory.
    pub(crate) fn is_node_running(&self) -> bool {
        File::open(self.data_dir.join("lock"))
            .is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    /// Locks out other commands and agents until the returned file is dropped.
    pub(crate) fn lock(&self) -> Result<File, Error> {
        create_directory(&self.directory)?;
        let path = self.directory.join("lock");
        let file = File::create(&path).map_err(|error| Error::file("create", &path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(self.in_use()),
            Err(TryLockError::Error(error)) => Err(Error::file("lock", &path, error)),
        }
    }

    pub(crate) fn in_use(&self) -> Error {
        let cause = format!(
            "the data directory {} is in use by a node or another command",
            self.data_dir.display()
        );
        Error::conflict(cause, "stop that process first")
    }
}

/// The file with the state that a machine had when it saved a snapshot.
pub(crate) fn state_of_snapshot(snapshot: &Path) -> PathBuf {
    snapshot.with_extension("json")
}

/// Formats the current time for use in a file name.
pub(crate) fn file_time() -> String {
    humantime::format_rfc3339_seconds(std::time::SystemTime::now())
        .to_string()
        .replace(':', "")
}

/// Reads a file that may not exist.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match support::input::read_text(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", path, error)),
    }
}

/// Replaces a file if its content differs. Only the owner can read the file.
pub(crate) fn write(path: &Path, content: &str) -> Result<(), Error> {
    if fs::read(path).is_ok_and(|old| old == content.as_bytes()) {
        return Ok(());
    }
    support::files::replace(path, content).map_err(|error| Error::file("write", path, error))
}

/// Creates a directory that only its owner can read.
pub(crate) fn create_directory(path: &Path) -> Result<(), Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|error| Error::file("create", path, error))
}

/// Removes a directory, if it exists. It is renamed first, so that no part of it remains under its name.
pub(crate) fn remove_directory(path: &Path) -> Result<(), Error> {
    let doomed = path.with_extension("deleted");
    move_directory(path, &doomed)?;
    remove_if_exists(&doomed)
}

/// Renames a directory, if it exists, and replaces one that has the new name.
pub(crate) fn move_directory(from: &Path, to: &Path) -> Result<(), Error> {
    if !from.exists() {
        return Ok(());
    }
    remove_if_exists(to)?;
    support::files::rename(from, to).map_err(|error| Error::file("rename", from, error))
}

fn remove_if_exists(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Error::file("remove", path, error))
        }
        _ => Ok(()),
    }
}
