use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use store::MemoryStore;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::runner::{TAKEOVER_AFTER, due_in};
use super::*;
use crate::testing::{FakeSource, RECOVERY_KEY, no_s3};

/// A node, which dies when it is dropped.
struct Node {
    backups: Backups,
    source: Arc<FakeSource>,
    machines: watch::Sender<Machines>,
    has_old_peer: Arc<AtomicBool>,
    _task: JoinSet<()>,
}

impl Node {
    async fn start(name: &str, store: &Arc<MemoryStore>) -> Self {
        let node = Self::start_without_key(name, store);
        node.backups.set_recovery_key(RECOVERY_KEY).await.unwrap();
        node
    }

    fn start_without_key(name: &str, store: &Arc<MemoryStore>) -> Self {
        let has_old_peer = Arc::new(AtomicBool::new(false));
        let is_mixed = Arc::clone(&has_old_peer);
        let source = Arc::new(FakeSource::default());
        source.set("snapshot", &[]);
        let machines = watch::Sender::new(Machines::default());
        let backups = Backups::new(Args {
            store: Arc::clone(store) as _,
            source: Arc::clone(&source) as _,
            s3: no_s3(),
            cluster: "test".to_owned(),
            node_id: name.parse().unwrap(),
            node_name: name.to_owned(),
            machines: machines.subscribe(),
            encryption_support: EncryptionSupport(Box::new(move || {
                !is_mixed.load(Ordering::Relaxed)
            })),
        });
        let mut task = JoinSet::new();
        task.spawn(backups.clone().run());
        Self {
            backups,
            source,
            machines,
            has_old_peer,
            _task: task,
        }
    }

    /// Tells the node that `n2` is the only machine.
    fn remove_others(&self, generation: Option<u64>) {
        let names = vec!["n2".to_owned()];
        self.machines.send_replace(Machines { names, generation });
    }

    async fn until(&self, holds: impl Fn(&BackupStatus) -> bool) -> BackupStatus {
        let deadline = Instant::now() + TAKEOVER_AFTER * 3;
        loop {
            let status = self.backups.status().await.unwrap().unwrap();
            if holds(&status) {
                return status;
            }
            assert!(Instant::now() < deadline, "{status:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn back_up(&self) -> BackupStatus {
        let requested = self.backups.request().await.unwrap().requested;
        self.until(|status| status.served >= requested).await
    }
}

fn schedule(dir: &TempDir) -> BackupSchedule {
    BackupSchedule {
        destination: dir.path().join("backups").display().to_string(),
        every_ms: None,
        keep: None,
        keep_daily: None,
        keep_weekly: None,
    }
}

#[tokio::test(start_paused = true)]
async fn one_node_takes_the_backups_until_it_dies() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let first = Node::start("n1", &store).await;
    let second = Node::start("n2", &store).await;
    second.backups.schedule(&schedule(&dir)).await.unwrap();
    first.until(|status| status.node.is_some()).await;
    let status = first.back_up().await;
    assert_eq!(status.node.as_deref(), Some("n2"));
    assert!(status.location.unwrap().contains("/backup-000002-"));

    drop(second);
    assert_eq!(first.back_up().await.node.as_deref(), Some("n1"));
    let second = Node::start("n2", &store).await;
    assert_eq!(second.back_up().await.node.as_deref(), Some("n1"));
}

#[tokio::test(start_paused = true)]
async fn slow_backup_keeps_its_claim_and_that_of_a_dead_node_is_taken_over() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let first = Node::start("n1", &store).await;
    let second = Node::start("n2", &store).await;
    first.source.set("snapshot", &["endless"]);
    first.backups.schedule(&schedule(&dir)).await.unwrap();
    let later = Instant::now() + TAKEOVER_AFTER * 2;
    let status = second.until(|_| Instant::now() > later).await;
    assert_eq!(status.running_on.as_deref(), Some("n1"));
    assert_eq!(status.last_attempt_at, None);

    drop(first);
    let status = second.until(|status| status.node.is_some()).await;
    assert_eq!(status.node.as_deref(), Some("n2"));
    assert_eq!(status.running_on, None);
}

