//! Manages the cluster's data key in the store. The key is created once, wrapped for each keyring secret, rewrapped
//! when the keyring changes, and restored if the store loses it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::Keyring;
use parking_lot::RwLock;
use protocol::{Component, Effect, ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use store::retry::{ContentionError, STORE_TIMEOUT};
use store::{Entry, Epoch, Precondition, Store, retry_on_conflict, unless_conflict};
use tokio::sync::{Mutex, watch};
use zeroize::Zeroizing;

use crate::data_key::DataKey;
use crate::plaintext::Plaintext;
use key_copy::KeyCopy;
pub use secret_check::find_secret_conflict;

mod follow;
mod key_copy;
mod secret_check;
#[cfg(test)]
mod tests;

/// The key of the record with the wrapped data key.
pub const RECORD: &str = "vault/key";

/// A handle to the cluster's data key, which is loaded on demand; cheap to clone.
#[derive(Debug, Clone)]
pub struct Vault(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Arc<dyn Store>,
    cluster_id: String,
    keyring: watch::Receiver<Keyring>,
    /// The key last read from the store, and the store's epoch at that time.
    known: RwLock<Option<(DataKey, Epoch)>>,
    /// Serializes loads, so that an older response never replaces a newer one.
    loading: Mutex<()>,
    copy: Option<KeyCopy>,
    lacks_secret: AtomicBool,
}

/// The data key, wrapped for each secret that may open it, by the secret's id.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Wrapped {
    wraps: BTreeMap<String, String>,
    /// The former data keys, newest first, each wrapped with the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<String>,
}

/// Why something cannot be sealed or opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The data key is wrapped for secrets that this node does not have.
    #[error(
        "the cluster's data key is sealed with a secret that this node does not have: copy the cluster's \
         secret to this node's cluster.secret_file (by default, the file `secret` in its data directory)"
    )]
    UnknownSecret,
    /// The store's value was altered, or is another cluster's.
    #[error("{record} cannot be opened: it was altered, or sealed by another cluster")]
    Altered {
        /// The key of the record.
        record: String,
    },
    /// The data key of a backup is wrapped for secrets that this node does not have.
    #[error(
        "the backup's {RECORD} is sealed with a secret that this cluster does not have: add the secret of the \
         exported cluster as a further line to cluster.secret_file on each node, run the import, then remove the \
         line"
    )]
    UnknownBackupSecret,
    /// A new data key would be wrapped for an old secret, too.
    #[error(
        "this node still accepts a former secret of the cluster, which could decrypt the new keys: wait until \
         `hearth cluster rotate-secret` or the node removal has finished, or leave only the new secret in \
         cluster.secret_file"
    )]
    SeveralSecrets,
}

impl From<ContentionError> for Error {
    fn from(ContentionError(key): ContentionError) -> Self {
        Self::Store(store::Error::Precondition { key })
    }
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Store(error) => error.code(),
            Self::UnknownSecret | Self::Altered { .. } => ErrorCode::Internal,
            Self::UnknownBackupSecret => ErrorCode::InvalidRequest,
            Self::SeveralSecrets => ErrorCode::Conflict,
        }
    }

    /// Whether a write may have happened.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            Self::UnknownSecret
            | Self::Altered { .. }
            | Self::UnknownBackupSecret
            | Self::SeveralSecrets => Effect::Refused,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self::new(
            error.code(),
            Component::Store,
            error.effect(),
            error.to_string(),
        )
    }
}

impl Vault {
    /// A vault in this store. Nothing is read until something is sealed or opened.
    pub fn new(store: Arc<dyn Store>, cluster_id: &str, keyring: watch::Receiver<Keyring>) -> Self {
        Self(Arc::new(Inner {
            store,
            cluster_id: cluster_id.to_owned(),
            keyring,
            known: RwLock::default(),
            loading: Mutex::default(),
            copy: None,
            lacks_secret: AtomicBool::default(),
        }))
    }

    /// A vault that also copies the wrapped key to a node's data directory, and uses the copy until the store has returned the
    /// key.
    #[must_use]
    pub fn with_copy(
        store: Arc<dyn Store>,
        cluster_id: &str,
        keyring: watch::Receiver<Keyring>,
        data_dir: &Path,
    ) -> Self {
        Self(Arc::new(Inner {
            store,
            cluster_id: cluster_id.to_owned(),
            keyring,
            known: RwLock::default(),
            loading: Mutex::default(),
            copy: Some(KeyCopy::new(data_dir)),
            lacks_secret: AtomicBool::default(),
        }))
    }

