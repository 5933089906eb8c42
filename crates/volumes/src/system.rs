//! Tests with the real restic on the `PATH`, whose messages decide what counts as damage.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use protocol::api::BackupIntegrity;
use serde_json::json;
use tempfile::TempDir;

use crate::tests::fixture::Cluster;

/// The volume that is backed up alone.
const VOLUME: &str = "dropped";

#[tokio::test]
async fn backup_after_changed_bytes_restores() {
    assert_recovers("data", |file| rewrite(file, |bytes| bytes[20] ^= 1)).await;
}

#[tokio::test]
async fn backup_after_a_truncated_pack_restores() {
    assert_recovers("data", |file| rewrite(file, |bytes| bytes.truncate(50))).await;
}

#[tokio::test]
async fn long_backup_after_other_damage_restores() {
    for directory in ["index", "snapshots", "config"] {
        assert_recovers(directory, |file| rewrite(file, |bytes| bytes.truncate(50))).await;
    }
    for directory in ["data", "index", "config"] {
        assert_recovers(directory, |file| fs::remove_file(file).unwrap()).await;
    }
}

#[tokio::test]
async fn unreadable_lock_is_removed_and_is_no_damage() {
    let (cluster, _destination) = start().await;
    let lock = cluster
        .repository(VOLUME)
        .await
        .join("locks")
        .join("a".repeat(64));
    fs::write(&lock, [0; 100]).unwrap();
    cluster.back_up(VOLUME).await.unwrap();
    assert!(!lock.exists());
    assert!(cluster.problems(VOLUME).await.is_empty());
    assert_eq!(cluster.backups(VOLUME).await.len(), 1);
}

/// Takes one backup to a directory.
async fn start() -> (Cluster, TempDir) {
    let destination = TempDir::new().unwrap();
    let cluster = Cluster::start().await;
    cluster
        .set_schedule(json!({"destination": destination.path(), "keep": 1}))
        .await;
    cluster.back_up(VOLUME).await.unwrap();
    (cluster, destination)
}

async fn assert_recovers(part: &str, damage: impl Fn(&Path)) {
    let (cluster, _destination) = start().await;
    damage(&smallest_file(cluster.repository(VOLUME).await.join(part)).unwrap());
    cluster.back_up(VOLUME).await.unwrap();
    assert_eq!(cluster.problems(VOLUME).await, ["damaged"], "{part}");
    assert_eq!(
        cluster.backups(VOLUME).await[0].integrity,
        BackupIntegrity::Verified
    );
    cluster
        .restore(VOLUME, json!({"newName": "copy"}), true)
        .await
        .unwrap();
    assert_eq!(cluster.content("copy").await, "dropped\n");
}

/// Among packs, this is the one with the volume's content, which the next backup reuses without reading it.
fn smallest_file(path: PathBuf) -> Option<PathBuf> {
    if path.is_file() {
        return Some(path);
    }
    let entries = path.read_dir().unwrap();
    let files = entries.filter_map(|entry| smallest_file(entry.unwrap().path()));
    files.min_by_key(|file| file.metadata().unwrap().len())
}

fn rewrite(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
    fs::write(file, bytes).unwrap();
}
