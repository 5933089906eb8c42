//! Keeps the memory of etcd from growing with large values that are long deleted.
//!
//! etcd keeps the last thousands of entries of its log in memory, whatever their size, and has no option to limit that. So after
//! large entries, the leader's node writes as many that change nothing.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use config::etcd::Member;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};

use super::Agent;
use crate::etcd::process::SNAPSHOT_ENTRIES;

/// etcd keeps 5,000 entries before its last snapshot, for members that lag.
const KEPT_ENTRIES: u64 = 5000 + SNAPSHOT_ENTRIES;
/// A file of the log has 64 MB. With fewer entries than this, those in memory would take more than two such files.
const FILE_ENTRIES_MIN: u64 = KEPT_ENTRIES / 2;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Concurrent writes share a sync of the disk.
const WRITES_MAX: usize = 32;
const PADDING_TIMEOUT: Duration = Duration::from_secs(60);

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

/// The index at which the last full file has left the memory, if its entries are large.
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
    // The key does not exist, so the revision stays, and no watch gets an event.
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
