//! Exports a cluster's configuration as one document, and imports it into an empty cluster.
//!
//! The document contains the records that users created, in their stored form: functions, subscriptions, event types,
//! CORS configurations, schedules, users, keys and space settings. It omits what the cluster generates: sessions and
//! signing keys (so users must log in again), guards (which the import recreates), queued events, executions and
//! schedule progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use accounts::backup::{AccountReplacement, EmailConflict, index_emails, is_access_key};
use blob_store::{ArchiveRecord, archives_of};
use protocol::{Component, Effect, ErrorCode, Failure};
use serde_json::Value;
use store::{self, Entry, Precondition, Store, Transaction, Write};
use vault::Vault;

use crate::kinds::BACKUP_KINDS;

pub(crate) mod kinds;
mod seal;
#[cfg(test)]
mod tests;
mod users;

use kinds::{check, guards_of, is_of_user};
use seal::is_sealed;

/// Records per batch. Must stay below [`store::ETCD_OPERATIONS_MAX`].
const BATCH_LEN: usize = 100;

/// Bytes per batch. By default, etcd limits a request to 1.5 MiB.
const BATCH_BYTES: usize = 1 << 20;

/// The maximum number of records listed in an error.
const NAMED_MAX: usize = 5;

/// All records of a configuration, by their keys in the store.
pub type Records = BTreeMap<String, Value>;

/// Exports and imports the configuration. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Backup {
    store: Arc<dyn Store>,
    vault: Vault,
}

/// The result of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Imported {
    /// The number of records written, excluding those that already existed.
    pub written: usize,
    /// Warnings and follow-up steps for the importing user.
    pub warnings: Vec<String>,
    /// Whether some access keys were imported without their secret. A warning says why.
    pub has_unusable_access_keys: bool,
}

/// Why a configuration cannot be exported or imported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A record of the document is invalid.
    #[error("record {key:?}: {why}")]
    Record {
        /// The record's key.
        key: String,
        /// What is wrong with it, and what was expected.
        why: String,
    },
    /// A secret in the document cannot be decrypted, or cannot be re-encrypted for this cluster.
    #[error("record {key:?}: {source}")]
    Secret {
        /// The secret's key in the store.
        key: String,
        /// The underlying error.
        source: vault::Error,
    },
    /// Two accounts would share an email address.
    #[error(transparent)]
    Email(#[from] EmailConflict),
    /// The cluster contains records that are not in the document.
    #[error(
        "the cluster is not empty: it has {count} records that are missing from the document or differ from \
         it, such as {}; import into an empty cluster", .named.join(", ")
    )]
    NotEmpty {
        /// The number of such records.
        count: usize,
        /// The keys of the first few.
        named: Vec<String>,
    },
    /// The store failed partway through the import.
    #[error("{source}; {written} of {all} records were written: import the same document again")]
    Interrupted {
        /// The store's error.
        source: store::Error,
        /// The number of records written before the failure.
        written: usize,
        /// The total number of records.
        all: usize,
    },
    /// The store failed before anything was written.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        let (code, component, effect) = match &error {
            Error::Record { .. } | Error::Email(EmailConflict::Twice { .. }) => (
                ErrorCode::InvalidRequest,
                Component::Gateway,
                Effect::Refused,
            ),
            Error::Secret { source, .. } => (source.code(), Component::Store, source.effect()),
            Error::NotEmpty { .. } | Error::Email(EmailConflict::NotAdmin { .. }) => {
                (ErrorCode::Conflict, Component::Gateway, Effect::Refused)
            }
            Error::Interrupted { source, .. } => {
                (source.code(), Component::Store, Effect::Interrupted)
            }
            Error::Store(error) => (error.code(), Component::Store, error.effect()),
        };
        Self::new(code, component, effect, message)
    }
}

impl Backup {
    /// Creates the service for a store whose secrets are encrypted by `vault`.
    pub fn new(store: Arc<dyn Store>, vault: Vault) -> Self {
        Self { store, vault }
    }

