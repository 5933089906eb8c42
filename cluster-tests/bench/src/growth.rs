//! What ten times the functions, versions or schedules cost a node, and what it uses while it is idle with many functions.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::api::function_path;
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::outage;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::durable_node::data_directory;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, processor_time, progress};

const FUNCTIONS_CPU: &str = "growth_functions_cpu";
const FUNCTIONS_BYTES: &str = "growth_functions_bytes";
const VERSIONS_CPU: &str = "growth_versions_cpu";
const VERSIONS_BYTES: &str = "growth_versions_bytes";
const SCHEDULES_CPU: &str = "growth_schedules_cpu";
const SCHEDULES_BYTES: &str = "growth_schedules_bytes";
const IDLE: &str = "growth_idle_cpu";

/// The rows of this part.
pub(super) const NAMES: [&str; 7] = [
    FUNCTIONS_CPU,
    FUNCTIONS_BYTES,
    IDLE,
    VERSIONS_CPU,
    VERSIONS_BYTES,
    SCHEDULES_CPU,
    SCHEDULES_BYTES,
];

const FEW: usize = 1_000;
const MANY: usize = 10_000;
const RUNS: usize = 3;

/// The functions that get versions in turn; enough for the default `versions.per_function_max`.
const VERSIONED_FUNCTIONS: usize = 100;

/// The spaces that get schedules in turn; enough for the default `schedules.per_space_max`.
const SPACES: usize = 10;

/// The pause before each reading, so that it includes work that the node does after its response.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// As long as the default `executor.reconcile_interval`.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The records that a run creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Functions,
    Versions,
    Schedules,
}

/// What a node has used.
#[derive(Debug, Clone, Copy)]
struct Usage {
    cpu_seconds: f64,
    written_mib: f64,
}

/// The measurements on one node.
#[derive(Debug)]
struct Run {
    few: Usage,
    many: Usage,
    /// The percentage of a core that it used afterwards, if that was measured.
    idle_percent: Option<f64>,
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for (kind, label, cpu, bytes) in [
        (Kind::Functions, "functions", FUNCTIONS_CPU, FUNCTIONS_BYTES),
        (Kind::Versions, "versions", VERSIONS_CPU, VERSIONS_BYTES),
        (Kind::Schedules, "schedules", SCHEDULES_CPU, SCHEDULES_BYTES),
    ] {
        let wants_idle = kind == Kind::Functions && selection.wants(IDLE);
        if !wants_idle && !selection.wants_any(&[cpu, bytes]) {
            continue;
        }
        let mut runs = Vec::new();
        for number in 1..=RUNS {
            progress(&format!("10,000 {label}, run {number} of {RUNS}"));
            runs.push(Box::pin(Run::measure(kind, wants_idle)).await?);
        }
        if wants_idle {
            let percent = median(runs.iter().filter_map(|run| run.idle_percent));
            report.row(Row::alone(IDLE, percent, "% of a core", RUNS));
        }
        let rows = [
            row(cpu, "s", &runs, |usage| usage.cpu_seconds),
            row(bytes, "MiB", &runs, |usage| usage.written_mib),
        ];
        for row in rows.into_iter().filter(|row| selection.wants(&row.name)) {
            report.row(row);
        }
    }
    Ok(())
}

impl Run {
    /// The node has the embedded store, so that its process has all the costs.
    async fn measure(kind: Kind, wants_idle: bool) -> anyhow::Result<Self> {
        let directory = data_directory()?;
        let options = NodeOptions {
            data_dir: Some(directory.path().join("data")),
            ..NodeOptions::default()
        };
        let builder = Sandbox::builder().detect_processors().embedded();
        let sandbox = builder.node(options).start().await;
        let node = sandbox.node(0);
        if kind == Kind::Versions {
            Kind::Functions
                .create(&node, 0..VERSIONED_FUNCTIONS)
                .await?;
        }
        let before = Usage::after(SETTLE_TIME, &node).await?;
        kind.create(&node, 0..FEW).await?;
        let few = Usage::after(SETTLE_TIME, &node).await?;
        kind.create(&node, FEW..MANY).await?;
        let many = Usage::after(SETTLE_TIME, &node).await?;
        let mut idle_percent = None;
        if wants_idle {
            let begun = Instant::now();
            let idle = Usage::after(IDLE_TIME, &node).await?.since(many);
            idle_percent = Some(100.0 * idle.cpu_seconds / begun.elapsed().as_secs_f64());
        }
        Ok(Self {
            few: few.since(before),
            many: many.since(before),
            idle_percent,
        })
    }
}

