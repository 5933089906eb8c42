//! A directory whose entries are created and removed atomically, and kept while leased.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::package::Digest;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::sync::Semaphore;

use crate::unused::UnusedSince;

/// Files or trees, by name. All functions but [`Directory::lease`] block.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    leases: HashMap<String, Weak<Lease>>,
    unused: UnusedSince,
}

/// Keeps an entry from being removed. The entry may not exist yet.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) path: PathBuf,
    /// One permit, so that concurrent users create the entry once.
    pub(crate) creation: Arc<Semaphore>,
}

/// A temporary path for an unfinished entry, removed on drop.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
    _dir: TempDir,
    _lease: Arc<Lease>,
}

impl Directory {
    /// The directory is created with its first entry.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            state: Mutex::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn lease(&self, name: &str) -> Arc<Lease> {
        let mut state = self.state.lock();
        state.unused.reset(name);
        state
            .leases
            .get(name)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let lease = Arc::new(Lease {
                    path: self.path.join(name),
                    creation: Arc::new(Semaphore::new(1)),
                });
                state.leases.insert(name.to_owned(), Arc::downgrade(&lease));
                lease
            })
    }

    /// Calls `write` with a temporary path, then renames the result into place.
    pub(crate) fn create<E: From<io::Error>>(
        &self,
        entry: &Lease,
        write: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        let scratch = self.scratch()?;
        write(&scratch.path)?;
        Ok(support::files::rename(&scratch.path, &entry.path)?)
    }

    /// Creates a file, and flushes it to the disk.
    pub(crate) fn write(&self, entry: &Lease, content: &[u8]) -> io::Result<()> {
        self.create(entry, |path| {
            let mut file = File::create_new(path)?;
            file.write_all(content)?;
            file.sync_all()
        })?;
        // The first file also creates the directory.
        support::files::sync_parent(&self.path)
    }

    pub(crate) fn scratch(&self) -> io::Result<Scratch> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.path)?;
        // If the node is killed, the sweep removes this directory like any unused entry.
        let dir = TempDir::new_in(&self.path)?;
        let lease = self.lease(&dir.path().file_name().unwrap_or_default().to_string_lossy());
        Ok(Scratch {
            path: dir.path().join("new"),
            _dir: dir,
            _lease: lease,
        })
    }

    pub(crate) fn names(&self) -> io::Result<HashSet<String>> {
        match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(HashSet::new()),
            entries => entries?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
    }

    /// Removes the entries that were neither wanted nor leased for longer than `keep`.
    pub(crate) fn remove_unused(&self, wanted: &HashSet<String>, keep: Duration) -> io::Result<()> {
        let mut names = self.names()?;
        let mut state = self.state.lock();
        state.leases.retain(|_, lease| lease.strong_count() > 0);
        names.retain(|name| !wanted.contains(name) && !state.leases.contains_key(name));
        let mut removed = Vec::new();
        for name in state.unused.update(names.into_iter(), keep) {
            // Renamed under the lock, so a new lease finds the entry complete or not at all.
            let path = self.path.join(name);
            let renamed = path.with_extension(format!("removed-{}", support::clock::now_ms()));
            #[expect(clippy::disallowed_methods, reason = "the entry is being removed")]
            fs::rename(path, &renamed)?;
            removed.push(renamed);
        }
        drop(state);
        removed.iter().try_for_each(|path| remove(path))
    }
}

/// The name of an entry. `scope` includes the space, so no digest leads to the files of another space.
pub(crate) fn entry_name(scope: &str, digests: impl IntoIterator<Item = Digest>) -> String {
    let mut hasher = Sha256::new().chain_update(scope).chain_update([0]);
    digests
        .into_iter()
        .for_each(|digest| hasher.update(digest.0));
    Digest(hasher.finalize().into()).to_string()
}

/// Removes a file, link or tree, if there is one. Follows no link.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
