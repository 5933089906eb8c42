//! The records of earlier releases become safe, also if they are imported, or the node is killed while it migrates them.

use std::time::Duration;

use cluster_tests::stored_data::{Backend, Fixture, Release, export_file, run_hearth};
use cluster_tests::{Link, Node, Sandbox, eventually, until};
use protocol::ClusterVersion;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::applications::{self, roll_back, visit};
use super::records::{functions_run_as_before, post};
use super::volumes::{READ, shell};
use super::{RestoredCluster, WAIT_MAX};

/// What a node logs after each commit of a migration, and after the last one.
const COMMITTED: &str = "migrated stored records";
const FINISHED: &str = "stored records are up to date";

#[tokio::test(flavor = "multi_thread")]
async fn migration_of_etcd_survives_a_kill_after_each_commit() {
    let prefixes = ["releases", "spaces", "domains", "functions", "versions"];
    check_kills_with_etcd(Release::DomainOptions, &prefixes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_migration_of_older_etcd_survives_a_kill_after_each_commit() {
    let prefixes = ["applications", "domains", "functions"];
    check_kills_with_etcd(Release::Applications, &prefixes).await;
    let prefixes = ["subscriptions", "functions", "versions"];
    check_kills_with_etcd(Release::Packages, &prefixes).await;
}

/// The embedded store cannot be held at a commit, so this test races the node, and needs an idle machine.
#[tokio::test(flavor = "multi_thread")]
async fn long_migration_of_data_folders_survives_kills() {
    for release in Release::all() {
        let fixture = Fixture {
            release,
            backend: Backend::Embedded,
        };
        let _lock = fixture.lock();
        let restored = RestoredCluster::new(fixture).await;
        let node = fixture.spawn_current_node(&restored.cluster, None);
        let mut interruptions = 0_usize;
        let mut commits = 0;
        loop {
            let log = kill_after_commit(&node, commits).await;
            node.restart();
            if log.contains(FINISHED) {
                break;
            }
            interruptions += 1;
            commits = log.matches(COMMITTED).count();
        }
        assert!(interruptions > 0, "every kill came too late: {release:?}");
        restored.cluster.wait_settled().await;
        restored.check(&fixture.expected(), &node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_becomes_safe_in_a_data_folder() {
    check_import(Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_export_becomes_safe_in_etcd() {
    check_import(Backend::Etcd).await;
}

pub(super) async fn cluster_version_is_current(node: &Node) {
    eventually("the cluster version is current", WAIT_MAX, || async {
        let status = node.cluster().await?.version;
        match status {
            Some(status) if status.current == ClusterVersion::CURRENT.to_string() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Checks that every function and version has a user namespace and a loop limit, that no domain has debug headers, and that
/// every trust rule has triggers.
pub(super) async fn records_are_safe(node: &Node) {
    eventually("all records are safe", WAIT_MAX, || async {
        let mut functions = list(node, "default/functions", "functions").await;
        for function in functions.clone() {
            let id = function["functionId"]
                .as_str()
                .expect("a function has an ID");
            functions.extend(
                list(
                    node,
                    &format!("default/functions/{id}/versions"),
                    "versions",
                )
                .await,
            );
        }
        assert!(!functions.is_empty());
        let mut unsafe_records = functions;
        unsafe_records.retain(|function| !is_safe(function));
        let domains = list(node, "default/domains", "domains").await.into_iter();
        unsafe_records.extend(domains.filter(|domain| domain["debugHeaders"] == true));
        let rules = list(node, "shop/trust-rules", "trustRules")
            .await
            .into_iter();
        unsafe_records.extend(rules.filter(|rule| rule["triggers"][0] != "push"));
        unsafe_records
            .is_empty()
            .ok_or(Value::Array(unsafe_records))
    })
    .await;
}

/// Checks that a trust rule that had no triggers rejects a job that a comment started.
pub(super) async fn comment_cannot_deploy(node: &Node, token: &str) {
    let exchange = json!({"token": token, "space": "shop"});
    let answer = post(node, "/api/v1/oidc/exchange", &exchange).await;
    assert!(
        answer.status >= 400 && answer.body.contains("trigger is issue_comment"),
        "{answer:?}"
    );
}

/// Checks both releases of `archive`, which ran as the host's root and sent debug headers. Each must now have a user
/// namespace, and find the volume's file with the same owners.
pub(super) async fn inherited_volume_survives_a_rollback(cluster: &Sandbox) {
    archive_runs_isolated(cluster, "two").await;
    roll_back(&cluster.node(0), "archive").await;
    archive_runs_isolated(cluster, "one").await;
}

/// Checks that a release of `archive` has a user namespace and its file, and sends no debug headers.
pub(super) async fn archive_runs_isolated(cluster: &Sandbox, release: &str) {
    let node = cluster.node(0);
    let script =
        format!("read _ root _ </proc/self/uid_map && echo $RELEASE $((root > 0)) && {READ}");
    let expected = format!("{release} 1\ninherited\n123:456\n");
    eventually("the release runs with its file", WAIT_MAX, || async {
        // A visit starts an instance.
        let page = visit(&node, "archive.test/file").await;
        if page.body != "inherited\n" {
            return Err(format!("{page:?}"));
        }
        assert!(page.node.is_none() && page.timing.is_none(), "{page:?}");
        let printed = shell(cluster, "archive", &script).await;
        (printed == expected).ok_or(printed)
    })
    .await;
}

fn is_safe(record: &Value) -> bool {
    let function = record.get("function").unwrap_or(record);
    let has_loop_limit = function["delivery"]["hopsMax"].as_u64() > Some(0);
    // Only `router` has a capability that needs the host's root.
    let user_namespace = function["functionId"] != "router";
    match function["type"].as_str().expect("a function has a type") {
        "container" => has_loop_limit && function["sandbox"]["userNamespace"] == user_namespace,
        "process" => has_loop_limit,
        _ => true,
    }
}

async fn list(node: &Node, path: &str, field: &str) -> Vec<Value> {
    let path = format!("/v1/spaces/{path}");
    let answer = node.config(Method::GET, &path, None).await;
    let records = answer.json()[field].as_array().cloned();
    records.unwrap_or_else(|| panic!("{path}: {answer:?}"))
}

/// Kills the node once for each key prefix, when etcd has committed its migrated records and the node has no response yet.
/// Each prefix needs a record that is migrated at the start. Later, other writes could be mistaken for the migration's.
async fn check_kills_with_etcd(release: Release, prefixes: &[&str]) {
    let fixture = Fixture {
        release,
        backend: Backend::Etcd,
    };
    let _lock = fixture.lock();
    let mut restored = RestoredCluster::new(fixture).await;
    fixture.restore_etcd(&mut restored.cluster).await;
    let etcd = restored.cluster.etcd();
    let link = Link::to(etcd.address()).await;
    link.cut();
    let node = fixture.spawn_current_node(&restored.cluster, Some(link.url()));
    node.kill9();
    for prefix in prefixes {
        let prefix = format!("hearth/{}/{prefix}/", fixture.cluster_id());
        let before = etcd.get_all(&prefix).await;
        // Only a write has JSON.
        link.lose_responses_from(&[&prefix, "{\""]);
        node.restart();
        until(&format!("{prefix} is migrated"), WAIT_MAX, || async {
            etcd.get_all(&prefix).await != before
        })
        .await;
        node.kill9();
        assert!(!node.log().contains(FINISHED), "{prefix}");
    }
    link.heal();
    node.restart();
    restored.cluster.wait_settled().await;
    restored.check(&fixture.expected(), &node).await;
}

/// Kills the node as soon as its log has more than `commits` commits, or the end of the migration. Returns the log.
async fn kill_after_commit(node: &Node, commits: usize) -> String {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let log = node.log();
        if log.matches(COMMITTED).count() > commits || log.contains(FINISHED) {
            node.kill9();
            return node.log();
        }
        assert!(Instant::now() < deadline, "nothing is migrated: {log}");
        sleep(Duration::from_millis(1)).await;
    }
}

/// Imports the export of version 0.2 into an empty cluster. Its image has no programs, so only processes run.
async fn check_import(backend: Backend) {
    let fixture = Fixture {
        release: Release::DomainOptions,
        backend,
    };
    let _lock = fixture.lock();
    let restored = RestoredCluster::empty(fixture).await;
    let cluster = &restored.cluster;
    fixture.restore_export(cluster);
    let node = fixture.start_current_node(cluster, None).await;
    let imported = run_hearth(
        cluster,
        &["import", &export_file(cluster).to_string_lossy()],
    )
    .await;
    imported.expect("import the configuration");
    until("the node has the records", WAIT_MAX, || async {
        visit(&node, "site.test").await.body == "two"
    })
    .await;

    records_are_safe(&node).await;
    functions_run_as_before(&node).await;
    applications::release_is_rolled_back(&node).await;
    records_are_safe(&node).await;
}
