//! The record of the key with which nodes encrypt backups. It exists only once an admin has proved that they have the recovery key.

use std::fmt;

use serde::{Deserialize, Serialize};
use store::{Entry, Precondition, Store, retry_on_conflict, unless_conflict};

use crate::Error;
use crate::encryption::{DecryptionKey, EncryptionKey};

const KEY: &str = "backups/key";

/// Tells whether every node of the cluster can write and prune encrypted backups.
pub struct EncryptionSupport(pub Box<dyn Fn() -> bool + Send + Sync>);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyRecord {
    #[serde(flatten)]
    key: EncryptionKey,
    /// Whether encryption has begun. It then continues even on a node that has not read the cluster version yet.
    is_active: bool,
}

impl fmt::Debug for EncryptionSupport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptionSupport").finish_non_exhaustive()
    }
}

pub(super) async fn exists(store: &dyn Store) -> Result<bool, Error> {
    Ok(store.get(KEY).await?.is_some())
}

/// Stores a new key, unless the recovery key opens the current one. Returns whether it did.
pub(super) async fn set(store: &dyn Store, recovery_key: &str) -> Result<bool, Error> {
    retry_on_conflict!("the key of backups", {
        let entry = store.get(KEY).await?;
        // A damaged record is replaced.
        let known = entry
            .as_ref()
            .and_then(|entry| entry.decode::<KeyRecord>().ok());
        if let Some(known) = &known
            && let Ok(Some(_)) = DecryptionKey::open(known.key.key_file.as_bytes(), recovery_key)
        {
            return Ok(false);
        }
        let record = KeyRecord {
            key: EncryptionKey::generate(recovery_key),
            is_active: known.is_some_and(|known| known.is_active),
        };
        if replace(store, entry.as_ref(), &record).await? {
            return Ok(true);
        }
    })
}

/// Returns the key for the next backup, or `None` if backups cannot be encrypted yet.
pub(super) async fn active(
    store: &dyn Store,
    support: &EncryptionSupport,
) -> Result<Option<EncryptionKey>, Error> {
    retry_on_conflict!("the key of backups", {
        let Some(entry) = store.get(KEY).await? else {
            return Ok(None);
        };
        let mut record: KeyRecord = entry.decode()?;
        if record.is_active {
            return Ok(Some(record.key));
        }
        if !support.0() {
            return Ok(None);
        }
        record.is_active = true;
        if replace(store, Some(&entry), &record).await? {
            return Ok(Some(record.key));
        }
    })
}

/// Returns false if the record has changed since it was read.
async fn replace(
    store: &dyn Store,
    read: Option<&Entry>,
    record: &KeyRecord,
) -> Result<bool, Error> {
    let unchanged = read.map_or(Precondition::Absent, |entry| {
        Precondition::At(entry.revision)
    });
    let put = store.put(
        KEY,
        protocol::stored::encode(record).into(),
        Some(unchanged),
    );
    Ok(unless_conflict(put.await)?.is_some())
}
