//! Mistakes when starting nodes by hand on one etcd: a missing or lost secret, and the wrong port.

use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::{NodeOptions, Sandbox, eventually, until};
use tempfile::TempDir;
use test_servers::etcd::Etcd;

const WAIT_MAX: Duration = Duration::from_secs(40);

fn start_node(dir: &TempDir, name: &str, flags: &[&str]) -> Process {
    let mut command = hearth();
    command.current_dir(dir);
    command.args(["node", "--name", name, "--data-dir", name]);
    command.args(["--docker-host", "unix:///nonexistent/docker.sock"]);
    for listener in ["functions", "events", "config", "peer"] {
        command.arg(format!("--{listener}-listen=127.0.0.1:0"));
    }
    command.args(flags);
    let log = dir.path().join(format!("{name}.log"));
    std::fs::write(&log, "").expect("clear the log");
    Process::spawn(name, command, &log)
}

async fn expect_log(node: &Process, text: &str) {
    eventually(&format!("it logs {text:?}"), WAIT_MAX, || async {
        let log = node.log();
        log.contains(text).ok_or(log)
    })
    .await;
}

async fn expect_rejection(node: &Process, peer: &str) {
    assert_eq!(
        node.exited(WAIT_MAX).await.code(),
        Some(64),
        "{}",
        node.log()
    );
    expect_log(node, &format!("node {peer} is running on the same etcd")).await;
}

/// A node saves the history of its store once it has passed the check of its secret.
async fn expect_admission(dir: &TempDir, name: &str) {
    let file = dir.path().join(name).join("store.history");
    until("the node is admitted", WAIT_MAX, || async { file.exists() }).await;
}

/// Checks that exactly one of `n1` and `n2` exits, also at its next start, and that the advice in the error works.
async fn expect_one_survivor(dir: &TempDir, url: &str, nodes: [Process; 2]) {
    let exited = eventually("one node exits", WAIT_MAX, || async {
        let exited = nodes.iter().position(|node| node.status().is_some());
        exited.ok_or("both are running")
    })
    .await;
    let names = ["n1", "n2"];
    let survivor = names[1 - exited];
    expect_rejection(&nodes[exited], survivor).await;
    expect_admission(dir, survivor).await;
    expect_rejection(&start_node(dir, names[exited], &["--etcd", url]), survivor).await;

    let secret = format!("--cluster-secret-file={survivor}/secret");
    let joined = start_node(dir, names[exited], &["--etcd", url, &secret]);
    for node in [&nodes[1 - exited], &joined] {
        expect_log(node, "peer joined").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_nodes_without_a_shared_secret_exits() {
    let dir = tempfile::tempdir().expect("make a directory");
    let etcd = Etcd::temporary().await;
    let nodes = ["n1", "n2"].map(|name| start_node(&dir, name, &["--etcd", &etcd.url()]));
    expect_one_survivor(&dir, &etcd.url(), nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_secrets_are_also_checked_when_etcd_starts_last() {
    let dir = tempfile::tempdir().expect("make a directory");
    let mut etcd = Etcd::unstarted();
    let nodes = ["n1", "n2"].map(|name| start_node(&dir, name, &["--etcd", &etcd.url()]));
    for node in &nodes {
        expect_log(node, "node started").await;
    }
    etcd.restart().await;
    expect_one_survivor(&dir, &etcd.url(), nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_served_another_store_counts_as_new() {
    let dir = tempfile::tempdir().expect("make a directory");
    let etcd = Etcd::temporary().await;
    let _member = start_node(&dir, "n1", &["--etcd", &etcd.url()]);
    let embedded = start_node(&dir, "n2", &[]);
    expect_admission(&dir, "n1").await;
    expect_admission(&dir, "n2").await;
    embedded.kill9();
    expect_rejection(&start_node(&dir, "n2", &["--etcd", &etcd.url()]), "n1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_start_over_after_the_secret_was_lost() {
    let sandbox = Sandbox::processes(1).await;
    let key = sandbox.node(0).data_dir().join("vault.key");
    until("there is a data key", WAIT_MAX, || async { key.exists() }).await;
    sandbox.node(0).kill9();
    std::fs::write(sandbox.dir().join("secret"), "n".repeat(32)).expect("write a file");
    let nodes = [(); 2].map(|()| sandbox.add_node(NodeOptions::default()));
    sandbox.wait_settled().await;
    assert_eq!(nodes[0].alive().await, ["n2", "n3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_port_of_etcd_gets_a_warning() {
    let dir = tempfile::tempdir().expect("make a directory");
    let ports = Ports::reserve();
    let peer_port = ports.take();
    let etcd = Etcd::start(dir.path(), "127.0.0.1", ports.take(), peer_port).await;
    let peer_url = format!("http://127.0.0.1:{peer_port}");
    let node = start_node(&dir, "n1", &["--etcd", &etcd.url(), "--etcd", &peer_url]);
    expect_log(&node, "etcd's peer port").await;
    for warning in node
        .log()
        .lines()
        .filter(|line| line.contains("etcd's peer port"))
    {
        assert!(warning.contains(&peer_url), "{warning}");
    }
}
