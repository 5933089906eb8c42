//! A copy of the wrapped data key in the node's data directory, so that a node that starts without the store can open records.

use std::io;
use std::path::{Path, PathBuf};

use super::Wrapped;

const FILE: &str = "vault.key";

/// The copy of one node.
#[derive(Debug)]
pub(super) struct KeyCopy(PathBuf);

impl KeyCopy {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(FILE))
    }

    /// Writes the copy atomically.
    pub(super) async fn write(&self, wrapped: &Wrapped) {
        let path = self.0.clone();
        let value = serde_json::to_vec(wrapped);
        let value = value.expect("texts have a JSON form");
        let written = tokio::task::spawn_blocking(move || write(&path, &value)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, file = FILE, "data key not copied to the data directory; a start without the store could not decrypt secrets");
        }
    }

    /// Reads the copy; `None` if it is missing or incomplete.
    pub(super) async fn read(&self) -> Option<Wrapped> {
        let value = tokio::fs::read(&self.0).await.ok()?;
        serde_json::from_slice(&value).ok()
    }
}

fn write(path: &Path, value: &[u8]) -> io::Result<()> {
    if std::fs::read(path).is_ok_and(|before| before == value) {
        return Ok(());
    }
    support::files::replace(path, value)
}
