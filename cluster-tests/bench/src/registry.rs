//! With 10,000 functions and 10,000 subscriptions: the time that a node needs to build its index, and to find a route.

use std::hint::black_box;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::many;
use cluster_tests::node::Node;
use cluster_tests::process::resident_bytes;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::until;
use protocol::PathTree;
use serde_json::json;
use tokio::time::Instant;

use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const REBUILD: &str = "registry_rebuild_ms";
const CHANGE: &str = "registry_change_ms";
const MEMORY: &str = "registry_20k_rss_mib";
const LOOKUP: &str = "path_lookup_ns";

/// The rows of this part.
pub(super) const NAMES: [&str; 4] = [REBUILD, CHANGE, MEMORY, LOOKUP];

/// The number of functions, and of subscriptions.
const COUNT: usize = 10_000;

const RUNS: usize = 5;
const LOOKUPS: usize = 100_000;
const READY_WITHIN: Duration = Duration::from_mins(1);
const METRIC: &str = "hearth_registry_rebuild_seconds";

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    if selection.wants(LOOKUP) {
        lookup(report)?;
    }
    if selection.wants_any(&[REBUILD, CHANGE, MEMORY]) {
        registry(selection, report).await?;
    }
    Ok(())
}

/// Looks up every route in turn, so that the processor's caches do not help.
fn lookup(report: &mut Report) -> anyhow::Result<()> {
    progress("routes among 10,000");
    let mut tree = PathTree::default();
    for (at, path) in (0..COUNT).map(|at| (at, path(at))) {
        tree.add(&path, at)?;
    }
    let paths: Vec<_> = (0..COUNT)
        .map(|at| path(at).replace(":id", "4711").replace("*rest", "a/b"))
        .collect();
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let begun = Instant::now();
        for path in paths.iter().cycle().take(LOOKUPS) {
            ensure!(black_box(tree.resolve(path)).is_some(), "{path} is found");
        }
        times.push(begun.elapsed().as_secs_f64() * 1e9 / LOOKUPS as f64);
    }
    let runs = times.len();
    report.row(Row::alone(LOOKUP, median(times), "ns", runs));
    Ok(())
}

/// A restarted node builds its whole index; one more subscription rebuilds the part for its method and space.
async fn registry(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("10,000 functions and 10,000 subscriptions");
    let sandbox = Sandbox::builder().nodes(1).start().await;
    let node = sandbox.node(0);
    // No function is called here, so nothing needs to listen.
    many::create(&sandbox, COUNT, "http://127.0.0.1:9/").await;
    until("the node has all records", READY_WITHIN, || async {
        node.metric("gateway_subscriptions_total", "default").await >= COUNT as f64
    })
    .await;
    let mut rebuilds = Vec::new();
    let mut changes = Vec::new();
    let mut memory = Vec::new();
    for run in 0..RUNS {
        node.kill9();
        node.restart();
        node.wait_ready(READY_WITHIN).await;
        let (sum, count) = seconds(&node).await;
        rebuilds.push(sum * 1e3 / count);
        let more = json!({
            "event": "http",
            "method": "GET",
            "path": format!("/more-{run}"),
            "functionId": "function-0",
        });
        node.subscribe(&more).await;
        until("the change is counted", READY_WITHIN, || async {
            seconds(&node).await.1 > count
        })
        .await;
        let (after, times) = seconds(&node).await;
        changes.push((after - sum) * 1e3 / (times - count));
        if let Some(bytes) = resident_bytes(node.process_id()) {
            memory.push(bytes as f64 / (1024.0 * 1024.0));
        }
    }
    let rows = [
        Row::alone(REBUILD, median(rebuilds), "ms", RUNS),
        Row::alone(CHANGE, median(changes), "ms", RUNS),
        Row::alone(MEMORY, median(memory), "MiB", RUNS),
    ];
    for row in rows.into_iter().filter(|row| selection.wants(&row.name)) {
        report.row(row);
    }
    Ok(())
}

/// The total time that the node has spent on its index of subscriptions, and the number of rebuilds.
async fn seconds(node: &Node) -> (f64, f64) {
    let metric_name = |what: &str| format!("{METRIC}_{what}");
    let label = "subscriptions";
    (
        node.metric(&metric_name("sum"), label).await,
        node.metric(&metric_name("count"), label).await,
    )
}

/// Typical routes of an API with 100 resources, with parameters and wildcards.
fn path(at: usize) -> String {
    let resource = at % 100;
    let action = at / 100;
    match at % 5 {
        0..3 => format!("/v1/resource-{resource}/action-{action}"),
        3 => format!("/v1/resource-{resource}/of/action-{action}/:id"),
        _ => format!("/v1/resource-{resource}/of/action-{action}/*rest"),
    }
}
