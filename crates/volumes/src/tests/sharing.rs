//! Operations on volumes that functions share, and what a volume's record says about the starts on it.

use std::collections::BTreeSet;

use protocol::stored::encode;
use protocol::{Function, FunctionId, Space, Volume};
use serde_json::{Value, json};
use support::testing::until;

use super::fixture::{Cluster, tick};

const GROUP: [&str; 3] = ["data", "media", "queue"];

fn id(name: &str) -> FunctionId {
    name.parse().unwrap()
}

/// `db` has `data`, and shares `media` with `tasks`, which has `queue`.
async fn start() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.add_volume("media", &["db", "tasks"]).await;
    cluster.add_volume("queue", &["tasks"]).await;
    cluster.deploy("db", &["data", "media"]).await;
    cluster.deploy("tasks", &["queue", "media"]).await;
    cluster.assert_mounted(&GROUP, 2).await;
    cluster
}

impl Cluster {
    async fn deploy(&self, function: &str, names: &[&str]) {
        let mut volumes = json!({});
        for name in names {
            volumes[name] =
                json!({"path": format!("/{name}"), "sizeMb": 16, "shared": *name == "media"});
        }
        let record =
            json!({"type": "container", "provider": {"image": function}, "volumes": volumes});
        self.put(&Function::parse("default", Some(function), &encode(&record)).unwrap())
            .await;
    }

    /// Waits until exactly the recorded disks of these volumes are mounted, and `media` by this many functions.
    async fn assert_mounted(&self, names: &[&str], sharers: usize) {
        let mut expected = BTreeSet::new();
        for name in names {
            expected.insert(self.volume(name).await.disk);
        }
        let media = self.volume("media").await.disk;
        until("exactly the recorded disks are mounted", || {
            let table = self.table.lock();
            let mounted = table.disks.iter().filter(|(_, disk)| disk.is_in_use());
            mounted.map(|(id, _)| id).eq(&expected) && table.disks[&media].writers.len() == sharers
        })
        .await;
        assert!(!self.table.lock().had_two_writers);
    }

    async fn move_to(&self, name: &str, node: &str) {
        let begin = self.nodes[0].begin_move(
            Space::default_space(),
            name.parse().unwrap(),
            Some(node.into()),
        );
        self.wait_for(begin.await.unwrap()).await.unwrap();
    }

    async fn edit(&self, name: &str, edit: impl FnOnce(&mut Volume)) {
        let mut volume = self.volume(name).await;
        edit(&mut volume);
        self.put(&volume).await;
    }
}

#[tokio::test(start_paused = true)]
async fn functions_move_together_and_keep_every_write() {
    let cluster = start().await;
    cluster.move_to("queue", "n2").await;
    cluster.assert_mounted(&GROUP, 2).await;
    for name in GROUP {
        assert_eq!(cluster.volume(name).await.node_name, "n2", "{name}");
        let content = cluster.content(name).await;
        let writes = cluster.table.lock().writes.clone();
        for (_, line) in writes.iter().filter(|(volume, _)| volume == name) {
            assert!(content.contains(line), "{name} lost {line}");
        }
    }
    assert_eq!(cluster.volume("wal").await.node_name, "n1");
}

#[tokio::test(start_paused = true)]
async fn function_that_stops_sharing_stays_behind() {
    let cluster = start().await;
    cluster.deploy("db", &["data"]).await;
    cluster.assert_mounted(&GROUP, 1).await;
    let views = cluster.nodes[0].list(None).await.unwrap();
    let view = views
        .iter()
        .find(|view| view.name.as_str() == "media")
        .unwrap();
    assert_eq!(view.function_id, Some(id("tasks")));
    assert!(view.shared_with.is_empty());
    assert_eq!(view.grouped_with, ["queue".parse().unwrap()]);

    cluster.back_up("media").await.unwrap();
    assert_eq!(cluster.backup_numbers("queue").await, [1]);
    assert!(cluster.backups("data").await.is_empty());
    cluster.move_to("media", "n2").await;
    assert_eq!(cluster.volume("queue").await.node_name, "n2");
    assert_eq!(cluster.volume("data").await.node_name, "n1");
}

