//! Creates, rotates and deletes the keys that sign tokens.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use parking_lot::Mutex;
use protocol::time::duration_ms;
use store::{Listing, Precondition, Transaction, Write};
use support::clock::{now_ms, retention_ms};

use crate::accounts::{rewritten, value};
use crate::records::Millis;
use crate::records::signing::{self, Record};
use crate::{Accounts, Error, jwt};

/// The time from a key's creation until it signs, so that all nodes know it by then.
const ACTIVATION_DELAY: Duration = Duration::from_secs(10);

/// How long a key is kept after its last token expires, to allow for clock skew.
const RETIREMENT_GRACE: Duration = Duration::from_mins(1);

/// What happens to existing keys when a new one is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OlderKeys {
    /// Keep older keys until their tokens expire.
    Retire,
    Delete,
}

/// Decrypted key pairs, by key number.
#[derive(Default)]
pub(crate) struct SigningKeyCache(Mutex<BTreeMap<u64, Arc<Ed25519KeyPair>>>);

impl fmt::Debug for SigningKeyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKeyCache")
    }
}

/// Whether the tokens of a key are still accepted.
pub(crate) fn is_valid(record: &Record, now: Millis) -> bool {
    record.retires_at_ms.is_none_or(|at| now < at)
}

/// The key that signs now: the newest that is active.
fn active_key(keys: &BTreeMap<u64, Record>, now: Millis) -> Option<(u64, &Record)> {
    let newest_first = keys.iter().rev();
    let mut active = newest_first.filter(|(_, record)| record.active_from_ms <= now);
    active.next().map(|(number, record)| (*number, record))
}

impl Accounts {
    /// The key to sign with, and its number.
    pub(crate) async fn signing_key(&self) -> Result<(u64, Arc<Ed25519KeyPair>), Error> {
        let active = {
            let replica = self.replica();
            active_key(&replica.signing, now_ms()).map(|(number, record)| (number, record.clone()))
        };
        let (number, record) = active.ok_or(Error::NoSigningKey)?;
        if let Some(pair) = self.inner.signing_keys.0.lock().get(&number)
            // A number is used again when the records were replaced, for example by a restored backup.
            && jwt::encode(pair.public_key().as_ref()) == record.public
        {
            return Ok((number, Arc::clone(pair)));
        }
        let invalid = |why| Error::Internal(format!("signing key {number} {why}"));
        let decode = |text| jwt::decode(text).ok_or_else(|| invalid("is not base64url"));
        let sealed = decode(&record.sealed)?;
        let public = decode(&record.public)?;
        let key = signing::record_key(number);
        let seed = self.inner.vault.open_record(&key, &sealed).await?;
        let pair = Ed25519KeyPair::from_seed_and_public_key(seed.expose(), &public);
        let pair = Arc::new(
            pair.map_err(|_| invalid("has a private key that does not match its public key"))?,
        );
        let mut cache = self.inner.signing_keys.0.lock();
        cache.retain(|number, _| self.replica().signing.contains_key(number));
        cache.insert(number, Arc::clone(&pair));
        Ok((number, pair))
    }

    /// Creates the next key that signs tokens. It signs as soon as every node knows it. Tokens of earlier keys stay valid until
    /// they expire.
    ///
    /// # Errors
    /// [`Error::NoSigningKey`], [`Error::Conflict`], [`Error::Store`].
    pub async fn rotate_signing_key(&self) -> Result<(), Error> {
        let listing = self.inner.store.list(signing::PREFIX).await?;
        self.create_signing_key(&listing, OlderKeys::Retire).await
    }

    /// Replaces all signing keys immediately, which invalidates their tokens. Sessions obtain new tokens by refreshing.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::Store`].
    pub async fn revoke_signing_keys(&self) -> Result<(), Error> {
        let listing = self.inner.store.list(signing::PREFIX).await?;
        self.create_signing_key(&listing, OlderKeys::Delete).await
    }

    /// Creates the first key, or the next one when the newest is old, and deletes those whose tokens have all expired.
    pub(crate) async fn maintain_signing_keys(&self) -> Result<(), Error> {
        let listing = self.inner.store.list(signing::PREFIX).await?;
        let now = now_ms();
        let age = duration_ms(self.inner.settings.signing_key_age);
        let records = read(&listing);
        // Also replace a key dated far in the future by a fast clock, since it would not sign until then.
        let is_young = |(_, record): (&u64, &Record)| {
            record.active_from_ms.saturating_add(age) > now
                && record.active_from_ms <= now + duration_ms(ACTIVATION_DELAY + RETIREMENT_GRACE)
        };
        if !records.last_key_value().is_some_and(is_young) {
            match self.create_signing_key(&listing, OlderKeys::Retire).await {
                // A conflict means that another node created the key first.
                Ok(()) | Err(Error::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
        let is_retired = |(_, record): &(&u64, &Record)| !is_valid(record, retention_ms());
        for (number, _) in records.iter().filter(is_retired) {
            self.inner
                .store
                .delete(&signing::record_key(*number), None)
                .await?;
        }
        Ok(())
    }

    async fn create_signing_key(
        &self,
        listing: &Listing,
        older_keys: OlderKeys,
    ) -> Result<(), Error> {
        let data_key = self.inner.vault.key().await?;
        let records = read(listing);
        let now = now_ms();
        let is_first = older_keys == OlderKeys::Delete || active_key(&records, now).is_none();
        let active_from_ms = if is_first {
            now
        } else {
            now + duration_ms(ACTIVATION_DELAY)
        };
        let number = records.last_key_value().map_or(1, |(number, _)| number + 1);
        let key = signing::record_key(number);
        let seed: [u8; 32] = rand::random();
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed)
            .map_err(|_| Error::Internal("a signing key cannot be created".to_owned()))?;
        let record = Record {
            public: jwt::encode(pair.public_key().as_ref()),
            sealed: jwt::encode(&data_key.seal(&key, &seed)),
            active_from_ms,
            retires_at_ms: None,
        };
        let mut transaction = Transaction {
            preconditions: vec![(key.clone(), Precondition::Absent)],
            writes: vec![Write::Put(key, value(&record)?)],
        };
        let retires_at_ms =
            active_from_ms + duration_ms(self.inner.settings.token_ttl + RETIREMENT_GRACE);
        for entry in &listing.entries {
            if older_keys == OlderKeys::Delete {
                transaction.writes.push(Write::Delete(entry.key.clone()));
                continue;
            }
            let Ok(record) = entry.decode::<Record>() else {
                continue;
            };
            if record.retires_at_ms.is_some() {
                continue;
            }
            let retiring = Record {
                retires_at_ms: Some(retires_at_ms),
                ..record
            };
            transaction
                .preconditions
                .push((entry.key.clone(), Precondition::At(entry.revision)));
            transaction.writes.push(Write::Put(
                entry.key.clone(),
                rewritten(Some(entry), &retiring),
            ));
        }
        let is_stored = match older_keys {
            // Wait for the replica, or this node would keep signing with a deleted key.
            OlderKeys::Delete => self.commit(transaction).await?,
            OlderKeys::Retire => self.inner.store.try_commit(transaction).await?,
        };
        if !is_stored {
            return Err(Error::Conflict);
        }
        tracing::info!(number, active_from_ms, "signing key created");
        Ok(())
    }
}

fn read(listing: &Listing) -> BTreeMap<u64, Record> {
    let entries = listing.entries.iter();
    entries
        .filter_map(|entry| {
            let number = entry.key.strip_prefix(signing::PREFIX)?.parse().ok()?;
            Some((number, entry.decode().ok()?))
        })
        .collect()
}
