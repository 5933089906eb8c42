//! Exports the whole configuration of a cluster as one document, and imports it into an empty cluster.
//!
//! The document has what users created: functions, subscriptions, event types, CORS configurations, schedules, users, keys and
//! the settings of spaces, each record as the store has it. It has nothing that a cluster creates by itself: no sessions and
//! signing keys, so users must log in again; no guards, which an import creates; no queued events, executions and progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use config::Store;
use config::store::{self, Entry, Precondition, Transaction, Write};
use packages::{ArchiveRecord, archives_of};
use protocol::{Component, Effect, ErrorCode, Failure, Record, SecretRecord};
use serde_json::Value;
use vault::Vault;

use crate::kinds::BACKUP_KINDS;

pub(crate) mod kinds;
mod seal;
#[cfg(test)]
mod tests;

use kinds::{check, guards_of, is_of_user};

/// Records that are read or written at once; etcd takes 128 in a transaction.
const AT_ONCE: usize = 100;

/// Bytes that are written at once; by default, etcd takes 1.5 MiB in a request.
const BYTES_AT_ONCE: usize = 1 << 20;

/// The most records that an error names.
const NAMED_MAX: usize = 5;

/// All records of a configuration, by their keys in the store.
pub type Records = BTreeMap<String, Value>;

/// Writes and reads configurations; cheap to clone.
#[derive(Debug, Clone)]
pub struct Backup {
    store: Arc<dyn Store>,
    vault: Vault,
}

/// Why a configuration cannot be exported or imported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A record of the document is invalid.
    #[error("record {key:?}: {why}")]
    Record {
        /// Its key.
        key: String,
        /// What is wrong with it, and what was expected.
        why: String,
    },
    /// A secret of the document cannot be opened, or not be sealed for this cluster.
    #[error("record {key:?}: {source}")]
    Secret {
        /// Its key.
        key: String,
        /// Why.
        source: vault::Error,
    },
    /// The cluster has other records than the document.
    #[error(
        "the cluster is not empty: it has {count} records that the document does not have, or has with another value, such as {}; import into an empty cluster", .named.join(", ")
    )]
    NotEmpty {
        /// How many there are.
        count: usize,
        /// Some of them.
        named: Vec<String>,
    },
    /// The store did not answer.
    #[error("{source}; {written} of {all} records were written: import the same document again")]
    Broken {
        /// The store's error.
        source: store::Error,
        /// How many records were written before.
        written: usize,
        /// How many there are.
        all: usize,
    },
    /// The store did not answer, and nothing was written.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        let (code, component, effect) = match &error {
            Error::Record { .. } => (
                ErrorCode::InvalidRequest,
                Component::Gateway,
                Effect::Refused,
            ),
            Error::Secret { source, .. } => (source.code(), Component::Store, source.effect()),
            Error::NotEmpty { .. } => (ErrorCode::Conflict, Component::Gateway, Effect::Refused),
            Error::Broken { source, .. } => (source.code(), Component::Store, Effect::Interrupted),
            Error::Store(error) => (error.code(), Component::Store, error.effect()),
        };
        Self::new(code, component, effect, message)
    }
}

impl Backup {
    /// A backup of what is in this store, whose secrets this vault seals.
    pub fn new(store: Arc<dyn Store>, vault: Vault) -> Self {
        Self { store, vault }
    }

    /// Reads the whole configuration. Concurrent changes may or may not be included.
    ///
    /// # Errors
    /// When the store does not answer, or has a record that is not JSON.
    pub async fn export(&self) -> Result<Records, Error> {
        let mut records = self.read().await?;
        if records
            .keys()
            .any(|key| key.starts_with(SecretRecord::PREFIX))
            && let Some(entry) = self.store.get(vault::RECORD).await?
        {
            // The data key that opens the secrets, sealed with the cluster's secret.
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
                    .list_page(kind.prefix, after.as_deref(), AT_ONCE)
                    .await?;
                let Some(last) = page.last() else { break };
                after = Some(last.key.clone());
                for entry in page {
                    let value = parsed(&entry)?;
                    records.insert(entry.key, value);
                }
            }
        }
        Ok(records)
    }

    /// Writes a whole configuration into an empty cluster, or into one that has a part of the same configuration, so that an
    /// interrupted import can be repeated. The account of `importer`, the user who imports, may exist. Secrets are opened with
    /// the data key of `from`, the exported cluster, and sealed again with this one's.
    ///
    /// # Errors
    /// When a record is invalid, a secret cannot be opened, the cluster has other records, or the store does not answer. Only in
    /// the last case, something may have been written.
    pub async fn import(
        &self,
        records: &Records,
        from: &str,
        importer: Option<&str>,
    ) -> Result<usize, Error> {
        let mut records = records.clone();
        let backup_key = records.remove(vault::RECORD);
        for (key, value) in &records {
            check(key, value)?;
            self.check_archives(key, value).await?;
        }
        let existing = self.read().await?;
        self.reseal(&mut records, backup_key.as_ref(), from, &existing)
            .await?;
        let records = &records;
        let is_other = |(key, value): &(&String, &Value)| {
            let is_same = records.get(*key) == Some(*value);
            !is_same && !importer.is_some_and(|user| is_of_user(key, value, user))
        };
        let others: Vec<_> = existing.iter().filter(is_other).collect();
        if !others.is_empty() {
            let named = others.iter().take(NAMED_MAX).map(|(key, _)| (*key).clone());
            return Err(Error::NotEmpty {
                count: others.len(),
                named: named.collect(),
            });
        }
        let existing_keys: BTreeSet<&String> = existing.keys().collect();
        let mut written = 0;
        for kind in BACKUP_KINDS {
            let new = records
                .iter()
                .filter(|(key, _)| key.starts_with(kind.prefix) && !existing_keys.contains(key));
            let new = new.map(|(key, value)| (key, value.to_string().into_bytes()));
            let mut new: VecDeque<_> = new.collect();
            while let Some(batch) = next_batch(&mut new) {
                let committed = self.store.commit(transaction(&batch)).await;
                committed.map_err(|source| Error::Broken {
                    source,
                    written,
                    all: records.len(),
                })?;
                written += batch.len();
            }
        }
        // Guards come last, so that a node that sees a guard also sees the guarded records. Those of an interrupted import are
        // included.
        let guards: BTreeSet<String> = records.iter().flat_map(guards_of).collect();
        let guards: Vec<_> = guards.into_iter().collect();
        for batch in guards.chunks(AT_ONCE) {
            let keys = batch.iter().cloned();
            let transaction = Transaction {
                writes: keys.map(|key| Write::Put(key, "{}".into())).collect(),
                ..Transaction::default()
            };
            let committed = self.store.commit(transaction).await;
            committed.map_err(|source| Error::Broken {
                source,
                written,
                all: records.len(),
            })?;
        }
        Ok(written)
    }
}

fn parsed(entry: &Entry) -> Result<Value, Error> {
    serde_json::from_slice(&entry.value).map_err(|error| Error::Record {
        key: entry.key.clone(),
        why: format!("it is not JSON: {error}"),
    })
}

/// The key of a record, and its value as it is stored.
type Encoded<'a> = (&'a String, Vec<u8>);

/// Takes the next records to write together: as many as one transaction has room for, and at least one. `None` when no record is
/// left.
fn next_batch<'a>(records: &mut VecDeque<Encoded<'a>>) -> Option<Vec<Encoded<'a>>> {
    let mut bytes = 0;
    let fitting = records.iter().take(AT_ONCE / 2).take_while(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= BYTES_AT_ONCE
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
