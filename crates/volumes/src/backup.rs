//! Backs up a function's volumes. Runs on the node that stores them.

use std::sync::Arc;

use backups::Location;
use bytesize::ByteSize;
use protocol::api::VolumeBackup;
use protocol::time::duration_ms;
use protocol::{Space, Volume, VolumeName};
use support::clock::now_ms;

use crate::operations::Operation;
use crate::peers::Request;
use crate::records::{BackupState, Records};
use crate::repository::{Marker, ROOT, Repository, find_markers, prune_after_failure};
use crate::restic::Restic;
use crate::schedule::Attempt;
use crate::service::{disk_of, sized_for_content};
use crate::{Error, Volumes};

/// Once a space has backups of this many deleted volumes, only scheduled backups create new repositories.
const DELETED_MAX: usize = 16;
/// The number of peers that check whether they can read a new backup.
const WITNESSES_MAX: usize = 4;

impl Volumes {
    pub(crate) async fn markers(
        &self,
        space: &Space,
        name: &VolumeName,
        max: usize,
    ) -> Result<Vec<(Repository, Marker)>, Error> {
        find_markers(&self.backups()?.directories().await?, space, name, max).await
    }

    pub(crate) async fn run_backup(
        &self,
        operation: &Arc<Operation>,
        is_manual: bool,
    ) -> Result<(), Error> {
        let _permit = if is_manual {
            self.manual_backups.acquire().await.ok()
        } else {
            None
        };
        let store = &*self.args.store;
        let schedule = self
            .backups()?
            .status()
            .await?
            .ok_or(backups::Error::NotScheduled)?;
        let records = Records::read(store).await?;
        let disks = self.local_disks().await?;
        let volume = records.require(&operation.space, &operation.name)?;
        if disk_of(&disks, volume).is_none() {
            return Err(Error::Conflict(format!(
                "node {} has no data for volume {}",
                self.node_name(),
                volume.name
            )));
        }
        if is_manual {
            self.limit_repositories(&records, volume).await?;
        } else {
            // Check that the store accepts writes. An attempt that cannot be recorded stays due, and would freeze the
            // function again within seconds.
            BackupState::update(store, volume, |_| {}).await?;
        }
        let mut group = self.mounted_group(&records, volume).await?;
        group.retain(|volume| disk_of(&disks, volume).is_some());
        let began_at_ms = now_ms();
        let outcome = Box::pin(self.take_backup(operation, &group, schedule.keep, is_manual)).await;
        let attempt = Attempt {
            is_manual,
            began_at_ms,
            finished_at_ms: now_ms(),
            error: outcome.as_ref().err().map(ToString::to_string),
        };
        for volume in &group {
            BackupState::update(store, volume, |status| attempt.record(status, &schedule)).await?;
        }
        if outcome.is_err()
            && let Err(error) = Box::pin(self.free_space(&group, schedule.keep)).await
        {
            tracing::warn!(space = %volume.space, volume = %volume.name, %error, "pruning after a failed volume backup failed");
        }
        outcome
    }

    async fn free_space(&self, group: &[Volume], keep: u32) -> Result<(), Error> {
        let series = self.backups()?.directories().await?;
        prune_after_failure(&series[0], group, &self.password().await?, keep).await
    }

    async fn take_backup(
        &self,
        operation: &Arc<Operation>,
        group: &[Volume],
        keep: u32,
        is_manual: bool,
    ) -> Result<(), Error> {
        operation.step("opening the repository", 0);
        let series = self.backups()?.directories().await?;
        let password = self.password_or_new().await?;
        let number = next_number(&series, group).await?;
        let mut repositories = Vec::new();
        for volume in group {
            let repository = Repository::new(&series[0], &volume.space, &volume.name);
            repositories.push((repository.open(&password).await?, repository));
        }
        operation.step("taking a snapshot", 0);
        let ids: Vec<_> = group.iter().map(|volume| volume.disk.clone()).collect();
        let mut snapshot = self.disks()?.snapshot(&ids).await?;
        let taken_at = now_ms();
        let pause_ms = duration_ms(snapshot.pause);
        let disks = self.local_disks().await?;
        let mut markers = Vec::new();
        for (volume, (restic, repository)) in group.iter().zip(&repositories) {
            operation.step(
                format!("saving {}", volume.name),
                disk_of(&disks, volume).map_or(0, |disk| disk.used_bytes),
            );
            let archive = operation.count(snapshot.archives.remove(0));
            let (snapshot, bytes) = restic.save(archive, self.node_name()).await?;
            markers.push(Marker {
                backup: VolumeBackup {
                    number,
                    taken_at,
                    bytes,
                    pause_ms,
                    is_manual,
                    repository: repository.0.to_string(),
                    snapshot,
                },
                volume: sized_for_content(volume, &disks),
                group: group.iter().map(|volume| volume.name.clone()).collect(),
            });
        }
        for (marker, (_, repository)) in markers.iter().zip(&repositories) {
            repository.write_marker(marker).await?;
        }
        operation.step("removing old backups", 0);
        for (marker, (restic, repository)) in markers.iter().zip(&repositories) {
            self.finish_backup(operation, marker, (restic, repository), keep)
                .await?;
        }
        Ok(())
    }