impl Kind {
    /// Creates the records with these numbers, one after the other.
    async fn create(self, node: &Node, numbers: Range<usize>) -> anyhow::Result<()> {
        for number in numbers {
            match self {
                Self::Functions => {
                    let record = function(number);
                    post(node, "/v1/spaces/default/functions", record.json()).await?;
                }
                Self::Versions => {
                    // Only a function that has changed gets a new version.
                    let record = function(number % VERSIONED_FUNCTIONS);
                    let record = record.env("CHANGE", &number.to_string());
                    node.update(record.json()).await;
                    let path = format!("{}/versions", function_path(record.id()));
                    post(node, &path, &json!({})).await?;
                }
                Self::Schedules => {
                    let path = format!("/v1/spaces/space-{}/schedules", number % SPACES);
                    let yearly = json!({
                        "scheduleId": format!("schedule-{number}"),
                        "cron": "0 3 1 1 *",
                        "eventType": "report.due",
                    });
                    post(node, &path, &yearly).await?;
                }
            }
        }
        Ok(())
    }
}

impl Usage {
    async fn after(pause: Duration, node: &Node) -> anyhow::Result<Self> {
        outage(pause).await;
        Self::of_process(node.process_id())
    }

    fn of_process(id: i32) -> anyhow::Result<Self> {
        let time = processor_time::with_ended_threads(id)?;
        let path = format!("/proc/{id}/io");
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        let bytes = written_bytes(&text).with_context(|| format!("{path} has no write_bytes"))?;
        Ok(Self {
            cpu_seconds: time.as_secs_f64(),
            written_mib: bytes as f64 / (1024.0 * 1024.0),
        })
    }

    fn since(self, earlier: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            written_mib: self.written_mib - earlier.written_mib,
        }
    }
}

fn row(name: &str, unit: &'static str, runs: &[Run], figure: fn(Usage) -> f64) -> Row {
    let many: Vec<_> = runs.iter().map(|run| figure(run.many)).collect();
    let few: Vec<_> = runs.iter().map(|run| figure(run.few)).collect();
    Row::paired(name, &many, &few, unit)
}

/// A function that is never called.
fn function(number: usize) -> Record {
    Record::command(&format!("function-{number}"), ["true"])
}

async fn post(node: &Node, path: &str, body: &Value) -> anyhow::Result<()> {
    let answer = node.config(Method::POST, path, Some(body)).await;
    ensure!(answer.status == 201, "{path}: {answer:?}");
    Ok(())
}

/// The bytes written to storage, from the text of `/proc/PID/io`.
fn written_bytes(text: &str) -> Option<u64> {
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix("write_bytes:"))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_are_those_for_storage() {
        let text = "wchar: 9\ncancelled_write_bytes: 7\nwrite_bytes: 4096\n";
        assert_eq!(written_bytes(text), Some(4096));
        assert_eq!(written_bytes("wchar: 9\n"), None);
    }

    #[test]
    fn usage_includes_threads_that_have_ended() {
        let id = i32::try_from(std::process::id()).unwrap();
        let before = Usage::of_process(id).unwrap();
        let thread = std::thread::spawn(|| crate::function::spin(Duration::from_millis(20)));
        thread.join().unwrap();
        let used = Usage::of_process(id).unwrap().since(before);
        assert!(used.cpu_seconds >= 0.02, "{used:?}");
    }
}
