//! Keeps the replaced value of a secret for a week, so that a mistake can be undone. See docs/adr/0036.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::secret::PreviousValue;
use protocol::{Record, SecretName, SecretRecord, Space};
use support::clock::now_ms;
use vault::Plaintext;

use crate::{Catalog, Change, Error, Versioned};

/// One week.
const RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1000;

const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

/// Keeps, reads and deletes the previous values of secrets.
#[derive(Debug, Clone, Copy)]
pub struct PreviousSecrets<'a>(pub &'a Catalog);

impl PreviousSecrets<'_> {
    /// Decrypts the previous value of a secret. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the secret does not exist, the value cannot be decrypted, or the store is unavailable.
    pub async fn open(self, space: &Space, name: &SecretName) -> Result<Option<Plaintext>, Error> {
        let key = SecretRecord::key_of(space.as_str(), name.as_str());
        let entry = self.0.store.get(&key).await?;
        let entry = entry.ok_or_else(|| Error::not_found::<SecretRecord>(name))?;
        let secret = Versioned::<SecretRecord>::expect(&entry)?.record;
        match secret.restorable(now_ms()) {
            Some(previous) => Ok(Some(self.decrypt(&key, &previous.sealed).await?)),
            None => Ok(None),
        }
    }

    /// What `new` keeps of `old`. Setting the same value again, as a repeated script does, keeps the one before it.
    pub(crate) async fn carry_over(
        self,
        old: &SecretRecord,
        new: &SecretRecord,
    ) -> Result<Option<PreviousValue>, Error> {
        let key = new.key();
        let value = self.decrypt(&key, &new.sealed).await?;
        let replaced_by = new.version.clone();
        // Setting a secret must also repair one that cannot be decrypted.
        if self.decrypt(&key, &old.sealed).await.ok() == Some(value) {
            let kept = old.restorable(now_ms()).cloned();
            return Ok(kept.map(|kept| PreviousValue {
                replaced_by,
                ..kept
            }));
        }
        Ok(Some(PreviousValue {
            sealed: old.sealed.clone(),
            replaced_by,
            expires_at_ms: now_ms() + RETENTION_MS,
        }))
    }

    /// Deletes expired values until dropped. Sends no request to the store while there are none.
    pub async fn sweep(self) {
        loop {
            if let Err(error) = self.delete_expired(now_ms()).await {
                tracing::warn!(%error, "cannot delete the expired values of secrets, retrying");
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    pub(crate) async fn delete_expired(self, now_ms: u64) -> Result<(), Error> {
        let is_expired = |secret: &SecretRecord| {
            secret.previous.is_some() && secret.restorable(now_ms).is_none()
        };
        let keys: Vec<_> = {
            let registry = self.0.registry.load();
            let secrets = registry.table::<SecretRecord>().iter();
            let expired = secrets.filter(|stored| is_expired(&stored.record));
            expired.map(|stored| stored.record.key()).collect()
        };
        for key in keys {
            let entry = self.0.store.get(&key).await?;
            let stored = entry.as_ref().and_then(Versioned::<SecretRecord>::read);
            let Some(stored) = stored.filter(|stored| is_expired(&stored.record)) else {
                continue;
            };
            // The version stays, so no instance is replaced.
            let secret = SecretRecord {
                previous: None,
                ..SecretRecord::clone(&stored.record)
            };
            let mut change = Change::default();
            change.replace(entry.as_ref(), &secret);
            // A conflict means that another node was faster, or that the secret has changed.
            self.0.commit(change).await?;
        }
        Ok(())
    }

    async fn decrypt(self, key: &str, sealed: &str) -> Result<Plaintext, Error> {
        let sealed = STANDARD.decode(sealed).unwrap_or_default();
        Ok(self.0.vault.open_record(key, &sealed).await?)
    }
}
