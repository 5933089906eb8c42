//! Removes the old backups of a function's volumes.
//!
//! A failed attempt may have written markers for only some of the volumes, and a snapshot may have disappeared. Such a
//! backup cannot be restored, so it must not displace an older, complete one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use backups::Retention;
use config::settings::Secret;
use protocol::api::{BackupIntegrity, BackupStatus};
use protocol::{Volume, VolumeName};
use support::clock::now_ms;

use crate::Error;
use crate::inventory::BackupId;
use crate::repository::{Listing, Marker, Repository};
use crate::restic::Repack;
use crate::target::Target;

/// For how long after its creation a volume keeps the last backups of deleted volumes that had its name.
const PREDECESSOR_KEEP_MS: u64 = 30 * 24 * 3_600_000;
/// Limits those backups, because a member could otherwise fill the destination by recreating a volume.
const PREDECESSORS_MAX: usize = 5;

/// The number and time of each backup that has both its marker and its snapshot, by volume.
type IntactBackups<'a> = BTreeMap<&'a VolumeName, BTreeSet<(u64, u64)>>;

/// Applies the schedule's retention to each target, even if it fails for another.
pub(crate) async fn prune(
    targets: &[Target<'_>],
    schedule: &BackupStatus,
    password: &Secret,
    repack: Repack,
) -> Result<(), Error> {
    let mut intact = IntactBackups::new();
    let mut contents = Vec::new();
    for target in targets {
        let intact = intact.entry(&target.volume.name).or_default();
        for retired in &target.retired {
            read_markers(retired, intact).await?;
        }
        let content = read_markers(&target.repository, intact).await;
        contents.push(target.retire_if_damaged(content).await?);
    }
    // The volumes of a backup are restored together, so all of them keep it.
    let mut protected = BTreeSet::new();
    for (target, (markers, listing)) in targets.iter().zip(&contents) {
        protected.extend(predecessor_backups(target.volume, markers, listing));
    }
    let mut outcome = Ok(());
    for (target, (markers, listing)) in targets.iter().zip(contents) {
        let (kept, expired) = select(markers, &intact, &protected, schedule);
        let pruned = remove(target, &listing, &kept, &expired, password, repack).await;
        outcome = outcome.and(pruned);
    }
    outcome
}

async fn read_markers(
    repository: &Repository,
    intact: &mut BTreeSet<(u64, u64)>,
) -> Result<(Vec<Marker>, Listing), Error> {
    let markers = repository.markers(u64::MAX, usize::MAX).await?;
    let listing = repository.list().await?;
    for Marker { backup, .. } in &markers {
        if listing.contains(&backup.into()) {
            intact.insert((backup.number, backup.taken_at));
        }
    }
    Ok((markers, listing))
}

/// Returns the number and time of the last backup of each deleted volume that had this volume's name, because it may be the
/// only copy of that data. The largest are preferred, so that empty volumes cannot displace one with data.
fn predecessor_backups(volume: &Volume, markers: &[Marker], listing: &Listing) -> Vec<(u64, u64)> {
    if now_ms().saturating_sub(volume.created_at_ms) >= PREDECESSOR_KEEP_MS {
        return Vec::new();
    }
    // The creation time identifies a volume, because moves and restores change its disk.
    let mut seen = BTreeSet::from([volume.created_at_ms]);
    let mut last: Vec<_> = markers
        .iter()
        .filter(|marker| listing.contains(&BackupId::from(&marker.backup)))
        .filter(|marker| seen.insert(marker.volume.created_at_ms))
        .map(|marker| &marker.backup)
        .collect();
    last.sort_by_key(|backup| Reverse(backup.bytes));
    last.iter()
        .take(PREDECESSORS_MAX)
        .map(|backup| (backup.number, backup.taken_at))
        .collect()
}

/// Splits markers, newest first, into those to keep and the rest.
fn select(
    markers: Vec<Marker>,
    intact: &IntactBackups<'_>,
    protected: &BTreeSet<(u64, u64)>,
    schedule: &BackupStatus,
) -> (Vec<Marker>, Vec<Marker>) {
    let mut scheduled = Retention::of(schedule);
    let mut manual = Retention::new(schedule.keep, 0, 0);
    let mut has_verified = false;
    markers
        .into_iter()
        .partition(|Marker { backup, group, .. }| {
            let retention = if backup.is_manual {
                &mut manual
            } else {
                &mut scheduled
            };
            let id = (backup.number, backup.taken_at);
            let is_protected = protected.contains(&id);
            // A volume that the function no longer mounts is not needed for a restore.
            let mut members = group.iter().filter_map(|name| intact.get(name));
            if !members.all(|intact| intact.contains(&id)) {
                return retention.wants_recent() || is_protected;
            }
            let is_newest_verified = !has_verified && backup.integrity == BackupIntegrity::Verified;
            has_verified |= is_newest_verified;
            retention.keeps(backup.taken_at) || is_newest_verified || is_protected
        })
}

async fn remove(
    target: &Target<'_>,
    listing: &Listing,
    kept: &[Marker],
    expired: &[Marker],
    password: &Secret,
    repack: Repack,
) -> Result<(), Error> {
    let ids = kept.iter().map(|marker| BackupId::from(&marker.backup));
    let present: Vec<_> = ids.filter(|id| listing.contains(id)).collect();
    // A faulty destination may list no markers, which must not remove every snapshot.
    if present.is_empty() {
        return Ok(());
    }
    // The backups of an unchanged volume share a snapshot.
    let kept_snapshots = BTreeSet::from_iter(present.iter().map(|id| &id.1)).len();
    let has_others = listing.snapshot_count() > kept_snapshots;
    target
        .update(|state| {
            // A backup that has disappeared since the audit stays listed, so that the next one reports it.
            let backups = &mut state.inventory.backups;
            backups.retain(|id| !listing.contains(id));
            backups.extend(present);
        })
        .await?;
    for marker in expired {
        target
            .repository
            .remove_marker(marker.backup.number)
            .await?;
    }
    if !has_others {
        return Ok(());
    }
    let snapshots: Vec<_> = kept
        .iter()
        .map(|marker| marker.backup.snapshot.clone())
        .collect();
    let restic = target.open(password).await?;
    target
        .retire_if_damaged(restic.retain(&snapshots, repack).await)
        .await
}