    /// Exports the configuration. Concurrent changes may or may not be included.
    ///
    /// # Errors
    /// Fails if the store is unavailable or contains a record that is not JSON.
    pub async fn export(&self) -> Result<Records, Error> {
        let mut records = self.read().await?;
        if records
            .iter()
            .any(|(key, value)| is_sealed(key) || is_access_key(key, value))
            && let Some(entry) = self.store.get(vault::RECORD).await?
        {
            // The data key of the secrets and the access keys, sealed with the cluster's secret.
            records.insert(entry.key.clone(), parsed(&entry)?);
        }
        Ok(records)
    }

    /// Checks that the zip archives of a record were uploaded: the document only names them.
    async fn check_archives(&self, key: &str, value: &Value) -> Result<(), Error> {
        let Some((space, archives)) = archives_of(key, value) else {
            return Ok(());
        };
        for archive in archives {
            let entry = self
                .store
                .get(&ArchiveRecord::key_for(&space, archive.sha256))
                .await?;
            let Some(entry) = entry.filter(|entry| ArchiveRecord::confirms(entry, &archive)) else {
                return Err(Error::Record {
                    key: key.to_owned(),
                    why: crate::archives::missing(&space, &archive),
                });
            };
            // A new revision postpones the removal of an archive that nothing uses yet.
            self.store
                .put(&entry.key, entry.value, Some(Precondition::Present))
                .await?;
        }
        Ok(())
    }

    async fn read(&self) -> Result<Records, Error> {
        let mut records = Records::new();
        for kind in BACKUP_KINDS {
            let mut after: Option<String> = None;
            loop {
                let page = self
                    .store
                    .list_page(kind.prefix, after.as_deref(), BATCH_LEN)
                    .await?;
                let Some(last) = page.last() else { break };
                after = Some(last.key.clone());
                for entry in page {
                    let mut value = parsed(&entry)?;
                    seal::remove_previous_value(&entry.key, &mut value);
                    records.insert(entry.key, value);
                }
            }
        }
        Ok(records)
    }

    /// Imports a configuration. The cluster must be empty or contain part of the same configuration, which allows
    /// retrying an interrupted import.
    ///
    /// The account of the user `importer` may already exist; an imported account with the same email replaces it.
    /// Secrets are decrypted with the data key of the exported cluster `from`, and re-encrypted with this cluster's
    /// key.
    ///
    /// # Errors
    /// Fails if a record is invalid, a secret cannot be decrypted, the cluster contains other records, or the store is
    /// unavailable. Only the last case can leave a partial import.
    pub async fn import(
        &self,
        records: &Records,
        from: &str,
        importer: Option<&str>,
    ) -> Result<Imported, Error> {
        let mut records = records.clone();
        let backup_key = records.remove(vault::RECORD);
        for (key, value) in &mut records {
            seal::remove_previous_value(key, value);
            check(key, value)?;
            self.check_archives(key, value).await?;
        }
        crate::migrations::migrate_export(&mut records);
        index_emails(&mut records)?;
        let existing = self.read().await?;
        self.reseal(&mut records, backup_key.as_ref(), from, &existing)
            .await?;
        let access_keys = self
            .reseal_access_keys(&mut records, backup_key.as_ref(), from, &existing)
            .await?;
        require_empty(&records, &existing, importer)?;
        let all = records.len();
        let replacement = match importer {
            Some(importer) => AccountReplacement::take(&mut records, &existing, importer)?,
            None => None,
        };
        let mut imported = Imported {
            written: 0,
            has_unusable_access_keys: access_keys.warning.is_some(),
            warnings: access_keys.warning.into_iter().collect(),
        };
        let result = async {
            self.write(&records, &existing, &mut imported.written)
                .await?;
            for (key, value) in &access_keys.repaired {
                let value = value.to_string().into();
                self.store
                    .put(key, value, Some(Precondition::Present))
                    .await?;
                imported.written += 1;
            }
            // Replace the account last, so that the importer's session can still retry an interrupted import.
            if let Some(replacement) = replacement {
                imported.warnings.push(format!(
                    "the imported account of {} has replaced yours: log in again, with the password that you just used",
                    replacement.email
                ));
                self.replace_account(replacement).await?;
                imported.written += all - records.len();
            }
            Ok(())
        };
        let result: Result<(), store::Error> = result.await;
        result.map_err(|source| Error::Interrupted {
            source,
            written: imported.written,
            all,
        })?;
        Ok(imported)
    }

