//! The disk space and the source of a restore.

use std::fs;

use protocol::Space;
use serde_json::json;

use super::fixture::Cluster;

#[tokio::test(start_paused = true)]
async fn restore_needs_disk_space_only_for_its_volumes_and_a_move_keeps_the_reserve() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.table.lock().available_mb = Some(31);
    assert_eq!(cluster.problems("data").await, ["restore"]);
    let error = cluster.restore("data", json!({}), true).await.unwrap_err();
    assert!(error.contains("expected at least 32"), "{error}");

    cluster.table.lock().available_mb = Some(32);
    assert!(cluster.problems("data").await.is_empty());
    cluster.restore("data", json!({}), true).await.unwrap();
    let begin = cluster.nodes[0].begin_move(
        Space::default_space(),
        "data".parse().unwrap(),
        Some("n2".into()),
    );
    let error = cluster.wait_for(begin.await.unwrap()).await.unwrap_err();
    assert!(error.contains("expected at least 64"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_restores_into_a_depleted_reserve() {
    let cluster = Cluster::start().await;
    cluster.back_up("dropped").await.unwrap();
    cluster.table.lock().available_mb = Some(16);
    let error = cluster
        .restore("dropped", json!({}), false)
        .await
        .unwrap_err();
    assert!(error.contains("of disk space available"), "{error}");
    cluster.restore("dropped", json!({}), true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restore_reads_an_unwritable_copy_without_a_schedule() {
    let cluster = Cluster::start().await;
    cluster.back_up("dropped").await.unwrap();
    let root = &cluster.destination.root;
    support::files::rename(&root.join("bucket"), &root.join("copy")).unwrap();
    fs::create_dir(root.join("bucket")).unwrap();
    *cluster.destination.unwritable.lock() = Some("copy");
    let error = cluster
        .restore("dropped", json!({}), true)
        .await
        .unwrap_err();
    assert!(error.contains("with --from"), "{error}");

    cluster.nodes[0]
        .backups()
        .unwrap()
        .unschedule()
        .await
        .unwrap();
    let options = json!({"from": "s3://copy", "newName": "restored"});
    cluster.restore("dropped", options, true).await.unwrap();
    assert_eq!(cluster.content("restored").await, "dropped\n");
}
