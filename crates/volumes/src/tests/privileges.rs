//! Restores of volumes that hold the files of a privileged function.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::fixture::Cluster;

#[tokio::test(start_paused = true)]
async fn queued_restore_of_member_is_rejected_once_volume_is_privileged() {
    let cluster = Cluster::start().await;
    cluster.back_up("data").await.unwrap();
    cluster.restore("data", json!({}), false).await.unwrap();
    let volume = cluster.volume("data").await;

    let earlier = cluster.nodes[0]
        .operations
        .begin(&volume.node_id, &volume.space, &volume.name)
        .unwrap();
    let mut queued = None;
    let work = async {
        queued = Some(cluster.begin_restore("data", json!({}), false).await);
        sleep(Duration::from_secs(1)).await;
        cluster.put_function(json!({"userNamespace": false})).await;
        Ok(())
    };
    earlier.run(Box::pin(work)).await;

    let error = cluster.wait_for(queued.unwrap()).await.unwrap_err();
    assert!(error.contains("privileged"), "{error}");
    assert_eq!(cluster.volume("data").await, volume);
    cluster.restore("data", json!({}), true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn copy_of_privileged_backup_is_privileged_only_for_admin() {
    let cluster = Cluster::start().await;
    let mut volume = cluster.volume("dropped").await;
    volume.is_privileged = true;
    cluster.put(&volume).await;
    cluster.back_up("dropped").await.unwrap();
    volume.is_privileged = false;
    cluster.put(&volume).await;

    for (name, is_admin) in [("member-copy", false), ("admin-copy", true)] {
        cluster
            .restore("dropped", json!({"newName": name}), is_admin)
            .await
            .unwrap();
        assert_eq!(cluster.volume(name).await.is_privileged, is_admin, "{name}");
        assert_eq!(cluster.content(name).await, "dropped\n");
    }
}
