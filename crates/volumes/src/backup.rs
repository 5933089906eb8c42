//! Backs up a group of volumes. Runs on the node that stores them.

use std::collections::BTreeSet;
use std::sync::Arc;

use backups::Location;
use bytesize::ByteSize;
use config::settings::Secret;
use protocol::api::{BackupIntegrity, BackupStatus, VolumeBackup};
use protocol::time::duration_ms;
use protocol::{Space, Volume, VolumeName};
use support::clock::now_ms;

use crate::capture::Content;
use crate::operations::Operation;
use crate::prune::prune;
use crate::reachability::while_reachable;
use crate::records::{BackupState, Records};
use crate::repository::{Marker, ROOT, Repository, find_markers, list_repositories};
use crate::requests::FindBackup;
use crate::restic::{Repack, Restic};
use crate::schedule::Attempt;
use crate::service::{disk_of, sized_for_content};
use crate::target::Target;
use crate::{Error, Volumes};

/// Once a space has backups of this many deleted volumes, only scheduled backups create new repositories.
const DELETED_MAX: usize = 16;
/// The number of peers that check whether they can read a new backup.
const WITNESSES_MAX: usize = 4;

/// One backup of a group of volumes.
struct GroupBackup<'a> {
    volumes: &'a Volumes,
    operation: &'a Arc<Operation>,
    group: &'a [Volume],
    schedule: &'a BackupStatus,
    /// The cluster's directory in the destination, followed by those of its ancestors.
    series: Vec<Location>,
    password: Secret,
    is_manual: bool,
}

impl Volumes {
    /// Returns the directories that hold this cluster's backups, in the destination or in the copy `from`.
    pub(crate) async fn backup_directories(
        &self,
        from: Option<&str>,
    ) -> Result<Vec<Location>, Error> {
        let backups = self.backups()?;
        Ok(match from {
            Some(from) => Box::pin(backups.directories_in(from)).await?,
            None => backups.directories().await?,
        })
    }

    pub(crate) async fn markers(
        &self,
        space: &Space,
        name: &VolumeName,
        from: Option<&str>,
        max: usize,
    ) -> Result<Vec<(Repository, Marker)>, Error> {
        find_markers(&self.backup_directories(from).await?, space, name, max).await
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
        let backup = async {
            Ok(GroupBackup {
                volumes: self,
                operation,
                group: &group,
                schedule: &schedule,
                series: self.backup_directories(None).await?,
                password: self.password_or_new().await?,
                is_manual,
            })
        };
        let (backup, outcome) = match Box::pin(backup).await {
            Ok(backup) => {
                let outcome = while_reachable(&backup.series[0], Box::pin(backup.run())).await;
                (Some(backup), outcome)
            }
            Err(error) => (None, Err(error)),
        };
        let attempt = Attempt {
            is_manual,
            began_at_ms,
            finished_at_ms: now_ms(),
            error: outcome.as_ref().err().map(ToString::to_string),
        };
        for volume in &group {
            BackupState::update(store, volume, |status| attempt.record(status, &schedule)).await?;
        }
        if !matches!(outcome, Ok(()) | Err(Error::Unreachable(_)))
            && let Some(backup) = &backup
            && let Err(error) =
                while_reachable(&backup.series[0], Box::pin(backup.free_space())).await
        {
            tracing::warn!(space = %volume.space, volume = %volume.name, %error, "pruning after a failed volume backup failed");
        }
        outcome
    }

    /// Backups outlive their volume, so a member could otherwise fill the destination.
    async fn limit_repositories(&self, records: &Records, volume: &Volume) -> Result<(), Error> {
        let series = self.backup_directories(None).await?.remove(0);
        let space = &volume.space;
        let listed = while_reachable(&series, Box::pin(list_repositories(&series, space))).await?;
        let names: BTreeSet<_> = listed.into_iter().map(|(name, _)| name).collect();
        let deleted = names
            .iter()
            .filter(|name| records.find(space, name).is_none())
            .count();
        if deleted < DELETED_MAX || names.contains(&volume.name) {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "{series}/{ROOT}/{space} contains backups of {deleted} deleted volumes, expected fewer than {DELETED_MAX}: ask an admin to remove some"
        )))
    }
}

