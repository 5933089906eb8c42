//! Cold starts of the native runtime: one at a time beside `crun run`, and many in parallel.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::until;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::cold::{QUIET_TIME, RUNS, invoke};
use super::crun::Bundle;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const COLD: &str = "cold_start_native";
const COLD_MS: &str = "cold_start_native_ms";
const NO_SPARES: &str = "cold_start_native_no_spares";
const IN_USE: &str = "cold_start_native_image_in_use";
const RATE: &str = "native_starts_per_second";

/// The rows of this part.
pub(super) const NAMES: [&str; 5] = [COLD, COLD_MS, NO_SPARES, IN_USE, RATE];

/// All functions here have one image. Without this, each would find a container that was created for the one before.
pub(super) const NO_CONTAINERS: (&str, &str) = ("HEARTH_CONTAINERS__SPARE_CONTAINERS_MAX", "0");
pub(super) const NO_SANDBOXES: (&str, &str) = ("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0");

/// The starts of one parallel run, far more than a node has spares, and the number of callers.
const STARTS: u32 = 300;
const CALLERS: usize = 8;

const STOPS_WITHIN: Duration = Duration::from_mins(1);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    if selection.wants_any(&[COLD, COLD_MS]) {
        progress(COLD);
        let (ours, crun) = with_node(&[NO_CONTAINERS], measure_first_calls).await?;
        let rows = [
            Row::paired(COLD, &ours, &crun, "ms"),
            Row::alone(COLD_MS, median(ours), "ms", RUNS),
        ];
        rows.into_iter()
            .filter(|row| selection.wants(&row.name))
            .for_each(|row| report.row(row));
    }
    for (name, settings) in [
        (NO_SPARES, &[NO_CONTAINERS, NO_SANDBOXES][..]),
        (IN_USE, &[]),
    ] {
        if selection.wants(name) {
            progress(name);
            let (ours, crun) = with_node(settings, measure_first_calls).await?;
            report.row(Row::paired(name, &ours, &crun, "ms"));
        }
    }
    if selection.wants(RATE) {
        progress(RATE);
        let rate = with_node(&[], measure_rate).await?;
        report.row(Row::alone(RATE, rate, "1/s", RUNS));
    }
    Ok(())
}

/// Measures with one native node that has unpacked the image `hello`. Drains it afterwards, which removes its containers.
pub(super) async fn with_node<T>(
    settings: &[(&str, &str)],
    measure: impl AsyncFnOnce(&Sandbox) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let builder = Sandbox::builder().nodes(1).embedded().containers();
    let mut builder = builder.env("HEARTH_CONTAINERS__RUNTIME", "native");
    for (name, value) in settings {
        builder = builder.env(name, value);
    }
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    let measuring = AssertUnwindSafe(async {
        sandbox
            .register(&Record::container("unpack", "hello").idle_seconds(1))
            .await;
        invoke(&node, "unpack", "cold").await?;
        wait_for_instances(&node, 0).await;
        measure(&sandbox).await
    });
    let outcome = measuring.catch_unwind().await;
    node.term();
    node.exited(STOPS_WITHIN).await;
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Waits until idle instances have stopped and `count` are left.
pub(super) async fn wait_for_instances(node: &Node, count: u32) {
    until("idle instances stop", STOPS_WITHIN, || async {
        node.cluster()
            .await
            .is_ok_and(|cluster| cluster.nodes[0].instances == count)
    })
    .await;
}

/// The milliseconds of the first calls of new functions, and of crun, in turns.
async fn measure_first_calls(sandbox: &Sandbox) -> anyhow::Result<(Vec<f64>, Vec<f64>)> {
    let bundle = Bundle::create(sandbox.dir())?;
    // Fills the caches, as the node's first start did.
    bundle.measure().await?;
    let mut ours = Vec::new();
    let mut crun = Vec::new();
    for run in 0..RUNS {
        let record = Record::container(&format!("first-{run}"), "hello").idle_seconds(600);
        sandbox.register(&record).await;
        tokio::time::sleep(QUIET_TIME).await;
        ours.push(invoke(&sandbox.node(0), record.id(), "cold").await?);
        crun.push(bundle.measure().await?);
    }
    Ok((ours, crun))
}

/// The median number of answered cold calls a second. Instances stop after a second, so their removal competes with later starts.
async fn measure_rate(sandbox: &Sandbox) -> anyhow::Result<f64> {
    let node = &sandbox.node(0);
    let functions: Vec<_> = (0..STARTS).map(|index| format!("f{index}")).collect();
    for function in &functions {
        let record = Record::container(function, "hello").memory_mb(16);
        sandbox.register(&record.idle_seconds(1)).await;
    }
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        wait_for_instances(node, 0).await;
        tokio::time::sleep(QUIET_TIME).await;
        let begun = Instant::now();
        let calls = stream::iter(&functions).map(|function| invoke(node, function, "cold"));
        let _: Vec<_> = calls.buffer_unordered(CALLERS).try_collect().await?;
        rates.push(f64::from(STARTS) / begun.elapsed().as_secs_f64());
    }
    Ok(median(rates))
}
