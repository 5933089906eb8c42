//! Takes due backups. A node claims each backup in the store, and renews the claim until it finishes.

use std::time::Duration;

use futures_util::future::join4;
use protocol::api::BackupStatus;
use store::claim::{ClaimTimer, RENEW_INTERVAL};
use store::{Entry, Follower};
use support::clock::now_ms;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Backups, Machines, Record, STATUS_KEY, key};
use crate::directory::explain;
use crate::encryption::EncryptionKey;
use crate::location::Location;
use crate::manifest::Lineage;
use crate::series::{PendingBackup, Series};
use crate::source::BACKUP_TIMEOUT;
use crate::{Error, Retention};

/// A node gives up a backup whose claim it has not renewed for this long. Less than [`TAKEOVER_AFTER`].
const CLAIM_VALID: Duration = Duration::from_secs(24);
/// How long other nodes wait for the preferred node, or for a claim to be renewed, before they take over.
pub(super) const TAKEOVER_AFTER: Duration = Duration::from_secs(30);
/// The retry delay after a backup that failed or is missing code, unless the schedule's interval is shorter.
const RETRY_AFTER_MS: u64 = 5 * 60_000;
/// The longest sleep until a backup is due, since the wall clock may jump.
const SLEEP_MAX: Duration = Duration::from_mins(1);

impl Backups {
    /// Takes backups until the future is dropped.
    pub async fn run(self) {
        let (_, follower) = Follower::start(&self.0.store, STATUS_KEY).await;
        let changed = Notify::new();
        let destination = watch::Sender::new(None);
        let probes = Box::pin(self.probe_periodically(destination.subscribe()));
        let work = Box::pin(self.take_due_backups(&changed, &destination));
        let machines = notify_machine_changes(self.0.machines.clone(), &changed);
        join4(notify_changes(follower, &changed), machines, work, probes).await;
    }

    async fn take_due_backups(
        &self,
        changed: &Notify,
        destination: &watch::Sender<Option<String>>,
    ) {
        let mut due = None;
        let mut failing = FailureLog::default();
        loop {
            let pause = match self.step(&mut due, destination).await {
                Ok(pause) => {
                    failing.reset(Instant::now());
                    pause
                }
                Err(error) => {
                    if let Some(FailureSummary { times, seconds }) = failing.record(Instant::now())
                    {
                        tracing::warn!(%error, times, seconds, "status of backups unavailable, retrying");
                    }
                    Some(RENEW_INTERVAL)
                }
            };
            if let Some(pause) = pause {
                let _ = timeout(pause, changed.notified()).await;
            } else {
                changed.notified().await;
            }
        }
    }

    /// Takes a backup if it is this node's turn. Returns when to look again if the record does not change.
    async fn step(
        &self,
        due: &mut Option<ClaimTimer>,
        destination: &watch::Sender<Option<String>>,
    ) -> Result<Option<Duration>, Error> {
        let known = due.take();
        let entry = self.0.store.get(STATUS_KEY).await?;
        let record = entry.as_ref().map(Entry::decode::<Record>).transpose()?;
        let scheduled = record
            .as_ref()
            .map(|record| record.status.destination.clone());
        if *destination.borrow() != scheduled {
            destination.send_replace(scheduled);
        }
        let Some((entry, mut record)) = entry.zip(record) else {
            return Ok(None);
        };
        let left = due_in(&record, now_ms());
        let machines = Machines::clone(&self.0.machines.borrow());
        // Back up after a rotation, because restoring an earlier backup would bring back the old CA and the keys of
        // removed machines.
        let has_new_credentials = machines.generation > record.generation;
        if record.claim.is_none()
            && !left.is_zero()
            && !has_new_credentials
            && !self.can_start_encrypting(&record.status).await?
        {
            return Ok(Some(left.min(SLEEP_MAX)));
        }
        let status = &record.status;
        let awaited = status.running_on.as_ref().or(status.node.as_ref());
        let is_removed = awaited.is_some_and(|name| machines.has_removed(name));
        // If this node holds the claim, it is left over from a restart or a store outage, and can be reused at once.
        if record.claim.as_ref().or(record.preferred.as_ref()) != Some(&self.0.node_id)
            && !is_removed
            && !self.0.source.is_single_node()
        {
            let timer = ClaimTimer::observe(known, entry.revision);
            let left = timer.remaining(TAKEOVER_AFTER);
            if !left.is_zero() {
                *due = Some(timer);
                return Ok(Some(left));
            }
        }
        record.claim = Some(self.0.node_id.clone());
        record.generation = record.generation.max(machines.generation);
        record.status.running_on = Some(self.0.node_name.clone());
        let claimed_at = Instant::now();
        if self.replace(Some(&entry), &record).await? {
            Box::pin(self.attempt(&record.status, claimed_at)).await?;
        }
        Ok(Some(Duration::ZERO))
    }

