//! The footprint of an idle node: memory, start-up time and size of the binary.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::process::resident_bytes;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::outage;
use tokio::time::Instant;

use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const IDLE: &str = "idle_rss_mib";
const BINARY: &str = "binary_mib";
const READY: &str = "ready_ms";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [IDLE, READY, BINARY];

/// How long nodes are idle before their memory is read.
const IDLE_FOR: Duration = Duration::from_secs(10);

const STARTS: usize = 5;

/// How long a node may take to get ready, and the interval of checks.
const READY_WITHIN: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(1);

const MIB: f64 = 1024.0 * 1024.0;

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    if selection.wants_any(&[IDLE, BINARY]) {
        idle(selection, report).await?;
    }
    if selection.wants(READY) {
        ready(report).await?;
    }
    Ok(())
}

/// Each of the three nodes counts as one run.
async fn idle(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("three idle nodes for 10 s");
    let sandbox = nodes(3).start().await;
    outage(IDLE_FOR).await;
    let mut memory = Vec::new();
    let mut binary = Vec::new();
    for node in sandbox.nodes() {
        let id = node.process_id();
        let bytes = resident_bytes(id).with_context(|| format!("{} has ended", node.name()))?;
        memory.push(bytes as f64 / MIB);
        let program = std::fs::metadata(format!("/proc/{id}/exe"))?;
        binary.push(program.len() as f64 / MIB);
    }
    let runs = memory.len();
    if selection.wants(IDLE) {
        report.row(Row::alone(IDLE, median(memory), "MiB", runs));
    }
    if selection.wants(BINARY) {
        report.row(Row::alone(BINARY, median(binary), "MiB", runs));
    }
    Ok(())
}

/// The time from the start of the process until a node with an empty data directory has joined a cluster and is ready.
async fn ready(report: &mut Report) -> anyhow::Result<()> {
    progress("start-up");
    let sandbox = nodes(1).start().await;
    let mut times = Vec::new();
    for _ in 0..STARTS {
        let begun = Instant::now();
        let node = sandbox.add_node(NodeOptions::default());
        times.push(until_ready(&node, begun).await?.as_secs_f64() * 1e3);
        node.kill9();
    }
    report.row(Row::alone(READY, median(times), "ms", STARTS));
    Ok(())
}

async fn until_ready(node: &Node, begun: Instant) -> anyhow::Result<Duration> {
    while !node.is_ready().await {
        ensure!(
            node.is_running() && begun.elapsed() < READY_WITHIN,
            "{} is not ready:\n{}",
            node.name(),
            node.log_tail(40)
        );
        tokio::time::sleep(ASK_EVERY).await;
    }
    Ok(begun.elapsed())
}

/// Nodes with the suite's container engine if available, as most nodes in production have one.
fn nodes(count: usize) -> Builder {
    let builder = Sandbox::builder().nodes(count);
    match std::env::var_os("HEARTH_TEST_DOCKER") {
        Some(_) => builder.containers(),
        None => builder,
    }
}
