//! This node's view of the cluster's accounts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::settings::{AuthSettings, Secret};
use parking_lot::{RwLock, RwLockReadGuard};
use serde::Serialize;
use store::{Entry, Revision, Store, Transaction, Write, unless_conflict};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use vault::Vault;

use crate::audit::AuditLog;
use crate::cache::Cache;
use crate::follow::{self, SyncProgress};
use crate::password::Passwords;
use crate::replica::{Kind, Replica};
use crate::signing::SigningKeyCache;
use crate::{Caller, CredentialError, Error, UserId, groups, sweep};

/// How long a committed write waits to appear in this node's replica.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The dependencies of the accounts.
#[derive(Debug)]
pub struct Args {
    /// The config store.
    pub store: Arc<dyn Store>,
    /// Seals the keys that sign tokens.
    pub vault: Vault,
    /// The `[auth]` settings.
    pub settings: AuthSettings,
    /// The cluster ID, used as the issuer of tokens.
    pub cluster_id: Arc<str>,
    /// The node's name.
    pub node: Arc<str>,
    /// The directory that holds the accounts snapshot and the admin recovery token.
    pub data_dir: PathBuf,
    /// Tracks the background tasks.
    pub tracker: TaskTracker,
    /// Stops the background tasks.
    pub stop: CancellationToken,
}

/// A handle to the cluster's accounts; cheap to clone.
#[derive(Debug, Clone)]
pub struct Accounts {
    pub(crate) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) settings: AuthSettings,
    pub(crate) cluster_id: Arc<str>,
    pub(crate) node: Arc<str>,
    pub(crate) data_dir: PathBuf,
    pub(crate) replica: RwLock<Replica>,
    pub(crate) sync_progress: watch::Sender<SyncProgress>,
    pub(crate) cache: Cache,
    pub(crate) passwords: Passwords,
    pub(crate) signing_keys: SigningKeyCache,
    /// Limits concurrent credential lookups in the store.
    pub(crate) store_lookups: Semaphore,
    pub(crate) vault: Vault,
    audit: AuditLog,
}

/// The result of checking a credential.
#[derive(Debug, Clone)]
pub enum CredentialVerdict {
    /// The credential is valid.
    Known(Caller),
    /// The credential may not be replicated yet. Use [`Accounts::verify_in_store`].
    Unknown,
    /// The credential is rejected.
    Denied(CredentialError),
}

/// The result of a login or a refresh.
#[derive(Debug, Clone)]
pub struct Tokens {
    /// The token for requests.
    pub token: Secret,
    /// How long the token is valid.
    pub expires_in: Duration,
    /// A single-use token for requesting the next token pair.
    pub refresh_token: Secret,
    /// The user.
    pub user: UserId,
}

impl Accounts {
    /// Loads the accounts from the store or the disk, and keeps them up to date.
    pub async fn start(args: Args) -> Self {
        let Args {
            store,
            vault,
            settings,
            cluster_id,
            node,
            data_dir,
            tracker,
            stop,
        } = args;
        let accounts = Self {
            inner: Arc::new(Inner {
                audit: AuditLog::new(Arc::clone(&store), &settings, Arc::clone(&node)),
                replica: RwLock::default(),
                sync_progress: watch::Sender::default(),
                cache: Cache::new(settings.tokens_cached_max),
                signing_keys: SigningKeyCache::default(),
                store_lookups: Semaphore::new(settings.asks_max.min(Semaphore::MAX_PERMITS)),
                passwords: Passwords::new(settings.hashes_max, settings.hashes_waiting_max),
                store,
                settings,
                cluster_id,
                node,
                data_dir: data_dir.clone(),
                vault,
            }),
        };
        follow::start(&accounts, data_dir, &tracker, &stop).await;
        tracker.spawn(accounts.audit().clone().run(stop.clone()));
        let revoke = groups::revoke_removed_groups(accounts.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(revoke));
        let sweep = sweep::run_maintenance(accounts.clone());
        tracker.spawn(stop.run_until_cancelled_owned(sweep));
        accounts
    }

    /// The `[auth]` settings.
    pub fn settings(&self) -> &AuthSettings {
        &self.inner.settings
    }

    /// The log of who changed what.
    pub fn audit(&self) -> &AuditLog {
        &self.inner.audit
    }

    /// The time since this node was last in sync with the store. Newer revocations may be missing.
    pub fn staleness(&self) -> Duration {
        self.inner.store.staleness()
    }

    pub(crate) fn replica(&self) -> RwLockReadGuard<'_, Replica> {
        self.inner.replica.read()
    }

    pub(crate) fn update_replica<T>(&self, change: impl FnOnce(&mut Replica) -> T) -> T {
        change(&mut self.inner.replica.write())
    }

    /// Whether the replica was loaded from the store or the disk.
    pub(crate) fn is_loaded(&self) -> bool {
        self.inner.sync_progress.borrow().is_loaded()
    }

    pub(crate) async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.inner.store.get(key).await?)
    }

    /// Commits a transaction and waits until this node's replica has it; false when a precondition failed.
    pub(crate) async fn commit(&self, transaction: Transaction) -> Result<bool, Error> {
        let writes = transaction.writes.clone();
        let Some(revision) = unless_conflict(self.inner.store.commit(transaction).await)? else {
            return Ok(false);
        };
        self.wait_until_replicated(revision, &writes).await;
        Ok(true)
    }

    async fn wait_until_replicated(&self, revision: Revision, writes: &[Write]) {
        let mut progress = self.inner.sync_progress.subscribe();
        let is_known = |progress: &SyncProgress| {
            let replica = self.replica();
            writes
                .iter()
                .all(|write| match (Kind::of(write.key()), write) {
                    (None, _) => true,
                    (Some((kind, _)), Write::Put(..)) => progress.of(kind) >= revision,
                    // The watch reports nothing when a record that did not exist is deleted.
                    (Some((kind, name)), Write::Delete(_)) => !replica.has(kind, name),
                })
        };
        let waited = tokio::time::timeout(SYNC_TIMEOUT, progress.wait_for(is_known)).await;
        if waited.is_err() {
            tracing::warn!(
                revision = revision.0,
                "account change stored, but not in this node's replica yet"
            );
        }
    }
}

/// Encodes a record for the store.
pub(crate) fn value(record: &impl Serialize) -> Result<Bytes, Error> {
    let value = serde_json::to_vec(record);
    let value =
        value.map_err(|error| Error::Internal(format!("cannot encode a record: {error}")))?;
    Ok(value.into())
}

/// Encodes a replacement for an entry, preserving fields that this version does not know.
pub(crate) fn rewritten<T>(before: Option<&Entry>, record: &T) -> Bytes
where
    T: Serialize + serde::de::DeserializeOwned,
{
    let stored = before.map_or(&[][..], |entry| &entry.value);
    protocol::stored::rewrite(stored, record).into()
}

/// Decodes a record from the store.
pub(crate) fn parse<T: for<'de> serde::Deserialize<'de>>(entry: &Entry) -> Result<T, Error> {
    serde_json::from_slice(&entry.value)
        .inspect_err(|error| store::report_damage(&entry.key, error))
        .map_err(|error| Error::Internal(format!("cannot decode record {}: {error}", entry.key)))
}