    /// Whether the last backup succeeded unencrypted, and the next one would be encrypted.
    async fn can_start_encrypting(&self, status: &BackupStatus) -> Result<bool, Error> {
        Ok(!status.is_encrypted && status.last_error.is_none() && self.key().await?.is_some())
    }

    async fn key(&self) -> Result<Option<EncryptionKey>, Error> {
        Box::pin(key::active(&*self.0.store, &self.0.encryption_support)).await
    }

    /// Takes a claimed backup and stores the result.
    async fn attempt(&self, claimed: &BackupStatus, claimed_at: Instant) -> Result<(), Error> {
        let began_at = now_ms();
        let outcome = tokio::select! {
            biased;
            error = self.hold_claim(claimed_at) => Err(error),
            () = sleep(BACKUP_TIMEOUT) => {
                Err(Error::Unavailable(format!("timed out after {BACKUP_TIMEOUT:?}")))
            }
            outcome = Box::pin(self.take(claimed, began_at)) => outcome,
        };
        log_outcome(&outcome, &claimed.destination);
        let change = |known: Option<Record>| {
            let mut record = self.own(known)?;
            let status = &mut record.status;
            (status.last_attempt_at, status.served) = (Some(began_at), claimed.requested);
            (status.running_on, status.last_error) = (None, None);
            let node = &self.0.node_name;
            match &outcome {
                Ok(taken) => {
                    status.last_success_at = Some(began_at);
                    status.node = Some(node.clone());
                    status.location = Some(taken.location.to_string());
                    status.bytes = taken.manifest.bytes();
                    status.code_count = taken.manifest.code.len();
                    status.missing_code_count = taken.manifest.missing_code_count;
                    status.is_encrypted = taken.manifest.key_id.is_some();
                    status.warnings.clone_from(&taken.warnings);
                    record.preferred = Some(self.0.node_id.clone());
                    record.lacking_code = if taken.manifest.missing_code_count > 0 {
                        record.lacking_code.saturating_add(1)
                    } else {
                        0
                    };
                }
                Err(error) => {
                    let why = explain(error, &claimed.destination);
                    status.last_error = Some(format!("node {node}: {why}"));
                }
            }
            record.claim = None;
            Ok(record)
        };
        match self.update(change).await {
            Ok(_) | Err(Error::ClaimLost) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn take(&self, claimed: &BackupStatus, began_at: u64) -> Result<PendingBackup, Error> {
        let destination = Location::parse("destination", &claimed.destination, &self.0.s3)?;
        let (series, lineage) = Box::pin(self.series_for_backup(&destination, claimed)).await?;
        let previous = claimed.location.as_deref().unwrap_or_default();
        // Errors are left to the backup itself, and to pruning.
        let is_lost = Box::pin(series.has_lost(previous)).await.unwrap_or(false);
        let mut outcome = Box::pin(self.write_backup(&series, lineage, began_at)).await;
        if is_lost && let Ok(taken) = &mut outcome {
            let warning = format!("the previous backup {previous} has disappeared or is truncated");
            taken.warnings.push(warning);
        }
        if outcome
            .as_ref()
            .is_err_and(|error| !matches!(error, Error::ClaimLost))
            && let Err(error) = Box::pin(self.free_space(&series)).await
        {
            tracing::warn!(%destination, %error, "pruning after a failed backup failed");
        }
        outcome
    }

    async fn free_space(&self, series: &Series) -> Result<(), Error> {
        let record = self.renew_claim().await?;
        // Backups that lack code must not displace the newest one that has all of it.
        let retention =
            Retention::of(&record.status).with_recent_min(record.lacking_code.saturating_add(1));
        series.prune_after_failure(retention).await
    }

    async fn write_backup(
        &self,
        series: &Series,
        lineage: Lineage,
        began_at: u64,
    ) -> Result<PendingBackup, Error> {
        let key = self.key().await?;
        let draft = series.draft(
            &*self.0.source,
            &self.0.cluster,
            lineage,
            began_at,
            key.as_ref(),
        );
        let mut draft = Box::pin(draft).await?;
        // Confirm the claim. A node that took over may have removed files of this draft, and `prune` would remove that
        // node's files.
        let retention = Retention::of(&self.renew_claim().await?.status);
        Box::pin(self.record_backup_time(began_at)).await?;
        draft.manifest.write(&draft.location).await?;
        if let Err(error) = Box::pin(series.prune(retention)).await {
            let warning = format!("old backups or unused code were not removed: {error}");
            draft.warnings.push(warning);
        }
        Ok(draft)
    }

    /// Renews the claim until it is lost, or may have been.
    async fn hold_claim(&self, mut renewed_at: Instant) -> Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            let began = Instant::now();
            let expiry = renewed_at + CLAIM_VALID;
            if began >= expiry {
                return expired();
            }
            match timeout_at(expiry, self.renew_claim()).await {
                Ok(Ok(_)) => renewed_at = began,
                Ok(Err(Error::ClaimLost)) => return Error::ClaimLost,
                Ok(Err(_)) => {}
                Err(_) => return expired(),
            }
        }
    }

