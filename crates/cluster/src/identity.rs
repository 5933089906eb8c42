//! This node's identity in the cluster: its persistent ID, generation and certificate.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use protocol::{Generation, NodeId};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};

use crate::peer::Fingerprint;

#[cfg(test)]
mod tests;

/// The identity of this node. Holds the lock on the data directory until the last clone is dropped.
#[derive(Clone)]
pub struct Identity(Arc<Inner>);

struct Inner {
    node_id: NodeId,
    generation: Generation,
    credentials: Arc<Credentials>,
    _lock: File,
}

/// The certificate and key of one incarnation: what TLS needs, without the lock on the data directory.
pub(crate) struct Credentials {
    certificate: CertificateDer<'static>,
    key: PrivatePkcs8KeyDer<'static>,
    fingerprint: Fingerprint,
}

impl Credentials {
    pub(crate) fn certificate(&self) -> CertificateDer<'static> {
        self.certificate.clone()
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.key.clone_key())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("fingerprint", &self.fingerprint)
            .finish_non_exhaustive()
    }
}

/// Why the identity could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process has locked the data directory.
    #[error(
        "data directory {directory} is in use by another node; give each node its own --data-dir"
    )]
    InUse {
        /// The data directory.
        directory: PathBuf,
    },
    /// A file operation failed.
    #[error("could not {what} {path}")]
    Disk {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A file in the data directory has unexpected content.
    #[error("{path} should contain {expected}, but contains \"{found}\"")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What it should contain.
        expected: &'static str,
        /// The start of its content.
        found: String,
    },
    /// The file with the node's ID is empty. A new ID would separate the node from its volumes and containers.
    #[error(
        "{path} is empty: write this node's ID into it, which the log line \"node started\" shows as id. \
         Or delete the file to start as a new node, which cannot use the volumes of the old one"
    )]
    EmptyId {
        /// The file.
        path: PathBuf,
    },
    /// The certificate could not be generated.
    #[error("could not generate this node's certificate")]
    Certificate(#[source] rcgen::Error),
}

impl Identity {
    /// Locks the data directory for this process, creating it if missing; reads or creates the persistent node id, advances the
    /// generation, and generates a new certificate.
    ///
    /// The generation increases at each start, even if the clock went back, and is on disk before this returns.
    ///
    /// # Errors
    /// When another node has locked the directory, a file operation fails, or a file there is malformed.
    pub fn load(data_dir: &Path) -> Result<Self, Error> {
        create_directory(data_dir)?;
        let lock = lock(data_dir)?;
        let node_id = load_node_id(data_dir)?;
        let generation = next_generation(data_dir)?;
        let credentials = Arc::new(generate_credentials()?);
        Ok(Self(Arc::new(Inner {
            node_id,
            generation,
            credentials,
            _lock: lock,
        })))
    }

    /// The persistent id.
    pub fn node_id(&self) -> &NodeId {
        &self.0.node_id
    }

    /// The generation of this incarnation.
    pub fn generation(&self) -> Generation {
        self.0.generation
    }

    /// The fingerprint of this incarnation's certificate, which is gossiped.
    pub fn fingerprint(&self) -> Fingerprint {
        self.0.credentials.fingerprint
    }

    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        Arc::clone(&self.0.credentials)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("node_id", &self.0.node_id)
            .field("generation", &self.0.generation)
            .field("fingerprint", &self.fingerprint())
            .finish_non_exhaustive()
    }
}

impl Fingerprint {
    /// The fingerprint of a certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        Self(Sha256::digest(certificate).into())
    }
}

fn disk_error<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + use<'a> {
    move |source| Error::Disk {
        what,
        path: path.to_owned(),
        source,
    }
}

fn create_directory(path: &Path) -> Result<(), Error> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
        .create(path)
        .map_err(disk_error("create the data directory", path))
}

/// Locking is retried because a child that a killed node had just forked holds the lock until it calls `exec`.
const LOCK_ATTEMPTS_MAX: u32 = 25;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

fn lock(data_dir: &Path) -> Result<File, Error> {
    let path = data_dir.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(disk_error("open", &path))?;
    for _ in 0..LOCK_ATTEMPTS_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(source)) => return Err(disk_error("lock", &path)(source)),
        }
    }
    Err(Error::InUse {
        directory: data_dir.to_owned(),
    })
}

fn load_node_id(data_dir: &Path) -> Result<NodeId, Error> {
    let path = data_dir.join("node-id");
    if let Some(text) = read(&path)? {
        if text.trim().is_empty() {
            return Err(Error::EmptyId { path });
        }
        return text
            .trim()
            .parse()
            .map_err(|_| malformed(&path, "a node id", &text));
    }
    let node_id = NodeId::random();
    write(&path, node_id.as_str())?;
    Ok(node_id)
}

fn next_generation(data_dir: &Path) -> Result<Generation, Error> {
    let path = data_dir.join("generation");
    // The stored number only guards against a clock that went back, so the node can start without it.
    let stored: u64 = match read(&path)?.filter(|text| !text.trim().is_empty()) {
        Some(text) => text
            .trim()
            .parse()
            .map_err(|_| malformed(&path, "a number", &text))?,
        None => 0,
    };
    let generation = support::clock::local_ms().max(stored.saturating_add(1));
    write(&path, &generation.to_string())?;
    Ok(Generation(generation))
}

fn malformed(path: &Path, expected: &'static str, text: &str) -> Error {
    Error::Malformed {
        path: path.to_owned(),
        expected,
        found: text.trim().chars().take(64).collect(),
    }
}

fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(disk_error("read", path)(error)),
    }
}

fn write(path: &Path, text: &str) -> Result<(), Error> {
    support::files::replace(path, format!("{text}\n")).map_err(disk_error("write", path))
}

fn generate_credentials() -> Result<Credentials, Error> {
    let key = rcgen::KeyPair::generate().map_err(Error::Certificate)?;
    let certificate = rcgen::CertificateParams::new(vec![crate::peer::TLS_NAME.to_owned()])
        .and_then(|params| params.self_signed(&key))
        .map_err(Error::Certificate)?;
    let certificate = certificate.der().clone();
    Ok(Credentials {
        fingerprint: Fingerprint::of(&certificate),
        certificate,
        key: PrivatePkcs8KeyDer::from(key.serialize_der()),
    })
}