    /// Whether no secret of this node opened the data key when [`Vault::follow`] last read it.
    pub fn lacks_secret(&self) -> bool {
        self.0.lacks_secret.load(Ordering::Relaxed)
    }

    /// Reads the data key from the store, so that nothing is sealed with a key that the store has lost. During an
    /// outage, returns the last key read.
    ///
    /// # Errors
    /// Fails if the store has never responded, or the key is wrapped for other secrets.
    ///
    /// # Cancel safety
    /// Safe: the next call starts again.
    pub async fn key(&self) -> Result<DataKey, Error> {
        match self.load().await {
            Err(error @ Error::Store(_)) => self.known().map(|(key, _)| key).ok_or(error),
            loaded => loaded.map(|(key, _)| key),
        }
    }

    /// Returns the cached key if there is one, without reading the store. Use it for values that are not stored, and to
    /// verify client input.
    ///
    /// # Errors
    /// As [`Vault::key`], if there is no local copy.
    pub async fn cached_key(&self) -> Result<DataKey, Error> {
        match self.local_key().await {
            Some(key) => Ok(key),
            None => self.key().await,
        }
    }

    /// Opens the value of a record; an error names the record.
    ///
    /// # Errors
    /// As [`Vault::key`], and [`Error::Altered`].
    pub async fn open_record(&self, record: &str, sealed: &[u8]) -> Result<Plaintext, Error> {
        // A value that this key opens was sealed with it, so the store need not be asked.
        if let Some(key) = self.local_key().await
            && let Some(opened) = key.open(record, sealed)
        {
            return Ok(opened.into());
        }
        let opened = self.key().await?.open(record, sealed);
        let opened = opened.ok_or_else(|| Error::Altered {
            record: record.to_owned(),
        });
        opened.map(Plaintext::from)
    }

    /// Derives a key for one purpose. Uses the local copy of the data key until the store responds, so that existing
    /// credentials work right after a restart.
    ///
    /// # Errors
    /// As [`Vault::key`], if there is no local copy.
    pub async fn derive(&self, purpose: &str) -> Result<Zeroizing<[u8; 32]>, Error> {
        let key = self.cached_key().await?;
        Ok(Zeroizing::new(key.derive(purpose)))
    }

    /// Opens the data key of a backup, which is another cluster's, or this one's at another time. `record` is the backup's
    /// [`RECORD`].
    ///
    /// # Errors
    /// [`Error::UnknownBackupSecret`] when no secret of this node opens it.
    pub fn open_backup_key(&self, cluster_id: &str, record: &[u8]) -> Result<DataKey, Error> {
        let wrapped: Wrapped = serde_json::from_slice(record).map_err(|_| Error::Altered {
            record: RECORD.to_owned(),
        })?;
        let key = unwrap(&wrapped, self.wrapping_keys_of(cluster_id));
        key.ok_or(Error::UnknownBackupSecret)
    }

    /// Rotates the data key. Existing sealed values stay readable, but all derived keys change.
    ///
    /// # Errors
    /// As [`Vault::key`], and [`Error::SeveralSecrets`].
    pub async fn rotate(&self) -> Result<(), Error> {
        retry_on_conflict!(RECORD, {
            let (key, entry) = self.load().await?;
            let wrapped = self.wrap(&key.successor());
            if wrapped.wraps.len() > 1 || !read(&entry)?.wraps.keys().eq(wrapped.wraps.keys()) {
                return Err(Error::SeveralSecrets);
            }
            let value = protocol::stored::rewrite(&entry.value, &wrapped);
            let unchanged = Some(Precondition::At(entry.revision));
            if unless_conflict(self.0.store.put(RECORD, value.into(), unchanged).await)?.is_some() {
                return self.load().await.map(drop);
            }
        })
    }

