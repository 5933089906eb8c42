//! Migrates a single node's records and queue to etcd at startup, if the marker file exists in the data directory.
//!
//! Renaming `store.redb` is the commit point. Until then, the local files are authoritative and every attempt copies
//! them from scratch. Afterwards etcd is authoritative, and an attempt only cleans up.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::identity::Identity;
use config::Settings;
use config::settings::QueueBackend;
use queue::backend::transfer::{self, Export};
use sd_notify::NotifyState;
use store::etcd::Members;
use store::retry::OUTAGE_BACKOFF;
use store::{EmbeddedStore, Entry, Store};
use tokio::time::Instant;

use super::queue::{export_embedded, import};
use crate::node::StartError;

mod check;
mod records;

pub(crate) use check::check_move;

/// The empty file that requests the move.
const MARKER: &str = "move-to-etcd";
const STORE: &str = "store.redb";
const QUEUE: &str = "queue";
/// Cached records whose revisions refer to the embedded store. They are deleted, and the node recreates them.
const SNAPSHOTS: [&str; 2] = ["functions.snapshot", "accounts.snapshot"];

/// How long to retry while etcd or NATS is unavailable. They may be starting at the same time as the node.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// How long systemd waits for a start that includes a move: 30 minutes.
const START_MICROS_MAX: u32 = 30 * 60 * 1_000_000;

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(
        "etcd has other records of this cluster.id, such as {key}: use an etcd without them, or another store.etcd.prefix"
    )]
    Occupied { key: String },
    #[error("{} is left from an earlier move: move it out of the data directory", .0.display())]
    Leftover(PathBuf),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Source(String),
    #[error(transparent)]
    Etcd(#[from] store::Error),
    #[error(transparent)]
    Queue(#[from] transfer::Error),
}

/// The data to migrate, read from the node's files.
struct LocalContent {
    /// The records, grouped by [`catalog::transfer::commit_groups`].
    records: Vec<Vec<Entry>>,
    /// The queue's contents, or `None` if the queue is not moved.
    queue: Option<Export>,
}

struct Migration<'a> {
    settings: &'a Settings,
    identity: &'a Identity,
    store: &'a dyn Store,
    members: &'a Members,
}

/// Runs the migration if it was requested and the store is etcd. Must run before anything else uses the store or the
/// queue.
///
/// # Errors
/// Fails with [`StartError::MoveToEtcd`]. The next start tries again.
pub(crate) async fn move_to_etcd(
    settings: &Settings,
    identity: &Identity,
    store: &dyn Store,
) -> Result<(), StartError> {
    let Some(members) = store.etcd() else {
        return Ok(());
    };
    let task = Migration {
        settings,
        identity,
        store,
        members,
    };
    let result = task.run().await;
    result.map_err(|error| StartError::MoveToEtcd(error.to_string()))
}

impl Migration<'_> {
    async fn run(&self) -> Result<(), Error> {
        if !exists(&self.path(MARKER))? {
            return Ok(());
        }
        let extension = NotifyState::ExtendTimeoutUsec(START_MICROS_MAX);
        if let Err(error) = sd_notify::notify(&[extension]) {
            tracing::warn!(%error, "extending the start timeout of systemd failed");
        }
        tracing::info!("moving this node's records and queue to etcd");
        let content = self.read().await?;
        let deadline = Instant::now() + WAIT_MAX;
        let mut backoff = OUTAGE_BACKOFF;
        while let Err(error) = self.attempt(content.as_ref()).await {
            if !error.is_transient() || Instant::now() >= deadline {
                return Err(error);
            }
            tracing::info!(%error, "the move to etcd waits");
            backoff.sleep().await;
        }
        if let Some(LocalContent { records, queue }) = &content {
            tracing::info!(
                records = records.iter().map(Vec::len).sum::<usize>(),
                deliveries = queue.as_ref().map_or(0, Export::waiting_len),
                dead_letters = queue.as_ref().map_or(0, Export::dead_len),
                "moved to etcd"
            );
        }
        Ok(())
    }

    /// Reads the node's files; `None` after the commit point.
    async fn read(&self) -> Result<Option<LocalContent>, Error> {
        let path = self.path(STORE);
        if !exists(&path)? {
            return Ok(None);
        }
        let has_queue = self.has_queue_to_move()?;
        for name in std::iter::once(STORE).chain(has_queue.then_some(QUEUE)) {
            if exists(&self.retired_path(name))? {
                return Err(Error::Leftover(self.retired_path(name)));
            }
        }
        let opened = tokio::task::spawn_blocking(move || EmbeddedStore::open(path)).await;
        let opened = opened.map_err(|error| Error::Source(error.to_string()))?;
        let embedded = opened.map_err(|error| Error::Source(error.to_string()))?;
        let records = catalog::transfer::commit_groups(embedded.list("").await?.entries);
        let mut queue = None;
        if has_queue {
            queue = Some(export_embedded(self.settings).await?);
        }
        Ok(Some(LocalContent { records, queue }))
    }

    async fn attempt(&self, content: Option<&LocalContent>) -> Result<(), Error> {
        let store = self.store;
        let node = self.identity.node_id().as_str();
        if let Some(content) = content
            && exists(&self.path(STORE))?
        {
            let mut target = records::Target::claim(store, node).await?;
            if let Some(export) = &content.queue {
                import(self.settings, self.identity, self.members, export).await?;
            }
            target.write(&content.records).await?;
            self.retire(STORE)?;
        }
        if records::is_claimed(store, node).await? {
            if self.has_queue_to_move()? {
                self.retire(QUEUE)?;
            }
            for name in SNAPSHOTS {
                remove(&self.path(name))?;
            }
            store.history().adopt(store).await?;
            records::release(store).await?;
        }
        remove(&self.path(MARKER))
    }

    /// Whether there is an embedded queue, and the settings select a shared one.
    fn has_queue_to_move(&self) -> Result<bool, Error> {
        let backend = self.settings.queue.backend_for(&self.settings.store);
        let is_shared = matches!(backend, QueueBackend::Etcd | QueueBackend::JetStream);
        Ok(is_shared && exists(&self.path(QUEUE))?)
    }

    fn retire(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name);
        let renamed = support::files::rename(&path, &self.retired_path(name));
        renamed.map_err(|source| Error::file(&path, source))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.settings.node.data_dir.join(name)
    }

    fn retired_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.before-etcd"))
    }
}

impl Error {
    fn file(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::File { path, source }
    }

    /// Whether another attempt may succeed. A precondition fails when a commit of an earlier attempt arrives late.
    fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Etcd(store::Error::Unavailable { .. } | store::Error::Precondition { .. })
                | Self::Queue(transfer::Error::Unavailable(_))
        )
    }
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists()
        .map_err(|source| Error::file(path, source))
}

/// Removes a file if it exists.
fn remove(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path).and_then(|()| support::files::sync_parent(path)) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(Error::file(path, source)),
        _ => Ok(()),
    }
}
