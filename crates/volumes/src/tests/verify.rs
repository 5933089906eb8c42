//! Checks after backups, damaged repositories, and backups that disappear.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use protocol::Space;
use protocol::api::BackupIntegrity::{self, Suspect, Unchecked, Verified};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::fixture::{Cluster, GROUP, tick};

const DAMAGE: &str = "Pack ID does not match, want a2, got 5f";

#[tokio::test(start_paused = true)]
async fn damaged_repository_is_kept_and_the_backup_is_repeated_beside_it() {
    let cluster = Cluster::start().await;
    cluster.schedule(360, 1).await;
    cluster.back_up("data").await.unwrap();
    let damaged = cluster.repository("wal").await;
    fs::write(damaged.join("check-fails"), DAMAGE).unwrap();
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.repository("wal").await, damaged.with_extension("2"));
    assert_eq!(cluster.problems("wal").await, ["damaged"]);
    assert!(cluster.problems("data").await.is_empty());

    cluster.back_up("data").await.unwrap();
    assert_eq!(
        integrity(&cluster, "wal").await,
        [(4, Verified), (2, Suspect), (1, Suspect)]
    );
    assert_eq!(damaged.join("snapshots").read_dir().unwrap().count(), 2);
    cluster.restore("data", json!({}), true).await.unwrap();

    fs::remove_dir_all(damaged).unwrap();
    cluster.back_up("data").await.unwrap();
    assert!(cluster.problems("wal").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn destination_that_damages_every_repository_does_not_fill_up() {
    let cluster = Cluster::start().await;
    cluster.back_up("dropped").await.unwrap();
    let first = cluster.repository("dropped").await;
    for expected in [true, true, false] {
        let newest = cluster.repository("dropped").await;
        fs::write(newest.join("check-fails"), DAMAGE).unwrap();
        assert_eq!(cluster.back_up("dropped").await.is_ok(), expected);
    }
    assert!(!first.with_extension("4").exists());
    assert_eq!(cluster.problems("dropped").await, ["failed", "damaged"]);
}

#[tokio::test(start_paused = true)]
async fn repository_that_no_password_can_open_is_replaced() {
    for defect in ["empty config", "lost key", "corrupt key"] {
        let cluster = Cluster::start().await;
        cluster.back_up("dropped").await.unwrap();
        let first = cluster.repository("dropped").await;
        if defect == "empty config" {
            fs::write(first.join("config"), "").unwrap();
        } else {
            fs::remove_file(first.join("keys/key")).unwrap();
        }
        if defect == "corrupt key" {
            fs::write(first.join("keys").join("0".repeat(64)), "garbage").unwrap();
        }
        cluster.back_up("dropped").await.unwrap();
        assert_eq!(
            cluster.repository("dropped").await,
            first.with_extension("2"),
            "{defect}"
        );
        assert_eq!(cluster.problems("dropped").await, ["damaged"], "{defect}");
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_marker_stops_neither_backups_nor_restores_for_long() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    let marker = cluster.repository("data").await.join("hearth/000001.json");
    fs::write(marker, "").unwrap();
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.problems("data").await, ["damaged"]);
    cluster.restore("data", json!({}), true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failing_checks_are_reported_and_spare_the_newest_verified_backup() {
    let cluster = Cluster::start().await;
    cluster.schedule(360, 1).await;
    cluster.back_up("data").await.unwrap();
    let fault = cluster.repository("wal").await.join("check-fails");
    fs::write(&fault, "i/o timeout\nFatal: repository contains errors").unwrap();
    for _ in 0..3 {
        cluster.back_up("data").await.unwrap();
    }
    assert_eq!(cluster.problems("wal").await, ["unverified"]);
    for name in GROUP {
        assert_eq!(
            integrity(&cluster, name).await,
            [(4, Unchecked), (1, Verified)]
        );
    }

    fs::remove_file(fault).unwrap();
    cluster.back_up("data").await.unwrap();
    assert_eq!(integrity(&cluster, "wal").await, [(5, Verified)]);
    assert!(cluster.problems("wal").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn restore_interrupts_a_check() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    let repository = cluster.repository("data").await;
    fs::write(repository.join("check-hangs"), "").unwrap();
    let begin = cluster.nodes[0].begin_backup(Space::default_space(), "data".parse().unwrap());
    let backup = begin.await.unwrap();
    until(async || {
        fs::read_to_string(repository.join("checks"))
            .unwrap()
            .lines()
            .count()
            == 2
    })
    .await;
    cluster.restore("data", json!({}), true).await.unwrap();
    cluster.wait_for(backup).await.unwrap();
    assert_eq!(
        integrity(&cluster, "data").await,
        [(2, Unchecked), (1, Verified)]
    );
    assert!(cluster.problems("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn backups_that_disappear_are_reported_until_they_return() {
    let cluster = Cluster::start().await;
    cluster.schedule(360, 2).await;
    for _ in 0..3 {
        cluster.back_up("data").await.unwrap();
    }
    assert!(
        cluster.problems("data").await.is_empty(),
        "pruning is no loss"
    );
    let repository = cluster.repository("data").await;
    let unmounted = cluster.destination.root.join("unmounted");
    support::files::rename(&repository, &unmounted).unwrap();
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.problems("data").await, ["disappeared"]);
    assert!(cluster.problems("wal").await.is_empty());

    for directory in ["hearth", "snapshots"] {
        for file in unmounted.join(directory).read_dir().unwrap() {
            let file = file.unwrap();
            fs::copy(
                file.path(),
                repository.join(directory).join(file.file_name()),
            )
            .unwrap();
        }
    }
    // The fake repository is full now, but the audit comes first.
    cluster.back_up("data").await.unwrap_err();
    cluster.back_up("data").await.unwrap();
    assert!(cluster.problems("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_destination_is_no_loss() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster
        .set_schedule(json!({"destination": "s3://other"}))
        .await;
    cluster.back_up("data").await.unwrap();
    assert!(cluster.problems("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn emptied_destination_is_noticed_and_refilled_between_scheduled_backups() {
    let cluster = Cluster::start().await;
    for name in ["data", "dropped"] {
        cluster.back_up(name).await.unwrap();
    }
    fs::remove_dir_all(cluster.destination.root.join("bucket")).unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&cluster.nodes[0]).run());
    until(async || integrity(&cluster, "dropped").await == [(2, Verified)]).await;
    for name in GROUP {
        assert_eq!(integrity(&cluster, name).await, [(2, Verified)]);
        assert_eq!(cluster.problems(name).await, ["disappeared"]);
    }
}

async fn integrity(cluster: &Cluster, name: &str) -> Vec<(u64, BackupIntegrity)> {
    let backups = cluster.backups(name).await;
    backups
        .iter()
        .map(|backup| (backup.number, backup.integrity))
        .collect()
}

/// Waits for a condition that depends on the fake restic.
async fn until(holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_mins(10);
    while !holds().await {
        assert!(Instant::now() < deadline, "the condition never held");
        tick().await;
    }
}