#[tokio::test(start_paused = true)]
async fn restore_of_another_functions_volume_needs_confirmation() {
    let cluster = start().await;
    cluster.back_up("media").await.unwrap();
    let before = cluster.records().await.volumes;
    for name in GROUP {
        let error = cluster.restore(name, json!({}), true).await.unwrap_err();
        for listed in [
            "data (of db)",
            "media (of db and tasks)",
            "queue (of tasks)",
            "--yes",
        ] {
            assert!(error.contains(listed), "{error}");
        }
    }
    let copy = json!({"newName": "copy"});
    cluster.restore("media", copy, true).await.unwrap();
    assert_eq!(cluster.volume("copy").await.users().count(), 0);

    let is_replaced = async |name| {
        let disk = cluster.volume(name).await.disk;
        before.iter().all(|volume| volume.disk != disk)
    };
    assert!(!is_replaced("media").await);
    let confirmed = json!({"replaceOthers": true});
    cluster.restore("media", confirmed, true).await.unwrap();
    for name in GROUP {
        assert!(is_replaced(name).await, "{name}");
    }
    cluster.assert_mounted(&GROUP, 2).await;

    // Now the only unshared volume belongs to the function of the named one.
    cluster.deploy("tasks", &["media"]).await;
    cluster.restore("data", json!({}), true).await.unwrap();
    cluster.assert_mounted(&["data", "media"], 2).await;
}

#[tokio::test(start_paused = true)]
async fn resize_restarts_all_functions_of_a_shared_volume() {
    let cluster = start().await;
    let disk = cluster.volume("media").await.disk;
    let writers = || cluster.table.lock().disks[&disk].writers.clone();
    let before = writers();
    cluster
        .edit("media", |volume| volume.shared_resizes = Some(1))
        .await;
    until("both functions have a new instance", || {
        let now = writers();
        now.len() == 2 && now.keys().all(|instance| !before.contains_key(instance))
    })
    .await;
    cluster.assert_mounted(&GROUP, 2).await;
}

#[tokio::test(start_paused = true)]
async fn inherited_hostname_follows_moves_and_backups() {
    let cluster = Cluster::start().await;
    let disk = cluster.volume("data").await.disk;
    let inherited = json!({"db": "0123456789ab"});
    let hostnames = async |name| json!(cluster.volume(name).await.hostnames);
    let label = serde_json::from_value(inherited.clone()).unwrap();
    cluster
        .table
        .lock()
        .disks
        .get_mut(&disk)
        .unwrap()
        .label
        .hostnames = label;
    cluster.nodes[0].reconcile().await.unwrap();
    assert_eq!(hostnames("data").await, inherited);
    cluster.back_up("data").await.unwrap();
    cluster.move_to("data", "n2").await;
    assert_eq!(hostnames("data").await, inherited);
    cluster.move_to("data", "n1").await;

    // A new cluster knows the name only from the backup.
    cluster
        .edit("data", |volume| volume.hostnames.clear())
        .await;
    for disk in cluster.table.lock().disks.values_mut() {
        disk.label.hostnames.clear();
    }
    for (options, name) in [(json!({}), "data"), (json!({"newName": "copy"}), "copy")] {
        cluster.restore("data", options, true).await.unwrap();
        assert_eq!(hostnames(name).await, inherited, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn functions_that_start_at_once_create_one_disk_and_finish_their_first_start() {
    let cluster = Cluster::start().await;
    let mut media = cluster.volume("dropped").await;
    media.name = "media".parse().unwrap();
    media.disk = protocol::DiskId::random();
    media.is_initialized = false;
    media.first_starts = [id("tasks"), id("web")].into();
    media.set_users(media.first_starts.clone());
    cluster.put(&media).await;
    tokio::join!(
        cluster.deploy("web", &["media"]),
        cluster.deploy("tasks", &["media"])
    );
    for _ in 0..100 {
        if cluster.volume("media").await.first_starts.is_empty() {
            break;
        }
        tick().await;
    }
    let stored: Value = json!(cluster.volume("media").await);
    assert_eq!(
        (&stored["isInitialized"], &stored["firstStarts"]),
        (&json!(true), &Value::Null)
    );
    cluster.assert_mounted(&["data", "wal", "media"], 2).await;
}
