//! The schedule of backups and their status, which are one record in the store.

mod key;
mod probe;
mod runner;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use protocol::NodeId;
use protocol::api::{BackupSchedule, BackupStatus};
use serde::{Deserialize, Serialize};
use store::{Entry, Precondition, Store, retry_on_conflict, unless_conflict};
use support::clock::now_ms;
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::key::EncryptionSupport;
use crate::directory::{explain, is_private_tmp};
use crate::location::Location;
use crate::manifest::Lineage;
use crate::series::Series;
use crate::{Error, Source, Storage, directories_of};

const STATUS_KEY: &str = "backups/status";
/// The name of the cluster's directory in destinations. It outlives the schedule.
const SERIES_KEY: &str = "backups/series";
const ANCESTORS_MAX: usize = 100;

const EVERY_MS_DEFAULT: u64 = 6 * 3_600_000;
const EVERY_MS: RangeInclusive<u64> = 60_000..=365 * 24 * 3_600_000;
const KEEP_DEFAULT: u32 = 7;
const KEEP: RangeInclusive<u32> = 1..=1000;

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Schedules and takes the backups of a cluster; cheap to clone.
#[derive(Debug, Clone)]
pub struct Backups(Arc<Args>);

/// The dependencies of [`Backups`].
#[derive(Debug)]
pub struct Args {
    pub store: Arc<dyn Store>,
    /// The content of backups.
    pub source: Arc<dyn Source>,
    /// The storage of `s3://` destinations.
    pub s3: Arc<dyn Storage>,
    /// `cluster.id`.
    pub cluster: String,
    pub node_id: NodeId,
    pub node_name: String,
    /// The machines of the cluster, as this node knows them.
    pub machines: watch::Receiver<Machines>,
    pub encryption_support: EncryptionSupport,
}

/// The machines of a cluster created by `hearth cluster init`. Other clusters use the default value.
#[derive(Debug, Clone, Default)]
pub struct Machines {
    /// The machines' node names.
    pub names: Vec<String>,
    /// Increases with each rotation of the cluster's secret and CA; `None` during a rotation.
    pub generation: Option<u64>,
}

