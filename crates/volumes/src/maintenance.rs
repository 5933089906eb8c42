//! Periodic tasks on each node. Once the node has the recovery key, they do not query the store while the cluster has no volumes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::Volume;
use support::clock::now_ms;
use support::failure_log::FailureSummary;
use support::maintenance::{Task, TaskStatus};
use support::{Pace, periodic};
use tokio::time::{Instant, sleep, timeout};

use crate::meters::Meters;
use crate::reachability::PROBE_TIMEOUT;
use crate::reconcile::is_reconciled;
use crate::records::BackupState;
use crate::schedule::is_due;
use crate::service::disk_of;
use crate::{Error, Volumes};

const INTERVAL: Duration = Duration::from_secs(2);
const METERS_INTERVAL: Duration = Duration::from_secs(30);
const PASSWORD_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node looks whether the backups of its volumes are still in the destination.
const AUDIT_INTERVAL: Duration = Duration::from_mins(1);

impl Volumes {
    /// Registers unknown disks, takes due backups and updates the gauges until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        let meters = Meters::default();
        let audited_at = Mutex::new(Instant::now());
        let audit_status = TaskStatus::new(Task::BackupAudit);
        tokio::join!(
            Box::pin(self.fetch_password_once()),
            repeat("reconcile", INTERVAL, || Box::pin(
                self.reconcile_if_needed()
            )),
            repeat("backup", INTERVAL, || Box::pin(
                self.take_due_backups(&audited_at, &audit_status)
            )),
            repeat("metrics", METERS_INTERVAL, || Box::pin(
                self.refresh(&meters)
            )),
        );
    }

    /// Copies the cluster's password, if it has one, so that this machine can recover the cluster from a backup.
    async fn fetch_password_once(&self) {
        while !matches!(self.password_record().await, Ok(None)) && self.password().await.is_err() {
            sleep(PASSWORD_RETRY_INTERVAL).await;
        }
    }

    async fn reconcile_if_needed(&self) -> Result<(), Error> {
        let disks = self.local_disks().await?;
        let registered = self.registered();
        if disks.iter().all(|disk| is_reconciled(disk, &registered)) {
            return Ok(());
        }
        self.reconcile().await
    }

    async fn take_due_backups(
        &self,
        audited_at: &Mutex<Instant>,
        audit_status: &TaskStatus,
    ) -> Result<(), Error> {
        let mut own = self.registered();
        own.retain(|volume| volume.node_id == self.args.node_id);
        if own.is_empty() {
            audit_status.clear();
            return Ok(());
        }
        let Some(schedule) = self.backups()?.status().await? else {
            audit_status.clear();
            return Ok(());
        };
        let disks = self.local_disks().await?;
        let mut statuses = BackupState::read_all(&*self.args.store).await?;
        let mut incomplete = Vec::new();
        if audited_at.lock().elapsed() >= AUDIT_INTERVAL {
            *audited_at.lock() = Instant::now();
            let audit = self.find_incomplete(&own, &statuses, &mut incomplete);
            let result = timeout(PROBE_TIMEOUT, Box::pin(audit))
                .await
                .unwrap_or_else(|_| {
                    Err(Error::Unreachable(format!(
                        "the backup destination did not respond within {PROBE_TIMEOUT:?}"
                    )))
                });
            audit_status.observe(&result);
            if let Err(error) = result {
                tracing::warn!(%error, "audit of volume backups failed, retrying");
            }
        }
        own.sort_by_key(|volume| self.functions_of(std::slice::from_ref(volume)).is_empty());
        for volume in own {
            let key = BackupState::key(&volume);
            let status = statuses.remove(&key).unwrap_or_default();
            // The backup reports the loss, and replaces the lost ones. After a group's backup, its inventories have changed.
            let has_lost_backups = incomplete.contains(&(key, status.inventory.newest()));
            // The backups of other spaces must not wait for a long move.
            let is_busy = self
                .operations
                .pending()
                .iter()
                .any(|(space, ..)| *space == volume.space);
            if !is_busy
                && disk_of(&disks, &volume).is_some()
                && (has_lost_backups || is_due(&status, volume.created_at_ms, &schedule, now_ms()))
            {
                let operation =
                    self.operations
                        .begin(&self.args.node_id, &volume.space, &volume.name)?;
                operation
                    .run(Box::pin(self.run_backup(&operation, false)))
                    .await;
                statuses = BackupState::read_all(&*self.args.store).await?;
            }
        }
        Ok(())
    }

    /// Adds the key and the newest backup number of each volume that has lost backups to `found`.
    async fn find_incomplete(
        &self,
        volumes: &[Volume],
        statuses: &BTreeMap<String, BackupState>,
        found: &mut Vec<(String, u64)>,
    ) -> Result<(), Error> {
        let series = self.backup_directories(None).await?.remove(0);
        for volume in volumes {
            let key = BackupState::key(volume);
            // A failing backup is retried with its own backoff.
            if let Some(BackupState {
                inventory,
                error: None,
                ..
            }) = statuses.get(&key)
                && !inventory.find_missing(&series, volume).await?.is_empty()
            {
                found.push((key, inventory.newest()));
            }
        }
        Ok(())
    }

    async fn refresh(&self, meters: &Meters) -> Result<(), Error> {
        let mut volumes = self.registered();
        let peers = self.live_peers();
        if !volumes.is_empty() {
            // Copies the password to a node that has just joined. If the password is lost, backups report the error.
            let _ = self.password().await;
        }
        volumes.retain(|volume| !peers.contains(&volume.node_id));
        meters.set(&self.views(volumes).await?);
        Ok(())
    }
}

async fn repeat<F: Future<Output = Result<(), Error>>>(
    task: &str,
    interval: Duration,
    step: impl Fn() -> F,
) {
    periodic(
        Task::Volumes,
        Pace::Pause(interval),
        step,
        |error, FailureSummary { times, seconds }| {
            tracing::warn!(task, %error, times, seconds, "maintenance of volumes failed, retrying");
        },
    )
    .await;
}
