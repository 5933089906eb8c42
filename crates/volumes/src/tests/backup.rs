//! Retries, queueing and pruning of backups.

use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::Space;
use serde_json::json;
use support::clock::now_ms;
use tokio::time::Instant;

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
    assert_eq!(cluster.backup_numbers("data").await, [1]);
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.backup_numbers("data").await, [2, 1]);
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
            assert_eq!(cluster.backup_numbers(name).await, expected);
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
    assert_eq!(cluster.backup_numbers("data").await, [3, 2]);
    assert_eq!(cluster.backup_numbers("wal").await, [2]);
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
        .markers(&volume.space, &volume.name, None, 1)
        .await
        .unwrap()
        .remove(0);
    repository
        .location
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

#[tokio::test(start_paused = true)]
async fn outage_of_the_destination_fails_the_backup_and_frees_the_queue() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.destination.is_down.store(true, Ordering::SeqCst);
    let began = Instant::now();
    let error = cluster.back_up("data").await.unwrap_err();
    assert!(
        error.contains("destination has been unavailable"),
        "{error}"
    );
    assert!(began.elapsed() < Duration::from_secs(65));
    assert_eq!(cluster.problems("data").await, ["failed"]);

    cluster.destination.is_down.store(false, Ordering::SeqCst);
    cluster.back_up("data").await.unwrap();
    assert!(cluster.problems("data").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn repeated_request_joins_the_queued_operation() {
    let cluster = Cluster::start().await;
    let node = &cluster.nodes[0];
    let volume = cluster.volume("data").await;
    let earlier = node
        .operations
        .begin(&volume.node_id, &volume.space, &volume.name)
        .unwrap();
    let mut queued = Vec::new();
    let work = async {
        for _ in 0..10 {
            queued.push(
                node.begin_backup(volume.space.clone(), volume.name.clone())
                    .await?,
            );
        }
        Ok(())
    };
    earlier.run(Box::pin(work)).await;
    assert_eq!(queued.len(), 10);
    cluster.wait_for(queued.remove(9)).await.unwrap();
    assert_eq!(cluster.backup_numbers("data").await, [1]);
}

#[tokio::test(start_paused = true)]
async fn daily_backup_outlives_keep() {
    let cluster = Cluster::start().await;
    cluster
        .set_schedule(json!({"destination": "s3://bucket", "keep": 1, "keepDaily": 3}))
        .await;
    cluster.back_up("data").await.unwrap();
    for name in GROUP {
        let volume = cluster.volume(name).await;
        let markers = cluster.nodes[0]
            .markers(&volume.space, &volume.name, None, 1)
            .await;
        let (repository, mut marker) = markers.unwrap().remove(0);
        marker.backup.taken_at = 0;
        repository.write_marker(&marker).await.unwrap();
    }
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.backup_numbers("wal").await, [2, 1]);
    cluster
        .restore("data", json!({"backup": 1}), true)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_volume_keeps_the_last_backup_of_a_deleted_namesake_for_30_days() {
    const DAY_MS: u64 = 24 * 3_600_000;
    for (age_days, expected) in [(29, vec![4, 2]), (30, vec![4])] {
        let cluster = cluster_with_two_backups().await;
        let mut volume = cluster.volume("data").await;
        volume.created_at_ms = now_ms() - age_days * DAY_MS;
        cluster.table.lock().disks.remove(&volume.disk);
        cluster.table.lock().insert(&volume, "empty\n".to_owned());
        cluster.put(&volume).await;
        cluster.back_up("data").await.unwrap();
        cluster.back_up("data").await.unwrap();
        for name in GROUP {
            assert_eq!(cluster.backup_numbers(name).await, expected, "{name}");
        }
        if expected.contains(&2) {
            let restored = cluster.restore("data", json!({"backup": 2}), true).await;
            restored.unwrap();
            assert!(cluster.content("data").await.starts_with("data\n"));
        }
    }
}

/// Takes two backups, and then lowers `keep` to 1.
async fn cluster_with_two_backups() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.back_up("data").await.unwrap();
    cluster.schedule(360, 1).await;
    cluster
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

#[tokio::test(start_paused = true)]
async fn recovery_key_that_an_admin_presents_is_kept_by_every_node() {
    let cluster = Cluster::start().await;
    let key = cluster.nodes[0].show_password().await.unwrap();
    let key = key.expose();
    let wrong = cluster.nodes[0].set_password(&"x".repeat(32), false).await;
    assert!(wrong.unwrap_err().to_string().contains("not the cluster's"));
    cluster.nodes[0].set_password(key, false).await.unwrap();
    for node in &cluster.nodes {
        assert_eq!(node.password_files.all().await, [key]);
    }
}
