//! Tests with a cluster of NATS servers, for which `make test-system` installs a later version.

use queue::Queue;
use queue::backend::conformance;
use test_servers::Nats;
use test_servers::nats::NatsCluster;
use test_servers::ports::Ports;

use crate::jetstream::{nodes, open, options};
use crate::{PATIENCE, until};

/// The firewall for containers blocks the announced servers.
#[tokio::test]
async fn server_that_joins_after_the_queue_has_connected_is_announced() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut trio = NatsCluster::start(dir.path(), "127.0.0.1", &ports).await;
    let first = trio.servers()[0].url();
    let late = trio.servers()[2].address();
    trio.servers()[2].kill9();
    until("the killed server is not announced", async || {
        let client = async_nats::connect(&first).await.unwrap();
        !client.server_info().connect_urls.contains(&late)
    })
    .await;
    let queue = open(options(&first, "c")).await;
    assert!(!queue.announced_servers(PATIENCE).await.contains(&late));

    trio.servers_mut()[2].restart().await;

    until("the restarted server is announced", async || {
        queue.announced_servers(PATIENCE).await.contains(&late)
    })
    .await;
}

#[tokio::test]
async fn new_streams_get_three_replicas_and_existing_ones_keep_theirs() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let trio = NatsCluster::start(dir.path(), "127.0.0.1", &ports).await;
    let url = trio.servers()[0].url();
    let client = async_nats::connect(&url).await.unwrap();
    for (cluster, replicas, expected) in [("new", None, 3), ("old", Some(1), 1), ("old", None, 1)] {
        let mut options = options(&url, cluster);
        options.settings.servers = trio.servers().iter().map(Nats::url).collect();
        options.settings.replicas = replicas;
        let queue = open(options).await;
        until("the queue is set up", async || {
            queue.enqueue(conformance::deliveries("f", 1)).await.is_ok()
        })
        .await;
        for stream in ["held", "dead", "nodes"] {
            let subject = format!("$JS.API.STREAM.INFO.hearth-{cluster}-{stream}");
            let info = client.request(subject, "".into()).await.unwrap();
            let info: serde_json::Value = serde_json::from_slice(&info.payload).unwrap();
            assert_eq!(
                info["config"]["num_replicas"], expected,
                "{cluster} {stream}"
            );
        }
    }
}

/// Replicated streams of this version refuse even a replacement at their limit.
#[tokio::test]
async fn replicated_stream_at_its_limit_of_records_empties_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let trio = NatsCluster::start(dir.path(), "127.0.0.1", &ports).await;
    let options = || {
        let mut options = options(&trio.servers()[0].url(), "c");
        (options.settings.replicas, options.settings.len_max) = (Some(3), 20);
        options
    };
    nodes::full_stream_empties_after_a_restart(options).await;
}

#[tokio::test]
async fn workflows_pass_a_replicated_stream_at_either_limit() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let trio = NatsCluster::start(dir.path(), "127.0.0.1", &ports).await;
    for (cluster, len_max, bytes_max) in [("len", 20, "1MiB"), ("bytes", 1_000, "16KiB")] {
        let options = || {
            let mut options = options(&trio.servers()[0].url(), cluster);
            (options.settings.replicas, options.settings.len_max) = (Some(3), len_max);
            options.settings.bytes_max = bytes_max.parse().unwrap();
            options
        };
        nodes::workflows_pass_a_full_stream(options).await;
    }
}
