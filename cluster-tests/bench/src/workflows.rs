//! Workflows: their steps beside Restate, many waiting executions, the checkpoints of a long history, and a full retention.

pub(super) mod checkpoints;
mod restate;
pub(super) mod retention;
pub(super) mod steps;
pub(super) mod waiting;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use cluster_tests::api::{client, send};
use cluster_tests::etcd::Etcd;
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::Method;
use serde_json::{Value, json};

/// The id of the durable function.
const FUNCTION: &str = "workflow";

/// Slots of an instance of the function without an SDK: more than the quarter of `queue.permits` that a function gets.
const SLOTS: u32 = 32;

/// Starts three nodes with etcd, and registers the function of `cluster-tests/src/bin/workflow`, which needs no SDK.
async fn start_cluster() -> anyhow::Result<Sandbox> {
    let program = std::env::current_exe()?.with_file_name("workflow");
    let record = Record::command(FUNCTION, [existing(&program)?]);
    let sandbox = Sandbox::processes(3).await;
    register(&sandbox, record.concurrency(SLOTS).min(3)).await?;
    Ok(sandbox)
}

/// Registers a command as a durable function.
async fn register(sandbox: &Sandbox, record: Record) -> anyhow::Result<()> {
    let mut body = sandbox.record(&record.lambda());
    body["durable"] = json!(true);
    let node = sandbox.node(0);
    let path = "/v1/spaces/default/functions";
    let answer = node.config(Method::POST, path, Some(&body)).await;
    ensure!(answer.status == 201, "register {body}: {answer:?}");
    sandbox.wait_known(FUNCTION).await;
    Ok(())
}

/// Runs an execution to its end, and returns its result.
async fn execute(node: &Node, payload: Value) -> anyhow::Result<Value> {
    let answer = node.invoke(FUNCTION, payload).await;
    ensure!(answer.is_ok(), "run a workflow: {answer:?}");
    Ok(answer.result())
}

/// Reads a metric of etcd that has no labels.
async fn etcd_metric(etcd: &Etcd, name: &str) -> anyhow::Result<f64> {
    let answer = send(client().get(format!("{}/metrics", etcd.url()))).await;
    let answer = answer.map_err(|lost| anyhow::anyhow!("read etcd's metrics: {lost:?}"))?;
    let mut lines = answer.body.lines();
    let value = lines.find_map(|line| {
        line.strip_prefix(name)?
            .strip_prefix(' ')?
            .parse::<f64>()
            .ok()
    });
    value.with_context(|| format!("etcd has no metric {name}"))
}

/// A file of `workflows/`.
fn source(name: &str) -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.join("workflows").join(name)
}

/// A path in `target`, where `scripts/bench.sh` installs packages.
fn installed(path: &str) -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.join("../../target").join(path)
}

/// The Node.js that runs both SDKs.
fn node_js() -> PathBuf {
    installed("workflow-clients/bin/node")
}

/// The command for a program that `scripts/bench.sh` installs.
fn command(program: &Path) -> anyhow::Result<Command> {
    Ok(Command::new(existing(program)?))
}

/// The path as text, if it exists.
fn existing(path: &Path) -> anyhow::Result<&str> {
    let shown = path.display();
    ensure!(
        path.exists(),
        "{shown} is missing: scripts/bench.sh builds or installs it"
    );
    let text = path.to_str();
    text.with_context(|| format!("the path {shown} is no UTF-8"))
}
