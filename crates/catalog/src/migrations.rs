//! Rewrites the records that earlier versions have stored. See "Migrations" in docs/internals/formats.md.
//!
//! Each migration in `records.rs` decides by a record's content, and changes nothing when it runs again. A run therefore
//! needs neither a lock nor a record of its progress: nodes can run it at the same time, and one that was killed starts over.

use protocol::stored::encode;
use protocol::{ClusterVersion, Function, PublishedVersion, Record, Subscription};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Entry, Precondition, Store, Transaction, Write, retry_on_conflict};

use self::records::HostRootVolumes;
use crate::Error;
use crate::change::unchanged;

mod records;
#[cfg(test)]
mod tests;

/// The key of the [`Marker`].
const MARKER_KEY: &str = "migrations";

/// Increase this with each release that adds a migration.
const LATEST: u32 = 1;

/// Records per page, and so per transaction. Must stay below [`store::OPERATIONS_MAX`].
const PAGE_LEN: usize = 100;

/// Bytes per transaction. By default, etcd limits a request to 1.5 MiB.
const BATCH_BYTES: usize = 1 << 20;

/// The migration of a function or version that replaces its instances. The caller starts the new ones, and then commits.
#[derive(Debug)]
pub struct Deferred {
    /// The stored record.
    pub before: Function,
    /// The migrated record.
    pub after: Function,
    rewrite: Rewrite,
}

/// Says that all records are migrated, so that a starting node need not read them.
#[derive(Serialize, Deserialize)]
struct Marker {
    applied: u32,
}

/// A stored record and its migrated value.
#[derive(Debug)]
struct Rewrite {
    entry: Entry,
    value: Vec<u8>,
    /// Whether the function cannot get a user namespace, so that its owner must be warned.
    keeps_host_root: bool,
}

/// The result of one pass over the store.
#[derive(Default)]
struct Pass {
    /// Whether the pass tried to write. It may have lost to another writer.
    has_written: bool,
    deferred: Vec<Deferred>,
}

/// Migrates the stored records, except for those that it returns: functions and versions whose instances would be
/// replaced, and for which `may_defer` is true. Run it again after committing them.
///
/// `version` is the cluster's version. Until that is current, older nodes can still write, so each run reads all records.
///
/// # Errors
/// Fails if the store is unavailable. Some records may be migrated by then.
pub async fn run(
    store: &dyn Store,
    version: ClusterVersion,
    may_defer: fn(&Function) -> bool,
) -> Result<Vec<Deferred>, Error> {
    retry_on_conflict!("the stored records", {
        let marker = store.get(MARKER_KEY).await?;
        let known = marker.as_ref().and_then(|entry| entry.decode().ok());
        if known.is_some_and(|known: Marker| known.applied >= LATEST) {
            return Ok(Vec::new());
        }
        let history = store.history();
        let epoch = history.verify(store).await?;
        let pass = migrate_store(store, may_defer).await?;
        // A pass only shows that nothing is left if it had nothing to write, and the store was not restored meanwhile.
        if pass.has_written || history.verify(store).await? != epoch {
            continue;
        }
        if !pass.deferred.is_empty() || version < ClusterVersion::CURRENT {
            return Ok(pass.deferred);
        }
        let value = encode(&Marker { applied: LATEST });
        let transaction = Transaction {
            preconditions: vec![(MARKER_KEY.to_owned(), unchanged(marker.as_ref()))],
            writes: vec![Write::Put(MARKER_KEY.to_owned(), value.into())],
        };
        if store.try_commit(transaction).await? {
            tracing::info!("stored records are up to date");
            return Ok(Vec::new());
        }
    })
}

/// Migrates the records of an export before they are imported.
pub(crate) fn migrate_export(export: &mut crate::backup::Records) {
    let functions = export
        .iter()
        .filter_map(|(key, record)| records::function_in(key, record));
    let volumes = HostRootVolumes::of(functions.collect());
    for (key, record) in export {
        records::migrate(key, record, &volumes);
    }
}

impl Deferred {
    /// Stores the migrated record, unless the record has changed since it was read.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn commit(self, store: &dyn Store) -> Result<(), store::Error> {
        commit(store, vec![self.rewrite]).await
    }
}