    /// Writes the missing records, counting them in `written`, and then the guards of all records.
    async fn write(
        &self,
        records: &Records,
        existing: &Records,
        written: &mut usize,
    ) -> Result<(), store::Error> {
        for kind in BACKUP_KINDS {
            let new = records
                .iter()
                .filter(|(key, _)| key.starts_with(kind.prefix) && !existing.contains_key(*key));
            let new = new.map(|(key, value)| (key, value.to_string().into_bytes()));
            let mut new: VecDeque<_> = new.collect();
            while let Some(batch) = next_batch(&mut new) {
                self.store.commit(transaction(&batch)).await?;
                *written += batch.len();
            }
        }
        // Write guards last, so that a node that sees a guard also sees its records. This includes the guards of
        // records that an interrupted import wrote.
        let guards: BTreeSet<String> = records.iter().flat_map(guards_of).collect();
        let guards: Vec<_> = guards.into_iter().collect();
        for batch in guards.chunks(BATCH_LEN) {
            let keys = batch.iter().cloned();
            let transaction = Transaction {
                writes: keys.map(|key| Write::Put(key, "{}".into())).collect(),
                ..Transaction::default()
            };
            self.store.commit(transaction).await?;
        }
        Ok(())
    }
}

/// Checks that the cluster has only records of the document, and the account of the importer.
fn require_empty(
    records: &Records,
    existing: &Records,
    importer: Option<&str>,
) -> Result<(), Error> {
    let is_other = |(key, value): &(&String, &Value)| {
        let is_same = records.get(*key) == Some(*value);
        // Images may be imported before the configuration.
        let is_image = key.starts_with(crate::access::IMAGES_PREFIX);
        !is_same && !is_image && !importer.is_some_and(|user| is_of_user(key, value, user))
    };
    let others: Vec<_> = existing.iter().filter(is_other).collect();
    if others.is_empty() {
        return Ok(());
    }
    let named = others.iter().take(NAMED_MAX).map(|(key, _)| (*key).clone());
    Err(Error::NotEmpty {
        count: others.len(),
        named: named.collect(),
    })
}

fn parsed(entry: &Entry) -> Result<Value, Error> {
    serde_json::from_slice(&entry.value).map_err(|error| Error::Record {
        key: entry.key.clone(),
        why: format!("it is not JSON: {error}"),
    })
}

/// The key of a record, and its value as it is stored.
type Encoded<'a> = (&'a String, Vec<u8>);

/// Removes the next batch: as many records as fit into a transaction, but at least one. Returns `None` when none are
/// left.
fn next_batch<'a>(records: &mut VecDeque<Encoded<'a>>) -> Option<Vec<Encoded<'a>>> {
    let mut bytes = 0;
    let fitting = records
        .iter()
        .take(BATCH_LEN / 2)
        .take_while(|(key, value)| {
            bytes += key.len() + value.len();
            bytes <= BATCH_BYTES
        });
    let len = fitting.count().max(1).min(records.len());
    (len > 0).then(|| records.drain(..len).collect())
}

/// Writes records that do not exist yet.
fn transaction(batch: &[Encoded<'_>]) -> Transaction {
    let absent = |(key, _): &Encoded<'_>| ((*key).clone(), Precondition::Absent);
    let put = |(key, value): &Encoded<'_>| Write::Put((*key).clone(), value.clone().into());
    Transaction {
        preconditions: batch.iter().map(absent).collect(),
        writes: batch.iter().map(put).collect(),
    }
}
