//! Which nodes belong to the cluster.

use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::{Node, NodeOptions, Record, Sandbox, until};
use reqwest::Method;
use serde_json::json;

/// Adds a node, and restarts it with another secret. Unlike a new node, it keeps running, because it has served the store before.
async fn add_member_with_changed_secret(sandbox: &Sandbox) -> Node {
    let bound = Duration::from_secs(20);
    let file = sandbox.dir().join("another-secret");
    std::fs::copy(sandbox.dir().join("secret"), &file).expect("copy a file");
    let node = sandbox.add_node(NodeOptions {
        secret_file: Some(file.clone()),
        ..NodeOptions::default()
    });
    until("it has served the store", bound, || async {
        node.data_dir().join("store.history").exists()
    })
    .await;
    // All nodes restart, so that none remembers the others.
    sandbox.nodes().iter().for_each(Node::kill9);
    std::fs::write(&file, "another secret, which is also long enough").expect("write a file");
    sandbox.nodes().iter().for_each(Node::restart);
    for node in sandbox.nodes() {
        node.wait_ready(bound).await;
    }
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_reports_the_commit_of_its_peers() {
    let sandbox = Sandbox::processes(2).await;
    let seen = sandbox.node(0).cluster().await.expect("the node responds");
    let [first, second] = &seen.nodes[..] else {
        panic!("{seen:#?}");
    };
    assert_eq!(first.commit, second.commit);
    let git_dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../.git");
    let has_commit = first.commit.as_ref().is_some_and(|hash| hash.len() == 8);
    let is_archive = !std::path::Path::new(git_dir).exists();
    assert!(has_commit || is_archive, "{seen:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_wrong_secret_never_joins() {
    let sandbox = Sandbox::processes(2).await;
    let stranger = add_member_with_changed_secret(&sandbox).await;

    let member = sandbox.node(0);
    until(
        "its datagrams are dropped and counted",
        Duration::from_secs(10),
        || async { member.metric("hearth_gossip_dropped_total", "key").await >= 3.0 },
    )
    .await;

    until("only the members meet", Duration::from_secs(20), || async {
        member.alive().await == ["n1", "n2"]
    })
    .await;
    assert_eq!(stranger.alive().await, ["n3"]);
    let seen = member.cluster().await.expect("the member answers");
    assert!(seen.nodes.iter().all(|node| node.name != "n3"), "{seen:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_not_forwarded_to_unknown_peer() {
    let sandbox = Sandbox::processes(1).await;
    let stranger = add_member_with_changed_secret(&sandbox).await;
    sandbox.register(&Record::process("hello", "hello")).await;

    assert!(stranger.invoke("hello", json!({})).await.is_ok());
    let answer = sandbox.node(0).invoke("hello", json!({})).await;

    assert_eq!(answer.route.as_deref(), Some("local"), "{answer:?}");
    assert_eq!(answer.start.as_deref(), Some("cold"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_node_joins_through_one_seed_and_serves() {
    let sandbox = Sandbox::processes(1).await;
    sandbox
        .register_warm(&Record::process("hello", "hello"), json!({}))
        .await;

    let late = sandbox.add_node(NodeOptions::default());
    sandbox.wait_settled().await;
    sandbox.wait_warm("hello", &sandbox.node(0)).await;

    let answer = late.invoke("hello", json!({})).await;
    assert_eq!(answer.route.as_deref(), Some("forwarded"), "{answer:?}");
    assert_eq!(answer.node.as_deref(), Some("n1"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn light_nodes_without_seeds_find_each_other() {
    let mut sandbox = Sandbox::builder().nodes(3).without_seeds().start().await;
    let nodes = sandbox.nodes();
    let bound = Duration::from_secs(10);
    let file = |node: &Node| node.data_dir().join("peers.json");
    until("each node remembers a peer", bound, || async {
        nodes.iter().all(|node| file(node).exists())
    })
    .await;

    // All restart while etcd is down, and n3 has lost its file. No other node knows it any more.
    sandbox.etcd().kill9();
    nodes.iter().for_each(Node::kill9);
    std::fs::remove_file(file(&nodes[2])).expect("remove a file");
    for (node, peer) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        let only = json!([peer.peer_address()]).to_string();
        std::fs::write(file(node), only).expect("write a file");
    }
    nodes.iter().for_each(Node::restart);
    until("n1 and n2 meet without etcd", bound, || async {
        nodes[0].alive().await == ["n1", "n2"] && nodes[2].alive().await == ["n3"]
    })
    .await;

    sandbox.etcd_mut().replace(None).await;
    sandbox.wait_settled().await;
    let prefix = format!("hearth/{}/peers/", sandbox.id());
    until("all are announced in the wiped etcd", bound, || async {
        sandbox.etcd().get_all(&prefix).await.len() == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_dead_node_is_reported_until_it_is_removed() {
    let sandbox = Sandbox::builder()
        .env("HEARTH_CLUSTER__DEAD_NODE_GRACE", "3s")
        .nodes(2)
        .start()
        .await;
    let node = sandbox.node(0);
    let bound = Duration::from_secs(30);
    let remove = || {
        let mut command = hearth();
        command.args(["--api", &node.config_url(""), "cluster", "remove", "n2"]);
        command.output().expect("run hearth")
    };
    let is_reported = || async {
        let report = node.config(Method::GET, "/v1/cluster/findings", None).await;
        let report = report.json();
        let mut findings = report["findings"].as_array().expect("a list").iter();
        findings.any(|finding| finding["check"] == "nodes" && finding["node"] == "n2")
    };
    let refused = remove();
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(printed.contains("n2 is running"), "{refused:?}");

    sandbox.node(1).kill9();
    until("gossip has forgotten n2", bound, || async {
        node.cluster().await.is_ok_and(|seen| seen.nodes.len() == 1)
    })
    .await;
    assert!(is_reported().await);

    let removed = remove();
    assert!(removed.status.success(), "{removed:?}");
    until("the finding has resolved", bound, || async {
        !is_reported().await
    })
    .await;
}

/// All nodes read the same file here, so the command needs no help between its steps.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_secret_is_rotated_without_restart() {
    let sandbox = Sandbox::builder()
        .env("HEARTH_CLUSTER__SECRET_RELOAD_INTERVAL", "200ms")
        .nodes(3)
        .start()
        .await;
    sandbox
        .register_warm(&Record::process("hello", "hello"), json!({}))
        .await;
    let file = sandbox.dir().join("secret");
    let old = std::fs::read_to_string(&file).expect("read a file");
    let old_file = sandbox.dir().join("old-secret");
    std::fs::write(&old_file, &old).expect("write a file");
    let node = sandbox.node(0);
    let nodes = node.cluster().await.expect("it answers").nodes;
    let generations: Vec<_> = nodes.iter().map(|node| node.generation).collect();

    let rotate = || {
        let mut command = hearth();
        command.args(["--api", &node.config_url(""), "cluster", "rotate-secret"]);
        command.arg("--secret-file").arg(&file);
        command.output().expect("run hearth")
    };
    let output = rotate();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    for step in [
        "added a new secret",
        "moved the new secret to the front",
        "removed the old secret",
        "replaced the cluster's secret on all nodes",
    ] {
        assert!(printed.contains(step), "{step}: {printed}");
    }
    let new = std::fs::read_to_string(&file).expect("read a file");
    assert_eq!(new.lines().count(), 1, "{new}");
    assert!(!new.contains(old.trim()) && !printed.contains(new.trim()));
    // A second rotation is refused and changes nothing, as the secret is new.
    let output = rotate();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        printed.contains("was not replaced") && printed.contains("try again after"),
        "{printed}"
    );
    assert!(output.stdout.is_empty(), "{output:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("read a file"), new);

    let nodes = node.cluster().await.expect("it answers").nodes;
    assert!(
        nodes
            .iter()
            .all(|node| node.state == "alive" && node.secrets == nodes[0].secrets),
        "{nodes:#?}"
    );
    assert_eq!(
        nodes.iter().map(|node| node.generation).collect::<Vec<_>>(),
        generations
    );
    for node in sandbox.nodes() {
        let log = node.log();
        assert!(
            !log.contains("peer left") && !log.contains("peer declared dead"),
            "{log}"
        );
        assert!(!node.log().contains(new.trim()), "{}", node.log());
        assert!(node.invoke("hello", json!({})).await.is_ok());
    }
    let key = format!("hearth/{}/vault/key", sandbox.id());
    until(
        "only the new secret opens the data key",
        Duration::from_secs(20),
        || async {
            let records = sandbox.etcd().get_all(&key).await;
            let record: serde_json::Value =
                serde_json::from_str(&records[0].1).expect("it is JSON");
            record["wraps"]
                .as_object()
                .is_some_and(|wraps| wraps.len() == 1)
        },
    )
    .await;
    let stranger = sandbox.add_node(NodeOptions {
        secret_file: Some(old_file),
        ..NodeOptions::default()
    });
    let late = sandbox.add_node(NodeOptions::default());
    late.wait_ready(Duration::from_secs(20)).await;
    until(
        "the node with the new secret joins",
        Duration::from_secs(10),
        || async { node.alive().await == ["n1", "n2", "n3", "n5"] },
    )
    .await;
    let status = stranger.exited(Duration::from_secs(20)).await;
    assert_eq!(status.code(), Some(64), "{}", stranger.log());
    assert!(stranger.log().contains("old-secret does not contain it"));
}