impl Rewrite {
    /// `None` if the record needs no change, or is damaged.
    fn of(entry: Entry, volumes: &HostRootVolumes) -> Option<Self> {
        let stored: Value = entry.decode().ok()?;
        let mut record = stored.clone();
        records::migrate(&entry.key, &mut record, volumes);
        if record == stored {
            return None;
        }
        if entry.key.starts_with(Subscription::PREFIX) {
            // Subscriptions are ordered by the revision of their creation, which the first rewrite must record.
            records::fill(&mut record, &["created"], entry.revision.0);
        }
        let is_host_root = |function: &Value| function["sandbox"]["userNamespace"] == false;
        Some(Self {
            value: encode(&record),
            keeps_host_root: is_host_root(&record) && !is_host_root(&stored),
            entry,
        })
    }

    /// The function before and after the rewrite, if that replaces its instances.
    fn replaced_function(&self) -> Option<(Function, Function)> {
        let before = parse_function(&self.entry.key, &self.entry.value)?;
        let after = parse_function(&self.entry.key, &self.value)?;
        (before.instance_key(|_| None) != after.instance_key(|_| None)).then_some((before, after))
    }
}

async fn migrate_store(
    store: &dyn Store,
    may_defer: fn(&Function) -> bool,
) -> Result<Pass, store::Error> {
    let volumes = host_root_volumes(store).await?;
    let mut pass = Pass::default();
    for prefix in records::PREFIXES {
        let mut last_key = None;
        while let Some(page) = next_page(store, prefix, &mut last_key).await? {
            let mut batch: Vec<Rewrite> = Vec::new();
            for entry in page {
                let Some(rewrite) = Rewrite::of(entry, &volumes) else {
                    continue;
                };
                if let Some((before, after)) = rewrite.replaced_function()
                    && may_defer(&before)
                {
                    pass.deferred.push(Deferred {
                        before,
                        after,
                        rewrite,
                    });
                    continue;
                }
                let batch_bytes: usize = batch.iter().map(|rewrite| rewrite.value.len()).sum();
                if batch_bytes + rewrite.value.len() > BATCH_BYTES {
                    commit(store, std::mem::take(&mut batch)).await?;
                }
                batch.push(rewrite);
                pass.has_written = true;
            }
            commit(store, batch).await?;
        }
    }
    Ok(pass)
}

async fn host_root_volumes(store: &dyn Store) -> Result<HostRootVolumes, store::Error> {
    let mut functions = Vec::new();
    for prefix in [Function::PREFIX, PublishedVersion::PREFIX] {
        let mut last_key = None;
        while let Some(page) = next_page(store, prefix, &mut last_key).await? {
            let parsed = page
                .iter()
                .filter_map(|entry| parse_function(&entry.key, &entry.value));
            functions.extend(parsed.filter(Function::has_volumes));
        }
    }
    Ok(HostRootVolumes::of(functions))
}

/// Reads the records after `last_key`, and advances it. `None` at the end.
async fn next_page(
    store: &dyn Store,
    prefix: &str,
    last_key: &mut Option<String>,
) -> Result<Option<Vec<Entry>>, store::Error> {
    let page = store
        .list_page(prefix, last_key.as_deref(), PAGE_LEN)
        .await?;
    *last_key = page.last().map(|entry| entry.key.clone());
    Ok(last_key.is_some().then_some(page))
}

/// Writes nothing if one of the records has changed. The next pass then finds the others again.
async fn commit(store: &dyn Store, batch: Vec<Rewrite>) -> Result<(), store::Error> {
    let Some(first_key) = batch.first().map(|rewrite| rewrite.entry.key.clone()) else {
        return Ok(());
    };
    let count = batch.len();
    let mut transaction = Transaction::default();
    let mut host_root_keys = Vec::new();
    for Rewrite {
        entry,
        value,
        keeps_host_root,
    } in batch
    {
        host_root_keys.extend(keeps_host_root.then(|| entry.key.clone()));
        let precondition = (entry.key.clone(), Precondition::At(entry.revision));
        transaction.preconditions.push(precondition);
        transaction.writes.push(Write::Put(entry.key, value.into()));
    }
    if store.try_commit(transaction).await? {
        tracing::info!(first_key, count, "migrated stored records");
        for key in host_root_keys {
            tracing::warn!(
                key,
                "function keeps running as the host's root, for a capability or a shared volume: add sandbox.userNamespace = false to its manifest"
            );
        }
    }
    Ok(())
}

fn parse_function(key: &str, value: &[u8]) -> Option<Function> {
    records::function_in(key, &serde_json::from_slice(value).ok()?)
}
