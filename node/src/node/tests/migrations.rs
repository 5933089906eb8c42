//! How nodes replace the instances of a function whose stored record they migrate.

use serde_json::{Value, json};
use store::Store;
use tokio::time::timeout;

use super::cluster::{Cluster, NODE_MEMORY_MB, TIMEOUT};

const KEY: &str = "functions/default/old";
const MARKER_KEY: &str = "migrations";

/// Stores a function that predates user namespaces, and always has one instance.
async fn store_old_function(cluster: &Cluster) {
    let function = json!({
        "space": "default",
        "functionId": "old",
        "type": "container",
        "provider": {"image": "app"},
        "scaling": {"min": 1, "max": 1},
    });
    cluster.instances.track("old");
    let value = function.to_string().into();
    cluster.records().put(KEY, value, None).await.unwrap();
}

async fn assert_migrated(cluster: &Cluster) {
    let records = cluster.records();
    let function: Value = records.get(KEY).await.unwrap().unwrap().decode().unwrap();
    assert_eq!(function["sandbox"]["userNamespace"], true, "{function}");
    assert!(records.get(MARKER_KEY).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn single_node_migrates_before_it_starts_instances() {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
    cluster.settings_mut(0).cluster.seeds.clear();
    store_old_function(&cluster).await;
    cluster.start_node(0).await;
    assert_migrated(&cluster).await;
    cluster.instances.settle().await.unwrap();
    assert_eq!(cluster.instances.started(), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn joining_node_replaces_the_instances_of_its_peers_without_a_gap() {
    let mut cluster = Cluster::start().await;
    cluster.instances.settle().await.unwrap();
    // The running nodes now stand for older ones, which neither migrate nor write the marker.
    cluster.records().delete(MARKER_KEY, None).await.unwrap();
    store_old_function(&cluster).await;
    cluster.instances.settle().await.unwrap();
    let old = cluster.instances.running().pop().unwrap();
    cluster.instances.take_lifetimes();

    cluster.start_node(2).await;
    let stopped = timeout(TIMEOUT, old.exit.cancelled()).await;
    stopped.expect("the old instance stops");
    cluster.instances.settle().await.unwrap();
    assert_migrated(&cluster).await;
    let lifetimes = cluster.instances.take_lifetimes();
    let timeline = cluster.instances.timeline();
    assert!(lifetimes.had_overlap && !lifetimes.had_gap, "{timeline}");
    // Otherwise the nodes would wait for each other to take over the instance.
    cluster.records().delete(KEY, None).await.unwrap();
    cluster.instances.wait_until_empty().await.unwrap();
    cluster.stop().await;
}