impl GroupBackup<'_> {
    /// Takes the backup, and repeats it if that retires a repository, at most once for each volume.
    async fn run(&self) -> Result<(), Error> {
        let mut repeats = 0;
        loop {
            match Box::pin(self.attempt()).await {
                Err(Error::Damaged(why))
                    if repeats < self.group.len() && !self.operation.is_awaited() =>
                {
                    repeats += 1;
                    self.operation
                        .note(format!("{why}; repeating the backup in a new repository"));
                }
                outcome => return outcome,
            }
        }
    }

    /// Applies the retention after a failure, so that lowering `keep` frees space in a full destination.
    async fn free_space(&self) -> Result<(), Error> {
        let targets = self.targets().await?;
        prune(&targets, self.schedule, &self.password, Repack::Never).await
    }

    async fn targets(&self) -> Result<Vec<Target<'_>>, Error> {
        Target::find_all(&*self.volumes.args.store, &self.series[0], self.group).await
    }

    async fn attempt(&self) -> Result<(), Error> {
        self.operation.step("opening the repository", 0);
        let targets = self.targets().await?;
        let mut last = last_number(&self.series, self.group).await?;
        let mut restics = Vec::new();
        for target in &targets {
            last = last.max(target.audit().await?);
            restics.push(target.open(&self.password).await?);
        }
        let mut markers = Box::pin(self.save(&targets, &restics, last.saturating_add(1))).await?;
        for (target, marker) in targets.iter().zip(&markers) {
            target.repository.write_marker(marker).await?;
        }
        for (target, marker) in targets.iter().zip(&markers) {
            self.record(target, &marker.backup).await?;
        }
        let check = Box::pin(self.check(&targets, &restics, &markers));
        match self.operation.unless_awaited(check).await {
            Some(checked) => Box::pin(self.finish(&targets, &mut markers, checked)).await?,
            None => self.operation.note(
                "the check was left to the next backup, because a restore or move is waiting"
                    .to_owned(),
            ),
        }
        for Marker { backup, volume, .. } in &markers {
            self.operation.record_backup(backup);
            self.operation.note(format!(
                "backup {} of volume {} has {}; writes paused for {} ms",
                backup.number,
                volume.name,
                ByteSize(backup.bytes),
                backup.pause_ms
            ));
        }
        Ok(())
    }

    /// Takes a snapshot of the volumes, and stores it. Returns the markers, which are not written yet.
    async fn save(
        &self,
        targets: &[Target<'_>],
        restics: &[Restic],
        number: u64,
    ) -> Result<Vec<Marker>, Error> {
        let Self {
            volumes,
            operation,
            group,
            ..
        } = *self;
        operation.step("taking a snapshot", 0);
        let capture = volumes
            .saved_disks
            .capture(&*volumes.disks()?, targets)
            .await?;
        let taken_at = now_ms();
        let pause_ms = duration_ms(capture.pause);
        let disks = volumes.local_disks().await?;
        let mut markers = Vec::new();
        for ((target, restic), (content, fingerprint)) in
            targets.iter().zip(restics).zip(capture.contents)
        {
            let volume = target.volume;
            operation.step(
                format!("saving {}", volume.name),
                disk_of(&disks, volume).map_or(0, |disk| disk.used_bytes),
            );
            let (snapshot, bytes) = match content {
                Content::Unchanged(last) => (last.snapshot, last.bytes),
                Content::Archive(archive) => {
                    let saved = restic
                        .save(operation.count(archive), volumes.node_name())
                        .await;
                    target.retire_if_damaged(saved).await?
                }
            };
            if let Some(fingerprint) = fingerprint {
                volumes
                    .saved_disks
                    .record(&volume.disk, (fingerprint, &snapshot), &disks);
            }
            markers.push(Marker {
                backup: VolumeBackup {
                    number,
                    taken_at,
                    bytes,
                    pause_ms,
                    is_manual: self.is_manual,
                    repository: target.repository.location.to_string(),
                    snapshot,
                    integrity: BackupIntegrity::Unchecked,
                },
                volume: sized_for_content(volume, &disks),
                group: group.iter().map(|volume| volume.name.clone()).collect(),
            });
        }
        Ok(markers)
    }

    /// Checks that other nodes could restore a backup, and records it.
    async fn record(&self, target: &Target<'_>, backup: &VolumeBackup) -> Result<(), Error> {
        let mut peers = self.volumes.live_peers();
        peers.truncate(WITNESSES_MAX);
        let request = FindBackup {
            space: target.volume.space.clone(),
            name: target.volume.name.clone(),
            snapshot: backup.snapshot.clone(),
        };
        let answers = self.volumes.ask_each(&peers, &request).await;
        let found: Vec<bool> = answers.into_iter().flatten().collect();
        let record = |state: &mut BackupState| {
            state.last = Some(backup.clone());
            // If no peer could look, the last verdict stands.
            if peers.is_empty() || !found.is_empty() {
                state.is_unshared = !found.is_empty() && !found.contains(&true);
            }
            state.inventory.backups.push(backup.into());
        };
        target.update(record).await
    }

    /// Returns each target's outcome. One failure does not hide damage in the other repositories.
    async fn check(
        &self,
        targets: &[Target<'_>],
        restics: &[Restic],
        markers: &[Marker],
    ) -> Vec<Result<(), Error>> {
        let mut outcomes = Vec::new();
        for ((target, restic), marker) in targets.iter().zip(restics).zip(markers) {
            let step = format!("checking the backups of {}", target.volume.name);
            self.operation.step(step, 0);
            outcomes.push(
                target
                    .check(restic, marker.backup.bytes, self.schedule.every_ms)
                    .await,
            );
        }
        outcomes
    }

    /// Records the outcome of the checks, and removes old backups.
    async fn finish(
        &self,
        targets: &[Target<'_>],
        markers: &mut [Marker],
        checked: Vec<Result<(), Error>>,
    ) -> Result<(), Error> {
        let mut check_errors = Vec::new();
        for outcome in checked {
            check_errors.push(error_unless_damage(outcome)?);
        }
        // The volumes are restored together, so they must agree on the newest verified backup.
        let is_verified = check_errors.iter().all(Option::is_none);
        for ((target, marker), error) in targets.iter().zip(markers).zip(check_errors) {
            if is_verified {
                marker.backup.integrity = BackupIntegrity::Verified;
                target.repository.write_marker(marker).await?;
            }
            if let Some(error) = &error {
                let name = &target.volume.name;
                self.operation.note(format!(
                    "warning: the backup of volume {name} was not verified: {error}"
                ));
            }
            let record = |state: &mut BackupState| {
                state.last = Some(marker.backup.clone());
                state.check_error = error;
            };
            target.update(record).await?;
        }
        self.operation.step("removing old backups", 0);
        let repack = if is_verified {
            Repack::Allowed
        } else {
            Repack::Never
        };
        let error =
            error_unless_damage(prune(targets, self.schedule, &self.password, repack).await)?;
        for target in targets {
            target
                .update(|state| state.prune_error.clone_from(&error))
                .await?;
        }
        Ok(())
    }
}

/// Once a backup is stored, only damage makes it fail. Other errors become findings.
fn error_unless_damage(outcome: Result<(), Error>) -> Result<Option<String>, Error> {
    match outcome {
        Err(damage @ Error::Damaged(_)) => Err(damage),
        outcome => Ok(outcome.err().map(|error| error.to_string())),
    }
}

async fn last_number(series: &[Location], group: &[Volume]) -> Result<u64, Error> {
    let mut last = 0;
    for series in series {
        for volume in group {
            for repository in Repository::find_all(series, &volume.space, &volume.name).await? {
                let numbers = repository.numbers().await?;
                last = last.max(numbers.first().map_or(0, |(number, _)| *number));
            }
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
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