    async fn renew_claim(&self) -> Result<Record, Error> {
        self.update(|known| self.own(known)).await
    }

    /// The record, if this node has the claim.
    fn own(&self, known: Option<Record>) -> Result<Record, Error> {
        let own = known.filter(|record| record.claim.as_ref() == Some(&self.0.node_id));
        own.ok_or(Error::ClaimLost)
    }
}

/// Drains the watch even while a backup runs, so that its buffer does not fill up.
async fn notify_changes(mut follower: Follower, changed: &Notify) {
    loop {
        follower.next().await;
        changed.notify_one();
    }
}

async fn notify_machine_changes(mut machines: watch::Receiver<Machines>, changed: &Notify) {
    while machines.changed().await.is_ok() {
        changed.notify_one();
    }
}

/// The time until the next backup.
pub(super) fn due_in(record: &Record, now_ms: u64) -> Duration {
    let status = &record.status;
    let last = status.last_attempt_at;
    let Some(last) = last.filter(|_| status.served >= status.requested) else {
        return Duration::ZERO;
    };
    let mut interval = status.every_ms;
    // Missing code is retried only once. If it is permanently lost, more retries would push all older backups out of
    // `keep`.
    if status.last_error.is_some() || record.lacking_code == 1 {
        interval = interval.min(RETRY_AFTER_MS);
    }
    // A time far in the future is from a wrong clock, and must not stop the backups.
    if last.abs_diff(now_ms) >= interval {
        return Duration::ZERO;
    }
    Duration::from_millis(last.saturating_add(interval) - now_ms)
}

fn expired() -> Error {
    let why = format!(
        "the node could not renew its backup lock in the config store within {CLAIM_VALID:?}"
    );
    Error::Unavailable(why)
}

fn log_outcome(outcome: &Result<PendingBackup, Error>, destination: &str) {
    match outcome {
        Ok(taken) => {
            let location = &taken.location;
            tracing::info!(%location, bytes = taken.manifest.bytes(), "backup taken");
            for warning in &taken.warnings {
                tracing::warn!(%location, %warning, "backup has a warning");
            }
        }
        Err(Error::ClaimLost) => tracing::info!(destination, "backup abandoned"),
        Err(error) => tracing::error!(destination, %error, "backup failed"),
    }
}
