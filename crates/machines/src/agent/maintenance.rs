//! Saves snapshots of this machine's member of etcd, and defragments it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use protocol::api::EtcdRole;
use protocol::time::duration_ms;
use store::etcd::Member;
use support::clock::now_ms;
use tokio::time::{sleep, timeout};

use super::{Agent, TaskLog, blocking};
use crate::etcd::process::QUOTA_BYTES;
use crate::roster::Roster;
use crate::state::State;
use crate::{Error, layout};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_mins(1);
const SNAPSHOTS_KEPT: usize = 3;
/// The least unused space that justifies a defragmentation, during which the member serves no requests.
const RECLAIMED_BYTES_MIN: u64 = 16 << 20;
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) async fn run(agent: Arc<Agent>) {
    let mut failures = TaskLog::new("snapshot or defragmentation of etcd failed");
    let mut last_period = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let state = agent.state();
        let roster = state.roster();
        let Some(own) = agent.own_member().filter(|_| agent.status().is_healthy) else {
            continue;
        };
        let period = agent.defragmentation_period(roster);
        let is_due =
            *last_period.get_or_insert(period) != period && agent.are_voters_healthy(roster).await;
        if is_due {
            last_period = Some(period);
        }
        let failed = |why: String| {
            Error::unreachable(
                format!("cannot defragment etcd: {why}"),
                "check the free space of the data directory",
            )
        };
        let mut outcome = match timeout(DEFRAGMENT_TIMEOUT, reclaim_space(&own, is_due)).await {
            Ok(outcome) => outcome.map_err(|error| failed(error.to_string())),
            Err(error) => Err(failed(error.to_string())),
        };
        // The credentials may have changed during the defragmentation.
        let state = agent.state();
        if !state.roster().is_rotating() {
            outcome = outcome.and(agent.save_snapshot_if_due(&own, &state).await);
        }
        let has_failed = outcome.is_err();
        failures.record(outcome);
        if has_failed {
            sleep(RETRY_DELAY).await;
        }
    }
}

impl Agent {
    /// Saves a snapshot together with the state, because its secrets can only be decrypted with the cluster secret of
    /// that time.
    async fn save_snapshot_if_due(&self, own: &Member, state: &Arc<State>) -> Result<(), Error> {
        let directory = self.layout.snapshots.clone();
        let file = directory.join(layout::file_time() + ".db");
        let state = Arc::clone(state);
        let beside = layout::state_of_snapshot(&file);
        let interval = self.settings.machine.snapshot_interval;
        let prepare = move || {
            let age = prune(&directory).and_then(|at| SystemTime::now().duration_since(at).ok());
            if age.is_some_and(|age| age < interval) {
                return Ok(false);
            }
            layout::create_directory(&directory)?;
            state.save_as(&beside).map(|()| true)
        };
        if blocking(prepare).await? {
            store::etcd::save_snapshot(own, &file).await?;
        }
        Ok(())
    }

    /// Returns the number of the current defragmentation interval. Intervals are staggered across voters.
    fn defragmentation_period(&self, roster: &Roster) -> u64 {
        let interval = duration_ms(self.settings.machine.defragment_interval).max(1);
        let earlier = roster
            .with_role(EtcdRole::Voter)
            .take_while(|machine| machine.key != self.machine.key);
        (now_ms() + earlier.count() as u64 * (interval / 3)) / interval
    }

    async fn are_voters_healthy(&self, roster: &Roster) -> bool {
        let voters: Vec<_> = roster.with_role(EtcdRole::Voter).collect();
        let statuses = self.statuses(voters).await;
        statuses
            .iter()
            .all(|(_, status)| status.as_ref().is_some_and(|status| status.is_healthy))
    }
}

/// Defragments the member if that is due or etcd has reached its quota. A full etcd rejects writes until its alarms are
/// cleared.
async fn reclaim_space(member: &Member, is_due: bool) -> Result<(), etcd_client::Error> {
    let mut maintenance = member.maintenance().await?;
    let status = maintenance.status().await?;
    let size = status.db_size().unsigned_abs();
    let used = status.raft_used_db_size().unsigned_abs();
    let is_full = status
        .errors()
        .iter()
        .any(|error| error.contains("NOSPACE"));
    let unused = size.saturating_sub(used);
    if (is_due && unused >= RECLAIMED_BYTES_MIN.max(used))
        || (is_full && unused >= QUOTA_BYTES / 10)
    {
        maintenance.defragment().await?;
        tracing::info!(bytes_before = size, bytes_after = used, "etcd defragmented");
    } else if is_full && size < QUOTA_BYTES / 10 * 9 {
        // Clear the alarms of removed members too. A member that is still full raises its alarm again.
        for alarm in maintenance
            .alarm(AlarmAction::Get, AlarmType::Nospace, None)
            .await?
            .alarms()
        {
            let mut options = AlarmOptions::new();
            options.with_member(alarm.member_id());
            maintenance
                .alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options))
                .await?;
        }
        tracing::info!("etcd has space again, alarms cleared");
    }
    Ok(())
}

/// Removes all but the newest snapshots, and returns the time of the newest. Files with other names are the operator's.
fn prune(directory: &Path) -> Option<SystemTime> {
    let is_own = |file: &PathBuf| {
        file.file_stem().is_some_and(|stem| {
            stem.len() == layout::file_time().len() && stem.as_encoded_bytes().ends_with(b"Z")
        })
    };
    let files: Vec<PathBuf> = fs::read_dir(directory)
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .filter(is_own)
        .collect();
    let mut kept: Vec<_> = files
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "db"))
        .collect();
    kept.sort_by(|one, other| other.cmp(one));
    kept.truncate(SNAPSHOTS_KEPT);
    for file in files
        .iter()
        .filter(|file| !kept.contains(&&file.with_extension("db")))
    {
        // A leftover file only wastes disk space.
        let _ = fs::remove_file(file);
    }
    fs::metadata(kept.first()?).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_three_snapshots_are_kept_with_their_states() {
        let directory = tempfile::tempdir().unwrap();
        let file = |day: u8| directory.path().join(format!("2030-01-0{day}T000000Z.db"));
        assert_eq!(prune(directory.path()), None);
        for path in (1..=5)
            .flat_map(|day| [file(day), layout::state_of_snapshot(&file(day))])
            .chain([directory.path().join("mine.db")])
        {
            fs::write(path, "").unwrap();
        }
        assert!(prune(directory.path()).is_some());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 7);
        assert!(file(3).exists() && !file(2).exists());
    }
}
