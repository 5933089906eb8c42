//! The console in a browser, and the dashboards in Prometheus: the programs of console/tests against three nodes with auth.

use std::path::Path;
use std::time::Duration;

use cluster_tests::ports::Ports;
use cluster_tests::{Node, Sandbox, browser, program};
use serde_json::json;
use tokio::process::Command;

use crate::runtimes::support::{Host, WAIT_MAX, builder_with_etcd};

/// Runs a program on a cluster with this queue backend.
async fn run(name: &str, queue: &str) -> String {
    let builder = Sandbox::builder().nodes(3).auth_required();
    let sandbox = builder.env("HEARTH_QUEUE__BACKEND", queue).start().await;
    tokio::select! {
        printed = browser::printed_by(name, command(name, &sandbox)) => printed,
        never = control_nodes(&sandbox) => never,
    }
}

/// Stops and starts nodes as console/tests/support/control.js requests.
async fn control_nodes(sandbox: &Sandbox) -> ! {
    let file = sandbox.dir().join("control");
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let Ok(request) = std::fs::read_to_string(&file) else {
            continue;
        };
        match request.split_once(' ') {
            Some(("kill", name)) => sandbox.named(name).kill9(),
            Some(("start", name)) => sandbox.named(name).restart(),
            Some(("terminate", name)) => {
                let node = sandbox.named(name);
                node.term();
                node.exited(WAIT_MAX).await;
            }
            _ => panic!("unknown request {request:?}"),
        }
        std::fs::remove_file(&file).expect("delete the request");
    }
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
    command.env("PROGRAM", cluster_tests::node::hearth().get_program());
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
    let sandbox = Sandbox::builder().nodes(1).auth_required().start().await;
    let program = command("saves.js", &sandbox);
    println!("{}", browser::printed_by("saves.js", program).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_every_form_keeps_concurrent_changes_and_has_one_effect() {
    println!("{}", run("forms.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_lists_are_complete_and_followed_logs_outlast_a_kill() {
    println!("{}", run("lists.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_numbers_and_state_are_current_or_marked() {
    println!("{}", run("current.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_workflows_are_resumed_and_moved_in_the_console() {
    println!("{}", run("workflows.js", "etcd").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_console_works_behind_a_proxy() {
    let ports = Ports::reserve();
    let port = ports.take();
    let origins = json!([format!("http://hearth.test:{port}")]).to_string();
    let builder = Sandbox::builder().nodes(1).auth_required();
    let sandbox = builder.env("HEARTH_AUTH__ORIGINS", &origins).start().await;
    let mut command = command("proxy.js", &sandbox);
    command.env("PROXY_PORT", port.to_string());
    println!("{}", browser::printed_by("proxy.js", command).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_console_follows_the_life_of_a_volume() {
    let host = Host::start_with(builder_with_etcd("native").nodes(1).auth_required()).await;
    let mut command = command("volumes.js", &host.sandbox);
    command.env("IMAGE", host.image(&[]).await);
    println!("{}", browser::printed_by("volumes.js", command).await);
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
