//! This release reads all that nodes of earlier releases stored: records, credentials, executions, queued events, dead letters,
//! zip packages and images.
//!
//! `scripts/stored-data.sh` made `tests/stored_data/` with those releases, and describes how.

mod records;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use cluster_tests::machines::{Site, wait_healthy, wait_survived};
use cluster_tests::stored_data::{
    Backend, Expected, FIRST_RELEASE, Fixture, RECEIVED, data_dir, received_dir,
};
use cluster_tests::{Etcd, Node, Sandbox, native, until};
use reqwest::Method;
use serde_json::Value;

use records::{check_records, functions_run_as_before, stored_code_runs};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_of_the_first_release_opens_whole() {
    check_stored_data(FIRST_RELEASE, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_of_the_first_release_open_whole() {
    check_stored_data(FIRST_RELEASE, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_opens_whole() {
    check_stored_data("497197d", Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_code_open_whole() {
    check_stored_data("497197d", Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_moves_to_etcd_whole() {
    let fixture = Fixture {
        release: "497197d",
        backend: Backend::Embedded,
    };
    let _lock = fixture.lock();
    let cluster = restored_cluster(fixture).await;
    let (node, _etcd) = start_on_etcd(fixture, &cluster).await;
    assert!(node.data_dir().join("store.redb.before-etcd").exists());
    let expected = expected_after_move(fixture);
    check_node(fixture, &expected, &node, &received_dir(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_single_node_grows_to_three_machines_whole() {
    let fixture = Fixture {
        release: "497197d",
        backend: Backend::Embedded,
    };
    let _lock = fixture.lock();
    let site = Site::namespaces(3).set("packages.sweep_interval=1s");
    let [first, second, third] = site.machines();
    let received = site.dir().join(RECEIVED);
    std::fs::create_dir(&received).expect("make a directory");
    fixture.restore_files(&first.data_dir());

    let settings = fixture.settings(site.dir());
    let words: Vec<_> = settings
        .iter()
        .flat_map(|setting| ["--set", setting.as_str()])
        .collect();
    let token = first.init(&words).await;
    first.start().await;
    tokio::join!(second.join(&token), third.join(&token));
    wait_healthy(&[&first, &second, &third]).await;
    let node = third.node();
    let mut expected = expected_after_move(fixture);
    for (path, answer) in &mut expected.answers {
        if path == "/v1/dead-letters" {
            answer["node"] = node.name().into();
        }
    }
    // The wait has written these.
    for machine in [&first, &second, &third] {
        let probe = format!("/v1/spaces/default/secrets/probe-{}", machine.name());
        assert!(node.config(Method::DELETE, &probe, None).await.status < 300);
    }
    check_records(&expected, &node, &received, site.test_address()).await;

    // Every node copies the two zip archives, but only one more the configuration and the layer of the image.
    until("other machines have the code", WAIT_MAX, || async {
        let copies = |kind: &str| [&second, &third].map(|node| count_code(&node.data_dir(), kind));
        copies("archives") == [2, 2] && copies("blobs").iter().any(|count| *count >= 2)
    })
    .await;
    first.destroy().await;
    wait_survived(&[&second, &third]).await;
    stored_code_runs(&node).await;
    functions_run_as_before(&node).await;
}

/// The number of complete files in `packages/archives` or `packages/blobs`.
fn count_code(data_dir: &Path, kind: &str) -> usize {
    let files = data_dir.join("packages").join(kind).read_dir();
    let names = files
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.file_name());
    names.filter(|name| name.len() == 64).count()
}

fn expected_after_move(fixture: Fixture<'_>) -> Expected {
    let mut expected = fixture.expected();
    for (path, answer) in &mut expected.answers {
        if path.starts_with("/v1/dead-letters") {
            remove_positions(answer);
        }
    }
    expected
}

/// Does what `hearth cluster init` does to the data directory and the settings of a single node, and starts the node.
async fn start_on_etcd(fixture: Fixture<'_>, cluster: &Sandbox) -> (Node, Etcd) {
    let etcd = Etcd::temporary().await;
    std::fs::write(data_dir(cluster).join("move-to-etcd"), "").expect("write the marker");
    let node = fixture.start_node_with(cluster, Some(etcd.url())).await;
    (node, etcd)
}

/// Removes the positions of dead letters, which belong to one queue.
fn remove_positions(answer: &mut Value) {
    match answer {
        Value::Object(fields) => {
            fields.remove("position");
            fields.values_mut().for_each(remove_positions);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_positions),
        _ => {}
    }
}

async fn check_stored_data(release: &str, backend: Backend) {
    let fixture = Fixture { release, backend };
    let _lock = fixture.lock();
    let cluster = restored_cluster(fixture).await;
    let node = fixture.start_node(&cluster).await;
    check_node(fixture, &fixture.expected(), &node, &received_dir(&cluster)).await;
}

/// A cluster with the stored data, and without nodes.
async fn restored_cluster(fixture: Fixture<'_>) -> Sandbox {
    let cluster = fixture.cluster().start().await;
    fixture.restore(&cluster).await;
    // The function `collect` fails until this directory exists.
    std::fs::create_dir(received_dir(&cluster)).expect("make a directory");
    cluster
}

/// Checks that a node has all the stored data.
async fn check_node(fixture: Fixture<'_>, expected: &Expected, node: &Node, received: &Path) {
    check_records(expected, node, received, Ipv4Addr::LOCALHOST).await;
    if fixture.has_code() {
        stored_code_runs(node).await;
        node.kill9();
        native::remove_all(&node.data_dir(), &fixture.cluster_id());
    }
}
