//! A damaged record never counts as missing, and does not stop the other volumes.

use protocol::{Record, Volume};
use serde_json::json;
use store::Store;

use super::fixture::Cluster;
use crate::records::BackupState;

async fn damage(cluster: &Cluster, key: &str) {
    cluster.store.put(key, "{".into(), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn damaged_records_stop_neither_lists_nor_backups() {
    let cluster = Cluster::start().await;
    damage(&cluster, &cluster.volume("dropped").await.key()).await;
    damage(&cluster, &BackupState::key(&cluster.volume("data").await)).await;
    assert_eq!(cluster.nodes[0].list(None).await.unwrap().len(), 2);
    cluster.back_up("data").await.unwrap();
    assert_eq!(cluster.backup_numbers("data").await, [1]);
    assert!(cluster.nodes[0].names_on("n1").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn disk_with_a_damaged_record_or_tombstone_is_left_alone() {
    for is_tombstone in [false, true] {
        let cluster = Cluster::start().await;
        let volume = cluster.volume("dropped").await;
        let mut key = volume.key();
        if is_tombstone {
            cluster.store.delete(&key, None).await.unwrap();
            key = format!("volume-disks/notes/{}", volume.disk);
        }
        damage(&cluster, &key).await;
        let before = cluster.store.list(Volume::PREFIX).await.unwrap().entries;
        let error = cluster.nodes[0].reconcile().await.unwrap_err();
        assert!(error.to_string().contains(&key), "{error}");
        let after = cluster.store.list(Volume::PREFIX).await.unwrap().entries;
        assert_eq!(after, before);
        assert!(cluster.table.lock().disks.contains_key(&volume.disk));
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_record_blocks_restores_only_in_its_space() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    damage(&cluster, &Volume::key_of("other", "data")).await;
    cluster.restore("data", json!({}), true).await.unwrap();
    let key = cluster.volume("dropped").await.key();
    damage(&cluster, &key).await;
    let error = cluster.restore("data", json!({}), true).await.unwrap_err();
    assert!(error.contains(&key), "{error}");
}
