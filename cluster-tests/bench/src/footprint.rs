//! The footprint of an idle node: its memory and that of its instances, start-up time and size of the binary.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::process::resident_bytes;
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::outage;
use tokio::time::Instant;

use super::cold::invoke;
use super::native::{NO_CONTAINERS, NO_SANDBOXES, with_node};
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, processor_time, progress};

const PRIVATE: &str = "idle_private_mib";
const RESIDENT: &str = "idle_rss_mib";
const BINARY: &str = "binary_mib";
const READY: &str = "ready_ms";

/// The rows of this part.
pub(super) const NAMES: [&str; 4] = [PRIVATE, RESIDENT, READY, BINARY];

/// The row of [`measure_instances`].
pub(super) const INSTANCE: &str = "instance_private_mib";

const INSTANCES: usize = 20;

/// The example that the instances run, which is also the name of its process.
const PROGRAM: &str = "hello";

/// How long nodes are idle before their memory is read.
const IDLE_FOR: Duration = Duration::from_secs(10);

const STARTS: usize = 5;

/// How long a node may take to get ready, and the interval of checks.
const READY_WITHIN: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(1);

const MIB: f64 = 1024.0 * 1024.0;

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    if selection.wants_any(&[PRIVATE, RESIDENT, BINARY]) {
        idle(selection, report).await?;
    }
    if selection.wants(READY) {
        ready(report).await?;
    }
    Ok(())
}

/// The private memory of the processes that a node runs for each idle container, without the function's own.
pub(super) async fn measure_instances(report: &mut Report) -> anyhow::Result<()> {
    progress("idle instances");
    let total = with_node(&[NO_CONTAINERS, NO_SANDBOXES], async |sandbox: &Sandbox| {
        let node = sandbox.node(0);
        for index in 0..INSTANCES {
            let record = Record::container(&format!("idle-{index}"), PROGRAM).memory_mb(16);
            sandbox.register(&record.clone().idle_seconds(600)).await;
            invoke(&node, record.id(), "cold").await?;
        }
        outage(Duration::from_secs(2)).await;
        let processes = processor_time::descendants(node.process_id().unsigned_abs());
        let (functions, others): (Vec<_>, Vec<_>) = processes.into_iter().partition(|id| {
            std::fs::read_to_string(format!("/proc/{id}/comm"))
                .is_ok_and(|name| name.trim() == PROGRAM)
        });
        ensure!(
            functions.len() == INSTANCES,
            "the node has {} processes of {PROGRAM}, expected {INSTANCES}",
            functions.len()
        );
        // A short command of the node may have exited since it was listed.
        Ok(others.into_iter().filter_map(private_mib).sum::<f64>())
    })
    .await?;
    report.row(Row::alone(INSTANCE, total / INSTANCES as f64, "MiB", 1));
    Ok(())
}

/// Each of the three nodes counts as one run.
async fn idle(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("three idle nodes for 10 s");
    let sandbox = nodes(3).start().await;
    outage(IDLE_FOR).await;
    let mut private = Vec::new();
    let mut resident = Vec::new();
    let mut binary = Vec::new();
    for node in sandbox.nodes() {
        let id = node.process_id();
        let exited = || format!("{} has exited", node.name());
        private.push(private_mib(id.unsigned_abs()).with_context(exited)?);
        resident.push(resident_bytes(id).with_context(exited)? as f64 / MIB);
        let program = std::fs::metadata(format!("/proc/{id}/exe"))?;
        binary.push(program.len() as f64 / MIB);
    }
    for (name, sizes) in [(PRIVATE, private), (RESIDENT, resident), (BINARY, binary)] {
        if selection.wants(name) {
            let runs = sizes.len();
            report.row(Row::alone(name, median(sizes), "MiB", runs));
        }
    }
    Ok(())
}

/// The anonymous memory of a process, which the kernel cannot drop as it can mapped code. Pages that processes share after a
/// fork are divided among them. Returns `None` if the process has exited.
fn private_mib(id: u32) -> Option<f64> {
    let sizes = std::fs::read_to_string(format!("/proc/{id}/smaps_rollup")).ok()?;
    let size = sizes
        .lines()
        .find_map(|line| line.strip_prefix("Pss_Anon:"))?;
    let kib: f64 = size.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024.0)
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
