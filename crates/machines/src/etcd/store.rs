//! Stores the roster in etcd. The key is outside the prefix of the cluster's records, so exports do not include it.

use std::sync::Arc;

use config::Settings;
use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp};
use protocol::ErrorCode;
use protocol::api::BackupStatus;
use store::etcd::{Member, Members};

use crate::Error;
use crate::roster::Roster;

/// The record in which the `backups` crate keeps the schedule and its status.
const BACKUP_STATUS_KEY: &str = "backups/status";

/// Reads and writes the roster.
#[derive(Debug)]
pub(crate) struct RosterStore {
    pub(crate) members: Members,
    key: String,
    /// The prefix of the cluster's records.
    records: String,
    cluster_id: String,
}

/// The roster, and the revision of its last change.
#[derive(Debug)]
pub(crate) struct StoredRoster {
    pub(crate) roster: Roster,
    pub(crate) revision: i64,
}

impl RosterStore {
    pub(crate) async fn new(settings: &Settings) -> Result<Self, Error> {
        let root = format!("{}/{}", settings.store.etcd.prefix, settings.cluster.id);
        Ok(Self {
            members: Members::new(&settings.store.etcd).await?,
            // No cluster ID has a colon.
            key: format!("{root}:machines"),
            records: format!("{root}/"),
            cluster_id: settings.cluster.id.clone(),
        })
    }

    /// The revision of the last change, or 0 if there is no roster.
    pub(crate) async fn revision(&self) -> Result<i64, Error> {
        let found = self
            .get(&self.key, GetOptions::new().with_keys_only())
            .await?;
        Ok(found.map_or(0, |(_, revision)| revision))
    }

    pub(crate) async fn read(&self) -> Result<Option<StoredRoster>, Error> {
        let Some((value, revision)) = self.get(&self.key, GetOptions::new()).await? else {
            return Ok(None);
        };
        let roster = serde_json::from_slice(&value).map_err(|error| {
            let remedy = "delete that key, and the nodes write their copy back";
            Error::new(
                ErrorCode::Internal,
                format!("the key {} of etcd is damaged: {error}", self.key),
                remedy,
            )
        })?;
        Ok(Some(StoredRoster { roster, revision }))
    }

    /// Writes the roster if it is still at `revision`. Even if this returns `false`, an attempt whose response was lost
    /// may have written it.
    pub(crate) async fn write(&self, roster: &Roster, revision: i64) -> Result<bool, Error> {
        let value = serde_json::to_vec(roster).expect("a roster has texts as keys");
        let key = self.key.as_str();
        let transaction = Txn::new()
            .when([Compare::mod_revision(key, CompareOp::Equal, revision)])
            .and_then([TxnOp::put(key, value, None)]);
        let commit = |member: Arc<Member>| {
            let transaction = transaction.clone();
            async move { member.kv().await?.txn(transaction).await }
        };
        Ok(self.members.read(commit).await?.succeeded())
    }

    /// Whether etcd has a roster or a record of a cluster with this ID.
    pub(crate) async fn has_cluster(&self) -> Result<bool, Error> {
        let first = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_limit(1);
        Ok(self.revision().await? != 0 || self.get(&self.records, first).await?.is_some())
    }

    /// Returns whether this secret unwraps the cluster's data key, so that older secrets are no longer needed.
    pub(crate) async fn opens_data_key(&self, secret: &str) -> Result<bool, Error> {
        let key = format!("{}{}", self.records, vault::RECORD);
        let Some((value, _)) = self.get(&key, GetOptions::new()).await? else {
            return Ok(true);
        };
        let record: serde_json::Value = serde_json::from_slice(&value).unwrap_or_default();
        Ok(record["wraps"]
            .get(protocol::secret_id(&self.cluster_id, secret.as_bytes()))
            .is_some())
    }

    /// The directory of this cluster's scheduled backups or, before the first one, their destination.
    pub(crate) async fn backup_location(&self) -> Result<Option<String>, Error> {
        let key = format!("{}{BACKUP_STATUS_KEY}", self.records);
        let found = self.get(&key, GetOptions::new()).await?;
        let status =
            found.and_then(|(value, _)| serde_json::from_slice::<BackupStatus>(&value).ok());
        Ok(status.map(|status| {
            // A destination can hold the backups of several clusters.
            let newest = status.location.unwrap_or_default();
            let directory = newest
                .rsplit_once('/')
                .map(|(directory, _)| directory.to_owned());
            directory.unwrap_or(status.destination)
        }))
    }

    async fn get(&self, key: &str, options: GetOptions) -> Result<Option<(Vec<u8>, i64)>, Error> {
        let get = |member: Arc<Member>| {
            let key = key.to_owned();
            let options = options.clone();
            async move { member.kv().await?.get(key, Some(options)).await }
        };
        let answer = self.members.read(get).await?;
        Ok(answer
            .kvs()
            .first()
            .map(|entry| (entry.value().to_vec(), entry.mod_revision())))
    }
}
