//! Keeps large, deleted values from accumulating in etcd's memory.
//!
//! etcd keeps the last few thousand Raft log entries in memory regardless of their size, and has no option to limit
//! this. After large entries, the leader's node therefore writes enough no-op entries to push them out.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use store::etcd::Member;
use tokio::time::{sleep, timeout};

use super::Agent;
use crate::etcd::process::SNAPSHOT_ENTRIES;

/// etcd keeps 5,000 entries before its last snapshot, for members that lag.
const KEPT_ENTRIES: u64 = 5000 + SNAPSHOT_ENTRIES;
/// A WAL file holds 64 MB. If it has fewer entries than this, the entries in memory would exceed the size of two files.
const FILE_ENTRIES_MIN: u64 = KEPT_ENTRIES / 2;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Concurrent writes share a sync of the disk.
const WRITES_MAX: usize = 32;
const PADDING_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) async fn run(agent: Arc<Agent>) {
    let mut reached = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let directory = agent.layout.etcd.join("member/wal");
        let listed = tokio::task::spawn_blocking(move || first_indexes(&directory)).await;
        let goal = needed_index(listed.unwrap_or_default()).filter(|goal| *goal != reached);
        let (Some(goal), Some(member)) = (goal, agent.own_member()) else {
            continue;
        };
        match timeout(PADDING_TIMEOUT, Box::pin(pad(&member, goal))).await {
            Ok(Ok(())) => reached = goal,
            outcome => tracing::debug!(
                ?outcome,
                "large entries of etcd's log stay in memory for now"
            ),
        }
    }
}

/// The index of the first entry of each file, whose name is `NUMBER-INDEX.wal` in hexadecimal.
fn first_indexes(directory: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let indexes = files.filter_map(|file| {
        let name = file.file_name().into_string().ok()?;
        u64::from_str_radix(name.strip_suffix(".wal")?.split_once('-')?.1, 16).ok()
    });
    indexes.collect()
}

/// Returns the index at which the last full file's entries have left memory, or `None` if they are small.
fn needed_index(mut first_indexes: Vec<u64>) -> Option<u64> {
    first_indexes.sort_unstable();
    let &[.., full, current] = first_indexes.as_slice() else {
        return None;
    };
    (current - full < FILE_ENTRIES_MIN).then_some(current + KEPT_ENTRIES)
}

async fn pad(member: &Member, goal: u64) -> Result<(), etcd_client::Error> {
    let status = member.maintenance().await?.status().await?;
    if status
        .header()
        .is_none_or(|header| header.member_id() != status.leader())
    {
        return Ok(());
    }
    let missing = goal.saturating_sub(status.raft_index());
    // Deleting a missing key neither changes the revision nor triggers a watch.
    let write = |_| async { member.kv().await?.delete("padding", None).await.map(drop) };
    stream::iter(0..missing)
        .map(write)
        .buffer_unordered(WRITES_MAX)
        .try_collect()
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_file_of_few_entries_needs_padding() {
        let directory = tempfile::tempdir().unwrap();
        let mut goals = Vec::new();
        for (number, index) in [0, 100_000, 100_400].into_iter().enumerate() {
            let name = format!("{number:016x}-{index:016x}.wal");
            std::fs::write(directory.path().join(name), "").unwrap();
            goals.push(needed_index(first_indexes(directory.path())));
        }
        assert_eq!(goals, [None, None, Some(100_400 + KEPT_ENTRIES)]);
    }
}
