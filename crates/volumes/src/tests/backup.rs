//! Retries and pruning after failed backups.

use std::time::Duration;

use protocol::Space;
use serde_json::json;
use support::clock::now_ms;

use super::destination::SNAPSHOTS_MAX;
use super::fixture::{Cluster, GROUP};
use super::store::Fault;
use crate::records::BackupState;
use crate::schedule::is_due;

#[tokio::test(start_paused = true)]
async fn retries_back_off_from_the_end_of_the_failed_backup() {
    let cluster = Cluster::start().await;
    for (every_minutes, delays) in [
        (120, [5, 10, 20, 40, 80, 120, 120]),
        (1, [1, 2, 4, 8, 16, 32, 60]),
    ] {
        cluster.schedule(every_minutes, 7).await;
        cluster.table.lock().fails_snapshots = true;
        for minutes in delays {
            cluster.back_up("data").await.unwrap_err();
            assert_retry_after(&cluster, minutes).await;
        }
        // A success resets the backoff.
        cluster.table.lock().fails_snapshots = false;
        cluster.back_up("data").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn failed_manual_backup_is_not_retried_immediately() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.table.lock().fails_snapshots = true;
    let begin = cluster.nodes[0].begin_backup(Space::default_space(), "data".parse().unwrap());
    cluster.wait_for(begin.await.unwrap()).await.unwrap_err();
    assert_retry_after(&cluster, 5).await;

    // Another manual attempt does not extend the delay.
    let first_failure_ms = cluster.table.lock().snapshot_failed_at_ms;
    let begin = cluster.nodes[0].begin_backup(Space::default_space(), "data".parse().unwrap());
    cluster.wait_for(begin.await.unwrap()).await.unwrap_err();
    cluster.table.lock().snapshot_failed_at_ms = first_failure_ms;
    assert_retry_after(&cluster, 5).await;
}

#[tokio::test(start_paused = true)]
async fn scheduled_backup_waits_until_the_store_accepts_writes() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    *cluster.store.fault.lock() = Some(Fault {
        after_commits: 0,
        is_applied: false,
        outage: Duration::ZERO,
    });
    cluster.back_up("data").await.unwrap_err();
    assert_eq!(backup_numbers(&cluster, "data").await, [1]);
    cluster.back_up("data").await.unwrap();
    assert_eq!(backup_numbers(&cluster, "data").await, [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn lower_keep_frees_a_full_destination() {
    let cluster = Cluster::start().await;
    for _ in 0..SNAPSHOTS_MAX {
        cluster.back_up("data").await.unwrap();
    }
    for (keep, expected) in [(7, vec![3, 2, 1]), (1, vec![3])] {
        cluster.schedule(360, keep).await;
        let error = cluster.back_up("data").await.unwrap_err();
        assert!(error.contains("no space left"), "{error}");
        for name in GROUP {
            assert_eq!(backup_numbers(&cluster, name).await, expected);
        }
    }
    cluster.restore("data", json!({}), true).await.unwrap();
    cluster.back_up("data").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn partial_backup_does_not_displace_the_newest_complete_one() {
    let cluster = cluster_with_two_backups().await;
    *cluster.destination.unwritable.lock() = Some("/wal/");
    cluster.back_up("data").await.unwrap_err();
    assert_eq!(backup_numbers(&cluster, "data").await, [3, 2]);
    assert_eq!(backup_numbers(&cluster, "wal").await, [2]);
    cluster
        .restore("data", json!({"backup": 2}), true)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn backup_with_missing_snapshot_does_not_displace_an_intact_one() {
    let cluster = cluster_with_two_backups().await;
    let volume = cluster.volume("wal").await;
    let (repository, marker) = cluster.nodes[0]
        .markers(&volume.space, &volume.name, 1)
        .await
        .unwrap()
        .remove(0);
    repository
        .0
        .join("snapshots")
        .join(&marker.backup.snapshot)
        .remove()
        .await
        .unwrap();
    cluster.table.lock().fails_snapshots = true;
    cluster.back_up("data").await.unwrap_err();
    cluster
        .restore("data", json!({"backup": 1}), true)
        .await
        .unwrap();
}

/// Takes two backups, and then lowers `keep` to 1.
async fn cluster_with_two_backups() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.back_up("data").await.unwrap();
    cluster.schedule(360, 1).await;
    cluster
}

async fn backup_numbers(cluster: &Cluster, name: &str) -> Vec<u64> {
    let backups = cluster.nodes[0]
        .list_backups(Space::default_space(), name.parse().unwrap())
        .await
        .unwrap();
    backups.iter().map(|backup| backup.number).collect()
}

async fn assert_retry_after(cluster: &Cluster, minutes: u64) {
    let schedule = cluster.nodes[0]
        .backups()
        .unwrap()
        .status()
        .await
        .unwrap()
        .unwrap();
    let states = BackupState::read_all(&*cluster.store).await.unwrap();
    assert_eq!(states.len(), GROUP.len());
    let delay_ms = minutes * 60_000;
    let too_early = cluster.table.lock().snapshot_failed_at_ms + delay_ms - 1;
    for state in states.values() {
        assert!(
            !is_due(state, 0, &schedule, too_early),
            "due before {minutes} minutes"
        );
        assert!(
            is_due(state, 0, &schedule, now_ms() + delay_ms),
            "not due after {minutes} minutes"
        );
    }
}
