//! What a call takes longer if its native instance is frozen, or has also given its memory back.

use std::time::Duration;

use cluster_tests::api::function_path;
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use http::Method;
use serde_json::{Value, json};

use super::cold::{QUIET_TIME, invoke};
use super::native::{wait_for_instances, with_node};
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const FROZEN: &str = "frozen_call_added";
const RECLAIMED: &str = "reclaimed_call_added";

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = [FROZEN, RECLAIMED];

/// More than for starts, as the figure is a small difference.
const RUNS: usize = 21;

/// The memory is enough for `warm` and one of the other two functions.
const SETTINGS: [(&str, &str); 3] = [
    ("HEARTH_EXECUTOR__FREEZE_AFTER", "50ms"),
    ("HEARTH_EXECUTOR__SWEEP_INTERVAL", "50ms"),
    ("HEARTH_EXECUTOR__MEMORY_MAX", "350MiB"),
];

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for name in NAMES {
        if selection.wants(name) {
            progress(name);
            let measure = async |sandbox: &Sandbox| measure_calls(sandbox, name == RECLAIMED).await;
            let (frozen, warm) = with_node(&SETTINGS, measure).await?;
            report.row(Row::alone(name, frozen - warm, "ms", RUNS));
            report.note(format!("{name}: {frozen:.2} ms, a warm call {warm:.2} ms"));
        }
    }
    Ok(())
}

/// The median milliseconds of a call of a frozen instance and of a warm one, in turns and after equal pauses.
async fn measure_calls(sandbox: &Sandbox, is_reclaimed: bool) -> anyhow::Result<(f64, f64)> {
    let node = &sandbox.node(0);
    let record = |id| {
        Record::container(id, "hello")
            .memory_mb(128)
            .idle_seconds(600)
    };
    for record in [record("frozen").freeze(), record("warm")] {
        sandbox.register(&record).await;
        invoke(node, record.id(), "cold").await?;
    }
    sandbox.register(&record("other").idle_seconds(1)).await;
    let mut frozen = Vec::new();
    let mut warm = Vec::new();
    for _ in 0..RUNS {
        wait_for_field(node, "state", json!("frozen")).await;
        if is_reclaimed {
            invoke(node, "other", "cold").await?;
            wait_for_instances(node, 2).await;
        }
        wait_for_field(node, "reclaimed", json!(is_reclaimed)).await;
        for (function, figures) in [("frozen", &mut frozen), ("warm", &mut warm)] {
            tokio::time::sleep(QUIET_TIME).await;
            figures.push(invoke(node, function, "warm").await?);
        }
    }
    Ok((median(frozen), median(warm)))
}

/// Waits until the node reports this about the instance of the function `frozen`.
async fn wait_for_field(node: &Node, field: &str, expected: Value) {
    let path = format!("{}/scaling", function_path("frozen"));
    let what = format!("{field} of the instance is {expected}");
    eventually(&what, Duration::from_secs(20), || async {
        let scaling = node.config(Method::GET, &path, None).await.json();
        if scaling["nodes"][0]["instances"][0][field] == expected {
            Ok(())
        } else {
            Err(scaling.to_string())
        }
    })
    .await;
}
