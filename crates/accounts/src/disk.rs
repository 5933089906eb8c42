//! A snapshot of the accounts on disk, so that a node can check credentials when it starts while the store is
//! unreachable.
//!
//! The snapshot contains no passwords or refresh tokens, and private signing keys are sealed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::records::Millis;
use crate::{Accounts, replica};

const FORMAT: u32 = 1;

const FILE: &str = "accounts.snapshot";

/// The shortest time between two writes; changes within it are written together.
const INTERVAL: Duration = Duration::from_secs(1);

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    format: u32,
    cluster: String,
    pub(crate) written_at_ms: Millis,
    pub(crate) known: replica::Snapshot,
}

/// Writes a snapshot after each change.
pub(crate) async fn write_snapshots(accounts: Accounts, data_dir: PathBuf) {
    let mut progress = accounts.inner.sync_progress.subscribe();
    progress.mark_changed();
    while progress.changed().await.is_ok() {
        // Skip a partial replica, which is useless at startup, and one that was itself loaded from disk.
        if !progress.borrow_and_update().is_listed() {
            continue;
        }
        let snapshot = Snapshot {
            format: FORMAT,
            cluster: accounts.inner.cluster_id.to_string(),
            written_at_ms: now_ms(),
            known: accounts.replica().snapshot(),
        };
        let data_dir = data_dir.clone();
        let written = tokio::task::spawn_blocking(move || write(&data_dir, &snapshot)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, file = FILE, "writing the accounts snapshot failed; a start without the store would miss the latest changes");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reads the snapshot of this cluster, if there is a complete one.
pub(crate) async fn read(data_dir: PathBuf, cluster_id: String) -> Option<Snapshot> {
    let read = tokio::task::spawn_blocking(move || read_file(&data_dir, &cluster_id));
    match read.await.ok()? {
        Ok(snapshot) => Some(snapshot),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, file = FILE, "accounts snapshot cannot be used");
            None
        }
    }
}

fn write(data_dir: &Path, snapshot: &Snapshot) -> io::Result<()> {
    support::files::replace(&data_dir.join(FILE), serde_json::to_vec(snapshot)?)
}

fn read_file(data_dir: &Path, cluster_id: &str) -> io::Result<Snapshot> {
    let file = std::fs::File::open(data_dir.join(FILE))?;
    let snapshot: Snapshot = serde_json::from_reader(io::BufReader::new(file))?;
    if snapshot.format == FORMAT && snapshot.cluster == cluster_id {
        Ok(snapshot)
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the snapshot belongs to cluster {} and uses format {}",
                snapshot.cluster, snapshot.format
            ),
        ))
    }
}
