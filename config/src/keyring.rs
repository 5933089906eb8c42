//! The cluster secrets. Nodes encrypt with the first secret and decrypt with any of them.
//!
//! This allows rotation without a restart: every node learns the new secret before any node encrypts with it, and drops
//! the old one once no node uses it.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use hkdf::Hkdf;
use sha2::Sha256;
use tokio::sync::watch;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::settings::{self, ClusterSettings, Secret};

/// The file in the data directory with the secret that a node created for itself.
const OWN_FILE: &str = "secret";

#[cfg(test)]
mod tests;

/// This node's copy of the cluster secrets. Cheap to clone, and never printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyring(Arc<[ClusterSecret]>);

impl Keyring {
    /// Reads the file that the settings name. A node without one creates its own secret, so that no other node can join it, and
    /// stores it in its data directory, so that it can decrypt its data after a restart.
    ///
    /// # Errors
    /// As [`ClusterSettings::read_secrets`], also for the node's own file.
    pub fn read(settings: &ClusterSettings, data_dir: &Path) -> Result<Self, settings::Error> {
        if settings.secret_file.is_some() {
            let secrets = settings.read_secrets()?;
            let has_mark =
                |secret: &Secret| secret.expose().starts_with(protocol::text::BYTE_ORDER_MARK);
            if secrets.iter().any(has_mark) {
                tracing::warn!(
                    "cluster.secret_file has a byte order mark, which is part of the secret: give all nodes the same file"
                );
            }
            return Ok(Self::new(&secrets));
        }
        let file = data_dir.join(OWN_FILE);
        if let Err(error) = create(&file) {
            let expected = format!("a writable directory, for the node's own secret: {error}");
            let shown = data_dir.display();
            return Err(settings::Error::new("node.data_dir", shown, expected));
        }
        let settings = ClusterSettings {
            secret_file: Some(file),
            ..settings.clone()
        };
        Ok(Self::new(&settings.read_secrets()?))
    }

    fn new(secrets: &[Secret]) -> Self {
        let secret = |secret: &Secret| ClusterSecret::new(secret.expose());
        Self(secrets.iter().map(secret).collect())
    }

    /// Creates a keyring for tests.
    ///
    /// # Panics
    /// Panics if `texts` is empty.
    #[cfg(any(test, feature = "test-util"))]
    pub fn with(texts: &[&str]) -> Self {
        assert!(!texts.is_empty());
        Self(texts.iter().map(|text| ClusterSecret::new(text)).collect())
    }

    /// All secrets, beginning with the one that encrypts. There is at least one.
    pub fn secrets(&self) -> &[ClusterSecret] {
        &self.0
    }

    /// The ids of the secrets in this cluster, in their order. They do not reveal the secrets.
    pub fn ids(&self, cluster_id: &str) -> Vec<String> {
        self.0.iter().map(|secret| secret.id(cluster_id)).collect()
    }

    /// Checks the file periodically, and publishes changed secrets. While the file is invalid, the previous secrets stay in use.
    pub async fn watch_secret_file(
        settings: ClusterSettings,
        sender: watch::Sender<Self>,
        stop: CancellationToken,
    ) {
        let mut last_error = None;
        if settings.secret_file.is_none() {
            return;
        }
        let interval = settings.secret_reload_interval;
        let cluster_id = settings.id.clone();
        while stop
            .run_until_cancelled(time::sleep(interval))
            .await
            .is_some()
        {
            let settings = settings.clone();
            let Ok(read) = tokio::task::spawn_blocking(move || settings.read_secrets()).await
            else {
                continue;
            };
            match read {
                Ok(secrets) => {
                    last_error = None;
                    let keyring = Self::new(&secrets);
                    let is_new = sender.send_if_modified(|current| {
                        let is_new = *current != keyring;
                        *current = keyring;
                        is_new
                    });
                    if is_new {
                        let ids = sender.borrow().ids(&cluster_id).join(", ");
                        tracing::info!(
                            ids,
                            "cluster secrets changed: the first one encrypts, all decrypt"
                        );
                    }
                }
                // Log each error once, when it repeats: the first time, an editor may still be writing the file.
                Err(error) => {
                    let text = error.to_string();
                    let count = match &last_error {
                        Some((last, count)) if *last == text => count + 1,
                        _ => 1,
                    };
                    if count == 2 {
                        tracing::error!(
                            error = text,
                            "changed cluster secrets are invalid; the previous ones stay in use"
                        );
                    }
                    last_error = Some((text, count));
                }
            }
        }
    }
}

/// A secret that an operator gives to every node of a cluster. Never printed; keys are derived from it, one for each use.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(Arc<[u8]>);

impl ClusterSecret {
    /// Creates a secret, ignoring surrounding whitespace. The length was checked when the file was read.
    fn new(text: &str) -> Self {
        Self(text.trim().as_bytes().into())
    }

    /// The secret's ID in this cluster, which does not reveal the secret.
    pub fn id(&self, cluster_id: &str) -> String {
        protocol::secret_id(cluster_id, &self.0)
    }

    /// Derives the key for one use in one cluster (HKDF-SHA256). Keys of different uses or clusters reveal nothing about each
    /// other.
    pub fn derive(&self, usage: &str, cluster_id: &str) -> [u8; 32] {
        let mut info = Vec::with_capacity(16 + usage.len() + cluster_id.len());
        for part in [usage, cluster_id] {
            info.extend_from_slice(&(part.len() as u64).to_be_bytes());
            info.extend_from_slice(part.as_bytes());
        }
        let mut key = [0; 32];
        Hkdf::<Sha256>::new(Some(b"hearth cluster secret"), &self.0)
            .expand(&info, &mut key)
            .expect("32 bytes are fewer than HKDF-SHA256 can give");
        key
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// Creates a file with a random secret, unless it exists.
fn create(file: &Path) -> io::Result<()> {
    let secret = hex::encode(rand::random::<[u8; 32]>());
    match support::files::create(file, secret + "\n") {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