impl Machines {
    fn has_removed(&self, name: &str) -> bool {
        !self.names.is_empty() && !self.names.iter().any(|known| known == name)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    status: BackupStatus,
    /// The node that took the last backup or, before the first one, the node that probed the destination.
    preferred: Option<NodeId>,
    /// The node that is taking a backup. It renews the claim by rewriting this record.
    claim: Option<NodeId>,
    /// How many backups in a row lack code.
    #[serde(default, rename = "lackingCode")]
    lacking_code: u32,
    /// The newest generation of the cluster's credentials with which a backup has begun.
    generation: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeriesRecord {
    name: String,
    /// The ID of the store in which the series began.
    #[serde(default)]
    etcd_id: u64,
    #[serde(default)]
    lineage: Lineage,
    /// The latest time of a backup in the series. It is stored after the snapshot and before the manifest, so only a
    /// restored store can be behind the destination. Earlier versions do not maintain it.
    #[serde(default)]
    last_backup_at_ms: Option<u64>,
}

impl Backups {
    /// Creates the service. Backups start with [`Backups::run`].
    pub fn new(args: Args) -> Self {
        Self(Arc::new(args))
    }

    /// Returns the schedule and its status, or `None` if no backups are scheduled.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn status(&self) -> Result<Option<BackupStatus>, Error> {
        let entry = self.0.store.get(STATUS_KEY).await?;
        let record = entry.as_ref().map(Entry::decode::<Record>).transpose()?;
        Ok(record.map(|record| record.status))
    }

    /// Probes the destination from this node and sets the schedule. A new destination triggers a backup immediately.
    ///
    /// # Errors
    /// Fails if a field is invalid, the destination is unusable, a first schedule has no recovery key, or the store is unavailable.
    pub async fn schedule(&self, schedule: &BackupSchedule) -> Result<BackupStatus, Error> {
        let every_ms = schedule.every_ms.unwrap_or(EVERY_MS_DEFAULT);
        if !EVERY_MS.contains(&every_ms) {
            return Err(Error::Invalid(format!(
                "everyMs is {every_ms}, expected 60000 (a minute) up to 365 days"
            )));
        }
        let keep = schedule.keep.unwrap_or(KEEP_DEFAULT);
        if !KEEP.contains(&keep) {
            let why = format!("keep is {keep}, expected 1 to {}", KEEP.end());
            return Err(Error::Invalid(why));
        }
        for (field, count) in [
            ("keepDaily", schedule.keep_daily),
            ("keepWeekly", schedule.keep_weekly),
        ] {
            if let Some(count) = count.filter(|count| count > KEEP.end()) {
                let why = format!("{field} is {count}, expected 0 to {}", KEEP.end());
                return Err(Error::Invalid(why));
            }
        }
        let location = Location::parse("destination", &schedule.destination, &self.0.s3)?;
        Box::pin(self.probe(&location)).await?;
        let destination = location.to_string();
        let has_key = key::exists(&*self.0.store).await?;
        let change = |known: Option<Record>| {
            // A schedule from before encryption stays editable.
            if known.is_none() && !has_key {
                return Err(Error::KeyNotTaken);
            }
            let mut record = known.unwrap_or_default();
            // A client that does not know these fields must not cause backups to be deleted.
            let keep_daily = schedule.keep_daily.unwrap_or(record.status.keep_daily);
            let keep_weekly = schedule.keep_weekly.unwrap_or(record.status.keep_weekly);
            if record.status.destination != destination {
                record.status = BackupStatus {
                    destination: destination.clone(),
                    scheduled_at: now_ms(),
                    requested: record.status.requested,
                    served: record.status.served,
                    ..BackupStatus::default()
                };
                (record.claim, record.lacking_code) = (None, 0);
            }
            if record.status.last_success_at.is_none() {
                record.preferred = Some(self.0.node_id.clone());
            }
            (record.status.every_ms, record.status.keep) = (every_ms, keep);
            (record.status.keep_daily, record.status.keep_weekly) = (keep_daily, keep_weekly);
            Ok(record)
        };
        Ok(self.update(change).await?.status)
    }

    /// Encrypts all further backups under a recovery key, which an admin must have presented. A new key triggers a backup.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn set_recovery_key(&self, recovery_key: &str) -> Result<(), Error> {
        if !Box::pin(key::set(&*self.0.store, recovery_key)).await? {
            return Ok(());
        }
        match self.request().await {
            Ok(_) | Err(Error::NotScheduled) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes the schedule and returns whether there was one. A running backup is cancelled, and completed backups are
    /// kept.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn unschedule(&self) -> Result<bool, Error> {
        let was_scheduled = self.0.store.get(STATUS_KEY).await?.is_some();
        self.0.store.delete(STATUS_KEY, None).await?;
        Ok(was_scheduled)
    }

    /// Requests a backup, which has finished once `served` reaches the returned `requested`.
    ///
    /// # Errors
    /// Fails if no backups are scheduled or the store is unavailable.
    pub async fn request(&self) -> Result<BackupStatus, Error> {
        let change = |known: Option<Record>| {
            let mut record = known.ok_or(Error::NotScheduled)?;
            record.status.requested += 1;
            Ok(record)
        };
        Ok(self.update(change).await?.status)
    }

    /// Returns the cluster's directory in the destination, followed by the read-only directories of the clusters it was
    /// recovered from.
    ///
    /// # Errors
    /// Fails if no backups are scheduled or the store is unavailable.
    pub async fn directories(&self) -> Result<Vec<Location>, Error> {
        let status = self.status().await?.ok_or(Error::NotScheduled)?;
        let destination = Location::parse("destination", &status.destination, &self.0.s3)?;
        let (series, lineage) = self.series(&destination).await?;
        Ok(series.with_ancestors(&lineage))
    }

    /// Like [`Backups::directories`], for a copy of the backups. `from` is anything that [`crate::fetch()`] accepts. It is
    /// only read, and needs no schedule.
    ///
    /// # Errors
    /// Fails if `from` is invalid, unreadable or has no backups, or the store is unavailable.
    pub async fn directories_in(&self, from: &str) -> Result<Vec<Location>, Error> {
        let copy = Location::parse("from", from, &self.0.s3)?;
        let (series, lineage) = self.series(&copy).await?;
        let own = series.with_ancestors(&lineage);
        for directory in &own {
            if !directory.directories().await?.is_empty() {
                return Ok(own);
            }
        }
        Box::pin(directories_of(from, &self.0.s3)).await
    }

    async fn probe(&self, destination: &Location) -> Result<(), Error> {
        let node = &self.0.node_name;
        let mounts = tokio::fs::read_to_string("/proc/self/mountinfo").await;
        let mounts = mounts.unwrap_or_default();
        let path = destination.local_path();
        if path.is_some_and(|path| is_private_tmp(path, &mounts)) {
            return Err(Error::Invalid(format!(
                "systemd deletes {destination} when node {node} stops (PrivateTmp): choose a directory outside of /tmp and /var/tmp"
            )));
        }
        let (series, _) = self.series(destination).await?;
        let why = match timeout(PROBE_TIMEOUT, series.probe()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error @ Error::Denied { .. })) => {
                let why = explain(&error, &destination.to_string());
                return Err(Error::Invalid(format!(
                    "node {node} cannot use {destination}: {why}"
                )));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {PROBE_TIMEOUT:?}"),
        };
        let remedy = if path.is_some() {
            format!(
                "On each node, create the directory for the node's user, outside of /home and /root. Under systemd, also add \
                 `ReadWritePaths={destination}` below `[Service]` with `systemctl edit hearth`, and restart the node"
            )
        } else {
            "Create the bucket, check the settings of [aws] on each node, and allow their credentials s3:ListBucket, \
             s3:GetObject, s3:PutObject, s3:DeleteObject and s3:AbortMultipartUpload"
                .to_owned()
        };
        Err(Error::Invalid(format!(
            "node {node} cannot use {destination}: {why}. {remedy}"
        )))
    }

