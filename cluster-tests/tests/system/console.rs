//! The console in a browser, and the dashboards in Prometheus: the programs of console/tests against three nodes with auth.

use std::path::Path;

use cluster_tests::{Node, Sandbox, browser, program};
use serde_json::json;
use tokio::process::Command;

/// Runs a program on a cluster with this queue backend.
async fn run(name: &str, queue: &str) -> String {
    let builder = Sandbox::builder().nodes(3).auth_required();
    let sandbox = builder.env("HEARTH_QUEUE__BACKEND", queue).start().await;
    browser::printed_by(name, command(name, &sandbox)).await
}

/// The command that runs a program on a cluster.
pub(crate) fn command(name: &str, sandbox: &Sandbox) -> Command {
    let describe = |node: &Node| {
        json!({
            "name": node.name(), "pid": node.process_id(),
            "functions": node.functions_url(""), "events": node.events_url(""), "config": node.config_url(""),
        })
    };
    let nodes: Vec<_> = sandbox.nodes().iter().map(describe).collect();
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../console/tests");
    let mut command = Command::new("node");
    command.arg(programs.join(name));
    command.arg(json!({"nodes": nodes, "dir": sandbox.dir()}).to_string());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_console_signs_in_and_shows_foreign_text_as_text() {
    println!("{}", run("basics.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_console_changes_only_what_the_user_asked_for() {
    println!("{}", run("saves.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_every_form_keeps_concurrent_changes_and_has_one_effect() {
    println!("{}", run("forms.js", "etcd").await);
}

/// With `embedded`, each node has dead letters of its own.
#[tokio::test(flavor = "multi_thread")]
async fn long_operator_completes_tasks_in_the_console() {
    println!("{}", run("tasks.js", "embedded").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_failing_application_shows_cause_onset_and_release() {
    println!("{}", run("on-call.js", "embedded").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_every_page_is_accessible() {
    println!("{}", run("pages.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_monitoring_api_counts_all_nodes_and_separates_spaces() {
    println!("{}", run("api.js", "embedded").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_every_dashboard_query_returns_data() {
    println!("{}", run("dashboards.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_prints_an_address_that_serves_the_console() {
    let sandbox = Sandbox::processes(1).await;
    let mut command = Command::from(cluster_tests::node::hearth());
    command.args(["console", "--api", &sandbox.node(0).config_url("")]);
    let url = program::stdout_of("hearth console", command).await;
    let page = sandbox.client().get(url.trim()).send().await.unwrap();
    assert!(page.text().await.unwrap().contains("<title>Hearth</title>"));
}