#[tokio::test(start_paused = true)]
async fn backup_of_a_removed_node_is_taken_over_at_once() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let first = Node::start("n1", &store).await;
    let second = Node::start("n2", &store).await;
    first.source.set("snapshot", &["endless"]);
    first.backups.schedule(&schedule(&dir)).await.unwrap();
    second.until(|status| status.running_on.is_some()).await;

    drop(first);
    let removed_at = Instant::now();
    second.remove_others(None);
    second
        .until(|status| status.running_on.as_deref() != Some("n1"))
        .await;
    assert!(removed_at.elapsed() < TAKEOVER_AFTER / 2);
}

#[tokio::test(start_paused = true)]
async fn finished_rotation_is_followed_by_one_backup() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let node = Node::start("n2", &store).await;
    node.remove_others(Some(1));
    node.backups.schedule(&schedule(&dir)).await.unwrap();
    for (generation, number) in [(Some(1), 1), (None, 1), (Some(2), 2), (Some(2), 2)] {
        node.remove_others(generation);
        let later = Instant::now() + TAKEOVER_AFTER;
        let status = node.until(|_| Instant::now() > later).await;
        let location = status.location.unwrap();
        assert!(
            location.contains(&format!("/backup-00000{number}-")),
            "{location}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn status_record_has_the_last_error_and_ends_with_the_schedule() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let node = Node::start("n1", &store).await;
    let schedule = schedule(&dir);
    node.source.set("", &[]);
    node.backups.schedule(&schedule).await.unwrap();
    node.until(|status| status.last_error.is_some()).await;
    let entry = store.get("backups/status").await.unwrap().unwrap();
    let record: Value = serde_json::from_slice(&entry.value).unwrap();
    assert_eq!(record["everyMs"], 21_600_000);
    assert_eq!(record.get("lastSuccessAt"), Some(&Value::Null));
    assert_eq!(record["lastError"], "node n1: etcd is down");
    assert_eq!(record["destination"], schedule.destination.as_str());

    node.source.set("snapshot", &["lost"]);
    let status = node.back_up().await;
    assert!(status.last_success_at.is_some() && status.last_error.is_none());
    assert_eq!((status.warnings.len(), status.missing_code_count), (1, 1));

    node.backups.unschedule().await.unwrap();
    assert_eq!(store.get("backups/status").await.unwrap(), None);
    let refused = node.backups.request().await;
    assert_matches!(refused, Err(Error::NotScheduled));
    node.backups.schedule(&schedule).await.unwrap();
    let status = node.until(|status| status.node.is_some()).await;
    assert!(status.location.unwrap().contains("/backup-000002-"));
}

#[tokio::test(start_paused = true)]
async fn backup_that_lacks_code_is_repeated_early_once() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let node = Node::start("n1", &store).await;
    node.backups.schedule(&schedule(&dir)).await.unwrap();
    node.until(|status| status.node.is_some()).await;
    for (code, minutes) in [("lost", 5), ("lost", 360), ("a", 360), ("lost", 5)] {
        node.source.set("snapshot", &[code]);
        let taken_at = node.back_up().await.last_success_at.unwrap();
        let entry = store.get(STATUS_KEY).await.unwrap().unwrap();
        let record: Record = entry.decode().unwrap();
        assert_eq!(due_in(&record, taken_at).as_secs(), minutes * 60, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_backup_applies_a_lower_keep_and_spares_the_newest_good_backup() {
    for (code, loses_snapshot, expected) in [
        ("a", false, [false, false, true]),
        ("a", true, [false, true, true]),
        ("lost", false, [false, true, true]),
    ] {
        let dir = TempDir::new().unwrap();
        let node = Node::start("n1", &Arc::new(MemoryStore::new())).await;
        let mut schedule = schedule(&dir);
        node.backups.schedule(&schedule).await.unwrap();
        let first = node.until(|status| status.node.is_some()).await;
        let second = node.back_up().await;
        node.source.set("snapshot", &[code]);
        let third = node.back_up().await;
        let paths =
            [first, second, third].map(|status| std::path::PathBuf::from(status.location.unwrap()));
        if loses_snapshot {
            std::fs::remove_file(paths[2].join("etcd.db.age")).unwrap();
        }

        node.source.set("", &[]);
        schedule.keep = Some(1);
        node.backups.schedule(&schedule).await.unwrap();
        assert!(node.back_up().await.last_error.is_some());
        assert_eq!(paths.map(|path| path.exists()), expected, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn daily_backup_outlives_keep_until_the_tier_is_set_to_zero() {
    let dir = TempDir::new().unwrap();
    let node = Node::start("n1", &Arc::new(MemoryStore::new())).await;
    let with_daily = |keep_daily| BackupSchedule {
        keep: Some(1),
        keep_daily,
        ..schedule(&dir)
    };
    let error = node.backups.schedule(&with_daily(Some(1001))).await;
    assert!(error.unwrap_err().to_string().contains("keepDaily is 1001"));
    node.backups.schedule(&with_daily(Some(3))).await.unwrap();
    let first = node.until(|status| status.node.is_some()).await;
    let file = format!("{}/manifest.json", first.location.unwrap());
    let mut manifest: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    manifest["takenAtMs"] = 0.into();
    std::fs::write(&file, manifest.to_string()).unwrap();
    for (keep_daily, is_kept) in [(None, true), (Some(0), false)] {
        node.backups
            .schedule(&with_daily(keep_daily))
            .await
            .unwrap();
        node.back_up().await;
        assert_eq!(std::fs::exists(&file).unwrap(), is_kept);
    }
}

#[tokio::test(start_paused = true)]
async fn backup_warns_if_the_previous_one_has_disappeared() {
    let dir = TempDir::new().unwrap();
    let node = Node::start("n1", &Arc::new(MemoryStore::new())).await;
    node.backups.schedule(&schedule(&dir)).await.unwrap();
    node.until(|status| status.node.is_some()).await;
    std::fs::remove_dir_all(dir.path().join("backups")).unwrap();
    let warnings = node.back_up().await.warnings;
    assert!(warnings[0].contains("has disappeared"), "{warnings:?}");
    assert!(node.back_up().await.warnings.is_empty());
}

#[tokio::test(start_paused = true)]
async fn copy_is_found_by_destination_cluster_directory_or_backup() {
    let dir = TempDir::new().unwrap();
    let node = Node::start("n1", &Arc::new(MemoryStore::new())).await;
    let schedule = schedule(&dir);
    node.backups.schedule(&schedule).await.unwrap();
    let taken = node.until(|status| status.node.is_some()).await;
    node.backups.unschedule().await.unwrap();
    let backup = taken.location.unwrap();
    let (series, _) = backup.rsplit_once('/').unwrap();
    for from in [schedule.destination.as_str(), series, backup.as_str()] {
        let found = node.backups.directories_in(from).await.unwrap();
        assert_eq!(found[0].to_string(), series);
    }
    let empty = dir.path().join("empty").display().to_string();
    let found = node.backups.directories_in(&empty).await;
    assert_matches!(found, Err(Error::NoBackup(_)));
}

#[tokio::test(start_paused = true)]
async fn restored_cluster_keeps_the_backups_of_the_original() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let node = Node::start("n1", &store).await;
    let schedule = BackupSchedule {
        keep: Some(1),
        ..schedule(&dir)
    };
    node.backups.schedule(&schedule).await.unwrap();
    let original = node.until(|status| status.node.is_some()).await;

    node.source.0.lock().etcd_id = 2;
    node.back_up().await;
    let restored = node.back_up().await.location.unwrap();
    assert!(restored.contains("/backup-000002-"), "{restored}");
    let original = std::path::PathBuf::from(original.location.unwrap());
    assert!(original.join("manifest.json").exists());
    let s3 = no_s3();
    let into = dir.path().join("into");
    let fetched = Box::pin(crate::fetch(
        &schedule.destination,
        &s3,
        &[RECOVERY_KEY],
        &into,
        &into,
    ))
    .await;
    assert!(fetched.unwrap().snapshot_origin.starts_with(&restored));
}

#[tokio::test(start_paused = true)]
async fn store_that_is_restored_with_the_same_id_keeps_the_newer_backups() {
    // If only the status is behind, a node stopped between writing a backup and reporting it.
    for (keys, is_restored) in [
        (&[STATUS_KEY, SERIES_KEY][..], true),
        (&[STATUS_KEY][..], false),
    ] {
        let dir = TempDir::new().unwrap();
        let store = Arc::new(MemoryStore::new());
        let node = Node::start("n1", &store).await;
        let schedule = BackupSchedule {
            keep: Some(1),
            ..schedule(&dir)
        };
        node.backups.schedule(&schedule).await.unwrap();
        node.until(|status| status.node.is_some()).await;
        let mut snapshot = Vec::new();
        for key in keys {
            snapshot.push(store.get(key).await.unwrap().unwrap());
        }
        node.back_up().await;
        let newer = node.back_up().await.location.unwrap();

        for entry in snapshot {
            store.put(&entry.key, entry.value, None).await.unwrap();
        }
        node.back_up().await;
        let last = node.back_up().await.location.unwrap();
        assert_eq!(std::fs::exists(&newer).unwrap(), is_restored);
        let (found, _) = crate::newest_backup(&schedule.destination, &no_s3())
            .await
            .unwrap();
        assert_eq!(found, last);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_schedule_is_refused_with_its_cause() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let node = Node::start("n1", &store).await;
    std::fs::write(dir.path().join("backups"), "a file").unwrap();
    for (every_ms, keep, expected) in [
        (Some(1000), None, "everyMs is 1000, expected"),
        (None, Some(0), "keep is 0, expected"),
        (None, None, "backups is not a directory"),
        (None, None, "ReadWritePaths="),
    ] {
        let schedule = BackupSchedule {
            every_ms,
            keep,
            ..schedule(&dir)
        };
        let error = node.backups.schedule(&schedule).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(node.backups.status().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn first_schedule_needs_the_recovery_key() {
    let dir = TempDir::new().unwrap();
    let node = Node::start_without_key("n1", &Arc::new(MemoryStore::new()));
    let rejected = node.backups.schedule(&schedule(&dir)).await;
    assert_matches!(rejected, Err(Error::KeyNotTaken));
    assert_eq!(node.backups.status().await.unwrap(), None);

    node.backups.set_recovery_key(RECOVERY_KEY).await.unwrap();
    node.backups.schedule(&schedule(&dir)).await.unwrap();
    let first = node.until(|status| status.node.is_some()).await;
    assert!(first.is_encrypted);
    node.backups.set_recovery_key(RECOVERY_KEY).await.unwrap();
    assert_eq!(node.backups.status().await.unwrap(), Some(first));
}

#[tokio::test(start_paused = true)]
async fn existing_schedule_is_encrypted_once_the_key_is_taken_and_all_nodes_are_upgraded() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(MemoryStore::new());
    let record = serde_json::json!({"destination": schedule(&dir).destination, "everyMs": EVERY_MS_DEFAULT, "keep": 7});
    let put = store.put(STATUS_KEY, record.to_string().into(), None);
    put.await.unwrap();
    let node = Node::start_without_key("n1", &store);
    node.backups.schedule(&schedule(&dir)).await.unwrap();
    assert!(!node.back_up().await.is_encrypted);

    node.has_old_peer.store(true, Ordering::Relaxed);
    node.backups.set_recovery_key(RECOVERY_KEY).await.unwrap();
    let status = node.back_up().await;
    assert!(!status.is_encrypted);
    let manifest = std::fs::read(format!("{}/manifest.json", status.location.unwrap())).unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&manifest).unwrap()["format"],
        1
    );

    node.has_old_peer.store(false, Ordering::Relaxed);
    node.until(|status| status.is_encrypted).await;
    node.has_old_peer.store(true, Ordering::Relaxed);
    node.backups.set_recovery_key("another key").await.unwrap();
    assert!(node.back_up().await.is_encrypted);
}

#[test]
fn backup_is_due_after_its_interval_a_failure_or_a_request() {
    const MINUTE: u64 = 60_000;
    for (last, has_failed, requested, minutes) in [
        (None, false, 0, 0),
        (Some(999), false, 0, 59),
        (Some(940), false, 0, 0),
        (Some(999), true, 0, 4),
        (Some(999), false, 1, 0),
        (Some(1001), false, 0, 61),
        (Some(5000), false, 0, 0),
    ] {
        let status = BackupStatus {
            every_ms: 60 * MINUTE,
            last_attempt_at: last.map(|minute: u64| minute * MINUTE),
            last_error: has_failed.then(String::new),
            requested,
            ..BackupStatus::default()
        };
        let expected = Duration::from_millis(minutes * MINUTE);
        let record = Record {
            status,
            ..Record::default()
        };
        assert_eq!(due_in(&record, 1000 * MINUTE), expected, "{record:?}");
    }
}
