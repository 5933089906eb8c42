//! Backups of volumes that have not changed.

use std::fs;

use serde_json::json;

use super::fixture::{Cluster, GROUP};

async fn cluster_with_backup() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.table.lock().has_fingerprints = true;
    cluster.back_up("data").await.unwrap();
    cluster
}

async fn write_to(cluster: &Cluster, name: &str) {
    let disk = cluster.volume(name).await.disk;
    let mut table = cluster.table.lock();
    table.disks.get_mut(&disk).unwrap().content += "more\n";
}

/// Takes a backup, and returns the volumes that it has read.
async fn back_up(cluster: &Cluster) -> Vec<&'static str> {
    let mut before = Vec::new();
    for name in GROUP {
        before.push(cluster.backups(name).await.remove(0));
    }
    cluster.back_up("data").await.unwrap();
    let mut read = Vec::new();
    for (name, before) in GROUP.into_iter().zip(before) {
        let backup = cluster.backups(name).await.remove(0);
        assert!(backup.number > before.number);
        read.extend((backup.snapshot != before.snapshot).then_some(name));
    }
    read
}

#[tokio::test(start_paused = true)]
async fn unchanged_volume_is_not_read_and_restores_after_its_first_backup_is_pruned() {
    let cluster = cluster_with_backup().await;
    cluster.schedule(360, 1).await;
    assert!(back_up(&cluster).await.is_empty());
    write_to(&cluster, "wal").await;
    assert_eq!(back_up(&cluster).await, ["wal"]);
    assert_eq!(cluster.backup_numbers("data").await, [3]);

    let saved = cluster.content("data").await;
    write_to(&cluster, "data").await;
    cluster.restore("data", json!({}), true).await.unwrap();
    let restored = cluster.content("data").await;
    assert!(restored.starts_with(&saved) && !restored.contains("more"));
    assert_eq!(back_up(&cluster).await, GROUP);
}

#[tokio::test(start_paused = true)]
async fn volume_that_changes_during_the_snapshot_of_another_is_read_too() {
    let cluster = cluster_with_backup().await;
    write_to(&cluster, "wal").await;
    cluster.table.lock().writes_before_snapshot = true;
    assert_eq!(back_up(&cluster).await, GROUP);
}

#[tokio::test(start_paused = true)]
async fn unchanged_volume_is_read_if_its_snapshot_has_disappeared() {
    let cluster = cluster_with_backup().await;
    let snapshots = cluster.repository("data").await.join("snapshots");
    fs::remove_file(snapshots.join(&cluster.backups("data").await[0].snapshot)).unwrap();
    cluster.back_up("data").await.unwrap();
    let newest = &cluster.backups("data").await[0];
    assert!(snapshots.join(&newest.snapshot).exists());
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_removed_with_the_last_backup_that_shares_it() {
    let cluster = cluster_with_backup().await;
    cluster.schedule(360, 2).await;
    write_to(&cluster, "data").await;
    let snapshots = cluster.repository("data").await.join("snapshots");
    for expected in [2, 1] {
        cluster.back_up("data").await.unwrap();
        assert_eq!(fs::read_dir(&snapshots).unwrap().count(), expected);
    }
}