    /// Checks that other nodes could restore a backup, removes old ones, and records it.
    async fn finish_backup(
        &self,
        operation: &Operation,
        marker: &Marker,
        (restic, repository): (&Restic, &Repository),
        keep: u32,
    ) -> Result<(), Error> {
        let Marker { backup, volume, .. } = marker;
        let mut peers = self.live_peers();
        peers.truncate(WITNESSES_MAX);
        let request = Request::FindsBackup {
            space: volume.space.clone(),
            name: volume.name.clone(),
            snapshot: backup.snapshot.clone(),
        };
        let found: Vec<bool> = self.ask_each(&peers, &request).await;
        let is_unshared = !found.is_empty() && !found.contains(&true);
        let prune_error = repository
            .prune(restic, keep)
            .await
            .err()
            .map(|error| error.to_string());
        operation.record_backup(backup);
        operation.note(format!(
            "backup {} of volume {} has {}; writes paused for {} ms",
            backup.number,
            volume.name,
            ByteSize(backup.bytes),
            backup.pause_ms
        ));
        let record = |status: &mut BackupState| {
            status.last = Some(backup.clone());
            status.is_unshared = is_unshared;
            status.prune_error = prune_error;
        };
        BackupState::update(&*self.args.store, volume, record).await
    }

    /// Backups outlive their volume, so a member could otherwise fill the destination.
    async fn limit_repositories(&self, records: &Records, volume: &Volume) -> Result<(), Error> {
        let directory = self.backups()?.directories().await?[0]
            .join(ROOT)
            .join(volume.space.as_str());
        let names: Vec<VolumeName> = directory
            .directories()
            .await?
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect();
        let deleted = names
            .iter()
            .filter(|name| records.find(&volume.space, name).is_none())
            .count();
        if deleted < DELETED_MAX || names.contains(&volume.name) {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "{directory} contains backups of {deleted} deleted volumes, expected fewer than {DELETED_MAX}: ask an admin to remove some"
        )))
    }
}

async fn next_number(series: &[Location], group: &[Volume]) -> Result<u64, Error> {
    let mut last = 0;
    for series in series {
        for volume in group {
            let numbers = Repository::new(series, &volume.space, &volume.name)
                .numbers()
                .await?;
            last = numbers
                .first()
                .map_or(last, |(number, _)| last.max(*number));
        }
    }
    Ok(last.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use protocol::api::BackupStatus;

    use super::*;
    use crate::schedule::is_due;

    #[test]
    fn backups_follow_schedule_requests_and_failures() {
        const MINUTE: u64 = 60_000;
        let schedule = BackupStatus {
            destination: "/b".into(),
            every_ms: 60 * MINUTE,
            requested: 2,
            served: 2,
            last_attempt_at: Some(MINUTE),
            ..BackupStatus::default()
        };
        let taken = || BackupState {
            destination: "/b".into(),
            attempted_at_ms: 100 * MINUTE,
            served: 2,
            ..BackupState::default()
        };
        let failed = || BackupState {
            error: Some("full".into()),
            ..taken()
        };
        for (status, created, now, expected) in [
            (taken(), 0, 159, false),
            (taken(), 0, 160, true),
            (taken(), 0, 10, true),
            (failed(), 0, 104, false),
            (failed(), 0, 105, true),
            (
                BackupState {
                    served: 1,
                    ..taken()
                },
                0,
                101,
                true,
            ),
            (
                BackupState {
                    destination: "/a".into(),
                    ..taken()
                },
                0,
                101,
                true,
            ),
            (BackupState::default(), 0, 1, true),
            (BackupState::default(), 2, 6, false),
            (BackupState::default(), 2, 7, true),
        ] {
            assert_eq!(
                is_due(&status, created * MINUTE, &schedule, now * MINUTE),
                expected,
                "{status:?} at {now}"
            );
        }
    }
}
