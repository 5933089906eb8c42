//! This release opens and uses all that nodes of earlier releases stored. `docs/internals/stored-data.md` lists what each
//! fixture in `tests/stored_data/` contains.

mod access;
mod applications;
mod backups;
mod migrations;
mod records;
mod volumes;
mod waiting;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use cluster_tests::machines::{Site, wait_healthy, wait_survived};
use cluster_tests::stored_data::{
    Backend, Expected, Fixture, ORDERED, RECEIVED, Release, WORKFLOW_LINK, data_dir, received_dir,
};
use cluster_tests::{Etcd, Node, Reaction, Sandbox, Webhook, native, until};
use reqwest::Method;
use serde_json::Value;

use records::{check_records, functions_run_as_before, stored_code_runs};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_mins(1);

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_of_the_first_release_opens_whole() {
    check_stored_data(Release::First, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_of_the_first_release_open_whole() {
    check_stored_data(Release::First, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_opens_whole() {
    check_stored_data(Release::Packages, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_code_open_whole() {
    check_stored_data(Release::Packages, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_applications_opens_whole() {
    check_stored_data(Release::Applications, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_applications_open_whole() {
    check_stored_data(Release::Applications, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_volumes_opens_whole() {
    check_stored_data(Release::Volumes, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_volumes_open_whole() {
    check_stored_data(Release::Volumes, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_shared_volumes_opens_whole() {
    check_stored_data(Release::SharedVolumes, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_shared_volumes_open_whole() {
    check_stored_data(Release::SharedVolumes, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_domain_options_opens_whole() {
    check_stored_data(Release::DomainOptions, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_domain_options_open_whole() {
    check_stored_data(Release::DomainOptions, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_moves_to_etcd_whole() {
    let fixture = Fixture {
        release: Release::Packages,
        backend: Backend::Embedded,
    };
    let _lock = fixture.lock();
    let restored = RestoredCluster::new(fixture).await;
    let (node, _etcd) = start_on_etcd(fixture, &restored.cluster).await;
    assert!(node.data_dir().join("store.redb.before-etcd").exists());
    let expected = expected_after_move(fixture);
    restored.check(&expected, &node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_single_node_grows_to_three_machines_whole() {
    let fixture = Fixture {
        release: Release::Packages,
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

fn expected_after_move(fixture: Fixture) -> Expected {
    let mut expected = fixture.expected();
    for (path, answer) in &mut expected.answers {
        if path.starts_with("/v1/dead-letters") {
            remove_positions(answer);
        }
    }
    expected
}

/// Does what `hearth cluster init` does to the data directory and the settings of a single node, and starts the node.
async fn start_on_etcd(fixture: Fixture, cluster: &Sandbox) -> (Node, Etcd) {
    let etcd = Etcd::temporary().await;
    std::fs::write(data_dir(cluster).join("move-to-etcd"), "").expect("write the marker");
    let node = fixture.start_current_node(cluster, Some(etcd.url())).await;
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

async fn check_stored_data(release: Release, backend: Backend) {
    let fixture = Fixture { release, backend };
    let _lock = fixture.lock();
    let mut restored = RestoredCluster::new(fixture).await;
    fixture.restore_etcd(&mut restored.cluster).await;
    let node = fixture.start_current_node(&restored.cluster, None).await;
    restored.check(&fixture.expected(), &node).await;
}

/// A cluster with the files of a fixture. It begins without a node, and its etcd is empty.
struct RestoredCluster {
    fixture: Fixture,
    cluster: Sandbox,
    /// The outgoing proxy, which receives the alerts.
    proxy: Webhook,
}

impl RestoredCluster {
    async fn new(fixture: Fixture) -> Self {
        let restored = Self::empty(fixture).await;
        fixture.restore_files(&data_dir(&restored.cluster));
        fixture.restore_backups(&restored.cluster);
        restored
    }

    /// A cluster with the settings of a fixture, but without its data.
    async fn empty(fixture: Fixture) -> Self {
        let proxy = Webhook::start(Reaction::Answer("")).await;
        let builder = fixture.cluster().env("HTTP_PROXY", proxy.url());
        let cluster = builder.env("NO_PROXY", "127.0.0.1").start().await;
        // The functions with waiting work fail until these exist.
        std::fs::create_dir(received_dir(&cluster)).expect("make a directory");
        std::fs::write(cluster.dir().join(ORDERED), "").expect("create a file");
        let link = cluster.dir().join(WORKFLOW_LINK);
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_workflow"), link).expect("make a link");
        Self {
            fixture,
            cluster,
            proxy,
        }
    }

    /// Checks that the node has all the stored data, and can use it.
    async fn check(&self, expected: &Expected, node: &Node) {
        let received = received_dir(&self.cluster);
        migrations::cluster_version_is_current(node).await;
        migrations::records_are_safe(node).await;
        check_records(expected, node, &received, Ipv4Addr::LOCALHOST).await;
        if self.fixture.has(Release::Packages) {
            stored_code_runs(node).await;
        }
        if self.fixture.has(Release::Applications) {
            applications::logs_are_found(node, &expected.logged_call).await;
            waiting::workflow_finishes_without_repeating_steps(node, &expected.workflow).await;
            waiting::delayed_work_runs(node, &expected.delayed).await;
            applications::release_is_rolled_back(node).await;
        }
        if self.fixture.has(Release::Volumes) {
            waiting::group_drains_in_order(&self.cluster, &expected.grouped).await;
            volumes::volume_has_its_file(&self.cluster).await;
            access::stored_issuer_is_trusted(node, &expected.id_token).await;
        }
        if self.fixture.has(Release::SharedVolumes) {
            volumes::volume_is_still_shared(&self.cluster).await;
            access::template_is_resolved(node).await;
            access::alert_reaches_its_target(node, &self.proxy).await;
        }
        if self.fixture.has(Release::DomainOptions) {
            access::domain_options_apply(node, expected).await;
            migrations::comment_cannot_deploy(node, &expected.comment_token).await;
            migrations::inherited_volume_survives_a_rollback(&self.cluster).await;
        }
        // A rollback has written the records of an old release again.
        migrations::records_are_safe(node).await;
    }
}

impl Drop for RestoredCluster {
    /// The sandbox does not know the fixture's cluster ID, which names the bridges.
    fn drop(&mut self) {
        self.cluster.nodes().iter().for_each(Node::kill9);
        native::remove_all(&data_dir(&self.cluster), &self.fixture.cluster_id());
    }
}