    /// Reads the key and its record. If the record is missing, restores this node's copy so that access keys and
    /// backed-up secrets stay valid. Without a copy, generates a new key.
    async fn load(&self) -> Result<(DataKey, Entry), Error> {
        let store = &self.0.store;
        let _loading = self.0.loading.lock().await;
        retry_on_conflict!(RECORD, {
            let epoch = store.history().epoch();
            let entry = match self.known() {
                Some(_) => store.get_within(RECORD, STORE_TIMEOUT).await?,
                None => store.get(RECORD).await?,
            };
            let Some(entry) = entry else {
                self.create_record().await?;
                continue;
            };
            let key = match self.unwrap(&read(&entry)?) {
                Some(key) => key,
                None => self.unchanged_key().await?,
            };
            *self.0.known.write() = Some((key.clone(), epoch));
            return Ok((key, entry));
        })
    }

    async fn create_record(&self) -> Result<(), Error> {
        let local = self.local_key().await;
        let is_written_back = local.is_some();
        let key = local.unwrap_or_else(DataKey::random);
        let absent = Some(Precondition::Absent);
        match self
            .0
            .store
            .put(RECORD, self.wrap(&key).encode(), absent)
            .await
        {
            Ok(_) if is_written_back => {
                tracing::warn!(
                    "the config store had lost the data key; wrote this node's copy back"
                );
                Ok(())
            }
            // Another node may have created the record, or this node did and the response was lost.
            Ok(_) | Err(store::Error::Precondition { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Falls back to the known key when none of this node's secrets opens the record. While the store's epoch is
    /// unchanged, values sealed with that key stay readable.
    async fn unchanged_key(&self) -> Result<DataKey, Error> {
        let (key, read_in) = self.known().ok_or(Error::UnknownSecret)?;
        let store = &*self.0.store;
        let is_unchanged = store.history().verify(store).await? == read_in;
        is_unchanged.then_some(key).ok_or(Error::UnknownSecret)
    }

    fn known(&self) -> Option<(DataKey, Epoch)> {
        self.0.known.read().clone()
    }

    /// The key last read from the store, or the copy on disk before the first read.
    async fn local_key(&self) -> Option<DataKey> {
        if let Some((key, _)) = self.known() {
            return Some(key);
        }
        let wrapped = self.0.copy.as_ref()?.read().await?;
        self.unwrap(&wrapped)
    }

    fn wrap(&self, key: &DataKey) -> Wrapped {
        let wraps = self.wrapping_keys().into_iter();
        let former = key.former_keys().iter();
        Wrapped {
            former: former
                .map(|former| STANDARD.encode(former.wrap(RECORD, key)))
                .collect(),
            wraps: wraps
                .map(|(id, with)| (id, STANDARD.encode(key.wrap(RECORD, &with))))
                .collect(),
        }
    }

    fn unwrap(&self, wrapped: &Wrapped) -> Option<DataKey> {
        unwrap(wrapped, self.wrapping_keys())
    }

    /// The keys that wrap the data key, by the ids of the secrets that they are derived from.
    fn wrapping_keys(&self) -> Vec<(String, DataKey)> {
        self.wrapping_keys_of(&self.0.cluster_id)
    }

    fn wrapping_keys_of(&self, cluster_id: &str) -> Vec<(String, DataKey)> {
        let keyring = self.0.keyring.borrow();
        let secrets = keyring.secrets().iter();
        secrets
            .map(|secret| {
                let key = DataKey::new(secret.derive("vault", cluster_id));
                (secret.id(cluster_id), key)
            })
            .collect()
    }
}

impl Wrapped {
    fn encode(&self) -> bytes::Bytes {
        let value = serde_json::to_vec(self);
        value.expect("texts have a JSON form").into()
    }
}

fn unwrap(wrapped: &Wrapped, wrapping: Vec<(String, DataKey)>) -> Option<DataKey> {
    let open = |with: &DataKey, wrap: &String| with.unwrap(RECORD, &STANDARD.decode(wrap).ok()?);
    let mut wrapping = wrapping.into_iter();
    let key = wrapping.find_map(|(id, with)| open(&with, wrapped.wraps.get(&id)?))?;
    let former = wrapped.former.iter().filter_map(|wrap| open(&key, wrap));
    Some(key.clone().with_former_keys(former))
}

fn read(entry: &Entry) -> Result<Wrapped, Error> {
    entry.decode().map_err(|_| Error::Altered {
        record: entry.key.clone(),
    })
}