    /// Returns the cluster's series in a destination. A restored cluster starts a new series, so that it never prunes
    /// the original's backups.
    async fn series(&self, destination: &Location) -> Result<(Series, Lineage), Error> {
        self.series_or_new(destination, |_| false).await
    }

    /// Like [`Backups::series`], but also detects a restore that kept the store's ID: the destination then has a backup
    /// that the store does not know.
    async fn series_for_backup(
        &self,
        destination: &Location,
        status: &BackupStatus,
    ) -> Result<(Series, Lineage), Error> {
        let (series, _) = self.series(destination).await?;
        let newest = Box::pin(series.newest_manifest()).await?;
        let newest_at_ms = newest.map(|manifest| manifest.taken_at_ms);
        let name = series.0.split().map(|(_, name)| name);
        let is_restored = |known: &SeriesRecord| {
            let known_at_ms = known.last_backup_at_ms.max(status.last_success_at);
            name == Some(known.name.as_str()) && known_at_ms.is_some() && newest_at_ms > known_at_ms
        };
        self.series_or_new(destination, is_restored).await
    }

    async fn record_backup_time(&self, taken_at_ms: u64) -> Result<(), Error> {
        let store = &self.0.store;
        retry_on_conflict!("the series of backups", {
            let entry = store.get(SERIES_KEY).await?.ok_or(Error::ClaimLost)?;
            let mut record: SeriesRecord = entry.decode()?;
            record.last_backup_at_ms = record.last_backup_at_ms.max(Some(taken_at_ms));
            let value = protocol::stored::rewrite(&entry.value[..], &record);
            let put = store.put(
                SERIES_KEY,
                value.into(),
                Some(Precondition::At(entry.revision)),
            );
            if unless_conflict(put.await)?.is_some() {
                return Ok(());
            }
        })
    }

    async fn series_or_new(
        &self,
        destination: &Location,
        is_restored: impl Fn(&SeriesRecord) -> bool,
    ) -> Result<(Series, Lineage), Error> {
        let store = &self.0.store;
        retry_on_conflict!("the series of backups", {
            let entry = store.get(SERIES_KEY).await?;
            let etcd_id = self.0.source.store_id().await?;
            let mut ancestors = Vec::new();
            let mut unchanged = Precondition::Absent;
            if let Some(entry) = entry {
                let known: SeriesRecord = entry.decode()?;
                if known.etcd_id == etcd_id && !is_restored(&known) {
                    return Ok((Series(destination.join(&known.name)), known.lineage));
                }
                ancestors.push(known.name);
                ancestors.extend(known.lineage.ancestors);
                ancestors.truncate(ANCESTORS_MAX);
                unchanged = Precondition::At(entry.revision);
            }
            let record = SeriesRecord {
                name: Series::new_name(&self.0.cluster),
                etcd_id,
                lineage: Lineage {
                    began_at_ms: now_ms(),
                    ancestors,
                },
                last_backup_at_ms: Some(0),
            };
            let value = protocol::stored::rewrite(&[], &record);
            unless_conflict(store.put(SERIES_KEY, value.into(), Some(unchanged)).await)?;
        })
    }

    /// Replaces the record, at the revision that `change` saw.
    async fn update(
        &self,
        change: impl Fn(Option<Record>) -> Result<Record, Error>,
    ) -> Result<Record, Error> {
        retry_on_conflict!("the status of backups", {
            let entry = self.0.store.get(STATUS_KEY).await?;
            let record = change(entry.as_ref().map(Entry::decode::<Record>).transpose()?)?;
            if self.replace(entry.as_ref(), &record).await? {
                return Ok(record);
            }
        })
    }

    /// Returns false if the record has changed since it was read.
    async fn replace(&self, read: Option<&Entry>, record: &Record) -> Result<bool, Error> {
        let stored = read.map(|entry| &entry.value[..]).unwrap_or_default();
        let unchanged = match read {
            Some(entry) => Precondition::At(entry.revision),
            None => Precondition::Absent,
        };
        let value = protocol::stored::rewrite(stored, record);
        let put = self.0.store.put(STATUS_KEY, value.into(), Some(unchanged));
        Ok(unless_conflict(put.await)?.is_some())
    }
}
