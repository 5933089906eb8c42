//! 100,000 waiting executions on three nodes: what they cost while nothing is due, and how late other timers fire beside them.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use cluster_tests::process::resident_bytes;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::{eventually, outage};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::time::Instant;

use super::{FUNCTION, etcd_metric, execute, start_cluster};
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::{median, processor_time, progress};

const IDLE: &str = "waiting_idle_cpu";
const MEMORY: &str = "waiting_added_mib";
const LATE: &str = "waiting_timer_late_ms";

/// The rows of this part.
pub(crate) const NAMES: [&str; 3] = [IDLE, MEMORY, LATE];

const WAITING: u32 = 100_000;

/// The shortest wait of those executions, in seconds. Each waits one second longer than the one before.
const DAY: u32 = 86_400;

/// The number of concurrent clients that start them.
const CLIENTS: usize = 64;

/// How long the last of them may take to reach its wait.
const WAITING_WITHIN: Duration = Duration::from_mins(15);

/// The pause before each first reading.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Long enough to include work that is due once a minute.
const IDLE_TIME: Duration = Duration::from_mins(1);

/// By default, nodes compact etcd's history when it is 60 to 90 s old.
const COMPACTED_AFTER: Duration = Duration::from_mins(2);

/// The timers that are measured, and their longest wait in seconds. That is long enough to include work that is due once a minute.
const TIMERS: usize = 300;
const TIMER_SECONDS_MAX: u32 = 60;

const MIB: f64 = 1024.0 * 1024.0;

/// What a process has used.
#[derive(Debug, Clone, Copy)]
struct Usage {
    processor_seconds: f64,
    resident_mib: f64,
}

/// The usage of all processes at one time.
#[derive(Debug)]
struct Reading {
    time: Instant,
    nodes: Vec<Usage>,
    etcd: Usage,
}

pub(crate) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    let waiting = selection.scaled(WAITING);
    progress(&format!("{waiting} waiting executions"));
    let sandbox = Box::pin(start_cluster()).await?;
    let nodes = sandbox.nodes();
    let mut empty = None;
    if selection.wants_any(&[IDLE, MEMORY]) {
        empty = Some(Reading::after(SETTLE_TIME, &sandbox).await?);
    }
    let begun = Instant::now();
    start_executions(&nodes, waiting).await?;
    eventually("all executions wait", WAITING_WITHIN, || {
        check_waiting(&nodes, waiting)
    })
    .await;
    let seconds = begun.elapsed().as_secs();
    report.note(format!(
        "{waiting} executions reached their waits in {seconds} s"
    ));

    if let Some(empty) = empty {
        measure_idle(&sandbox, &empty, selection, report).await?;
    }
    if selection.wants(LATE) {
        let delays = timer_delays_ms(&nodes).await?;
        let latest = delays.iter().copied().fold(f64::MIN, f64::max);
        report.row(Row::alone(LATE, latest, "ms", 1));
        let middle = median(delays);
        report.note(format!(
            "the median of {TIMERS} timers fired {middle:.0} ms late"
        ));
    }
    Ok(())
}

/// Measures what the waiting executions cost. `empty` is the reading before they were started.
async fn measure_idle(
    sandbox: &Sandbox,
    empty: &Reading,
    selection: &Selection,
    report: &mut Report,
) -> anyhow::Result<()> {
    let before = Reading::after(SETTLE_TIME, sandbox).await?;
    let after = Reading::after(IDLE_TIME, sandbox).await?;
    let idle_seconds = after.time.duration_since(before.time).as_secs_f64();
    let percent = |from: Usage, to: Usage| {
        100.0 * (to.processor_seconds - from.processor_seconds) / idle_seconds
    };
    let added = |from: Usage, to: Usage| to.resident_mib - from.resident_mib;
    if selection.wants(IDLE) {
        let highest = after.highest_since(&before, percent);
        report.row(Row::alone(IDLE, highest, "% of a core", 1));
    }
    if selection.wants(MEMORY) {
        let highest = after.highest_since(empty, added);
        report.row(Row::alone(MEMORY, highest, "MiB", 1));
    }
    report.note(format!(
        "in the next minute, etcd used {:.1} % of a core, and {:.0} MiB more",
        percent(before.etcd, after.etcd),
        added(empty.etcd, after.etcd),
    ));
    report.note(describe_compacted_etcd(sandbox, &before).await?);
    Ok(())
}

/// What the executions cost etcd once it has compacted the history of their starts.
async fn describe_compacted_etcd(sandbox: &Sandbox, filled: &Reading) -> anyhow::Result<String> {
    let pause = COMPACTED_AFTER.saturating_sub(filled.time.elapsed());
    let before = Reading::after(pause, sandbox).await?;
    let after = Reading::after(IDLE_TIME, sandbox).await?;
    let seconds = after.time.duration_since(before.time).as_secs_f64();
    let percent = 100.0 * (after.etcd.processor_seconds - before.etcd.processor_seconds) / seconds;
    let etcd = sandbox.etcd();
    let node = sandbox.node(0);
    let used = etcd_metric(etcd, "etcd_mvcc_db_total_size_in_use_in_bytes").await? / MIB;
    let size = etcd_metric(etcd, "etcd_mvcc_db_total_size_in_bytes").await? / MIB;
    let counted = node.metric("hearth_workflow_store_bytes", "").await / MIB;
    let resident = after.etcd.resident_mib;
    Ok(format!(
        "after its compaction, etcd used {percent:.1} % of a core, {resident:.0} MiB of memory, and {used:.0} of {size:.0} MiB of its database; the quota of workflows counted {counted:.0} MiB"
    ))
}

impl Reading {
    async fn after(pause: Duration, sandbox: &Sandbox) -> anyhow::Result<Self> {
        outage(pause).await;
        let mut nodes = Vec::new();
        for node in sandbox.nodes() {
            let id = node.process_id();
            let bytes = resident_bytes(id).with_context(|| format!("{} has ended", node.name()))?;
            nodes.push(Usage {
                processor_seconds: processor_time::with_ended_threads(id)?.as_secs_f64(),
                resident_mib: bytes as f64 / MIB,
            });
        }
        let time = Instant::now();
        let etcd = Usage {
            processor_seconds: etcd_metric(sandbox.etcd(), "process_cpu_seconds_total").await?,
            resident_mib: etcd_metric(sandbox.etcd(), "process_resident_memory_bytes").await? / MIB,
        };
        Ok(Self { time, nodes, etcd })
    }

    /// The highest figure of any node, from its earlier usage and this one.
    fn highest_since(&self, earlier: &Self, figure: impl Fn(Usage, Usage) -> f64) -> f64 {
        let pairs = earlier.nodes.iter().zip(&self.nodes);
        let figures = pairs.map(|(from, to)| figure(*from, *to));
        figures.fold(f64::MIN, f64::max)
    }
}

/// Starts the executions through the nodes in turn.
async fn start_executions(nodes: &[Node], count: u32) -> anyhow::Result<()> {
    let requests = (0..count).zip(nodes.iter().cycle()).map(|(number, node)| {
        let payload = json!({ "steps": 0, "waitSeconds": DAY + number });
        let body = json!({ "function_name": FUNCTION, "payload": payload, "async": true });
        node.invoke_raw(body.to_string())
    });
    let mut answers = stream::iter(requests).buffer_unordered(CLIENTS);
    while let Some(answer) = answers.next().await {
        ensure!(answer.status == 202, "start an execution: {answer:?}");
    }
    Ok(())
}

/// Checks that each execution has sent its one checkpoint, and that none has ended or is queued.
async fn check_waiting(nodes: &[Node], count: u32) -> Result<(), String> {
    let mut checkpoints = 0.0;
    let mut queued = 0.0;
    let mut ended = 0.0;
    for node in nodes {
        checkpoints += node.metric("hearth_workflow_checkpoints_total", "").await;
        queued += node.metric("gateway_events_backlog", "").await;
        ended += node.metric("hearth_workflows_total", "failed").await;
        ended += node.metric("hearth_workflows_total", "succeeded").await;
    }
    if checkpoints >= f64::from(count) && queued + ended < 1.0 {
        Ok(())
    } else {
        Err(format!(
            "{checkpoints} checkpoints, {queued} queued, {ended} ended"
        ))
    }
}

/// Runs executions that only wait. Returns the time from the end of each wait until the function was invoked.
async fn timer_delays_ms(nodes: &[Node]) -> anyhow::Result<Vec<f64>> {
    let waits = (1..=TIMER_SECONDS_MAX).cycle().take(TIMERS);
    let executions = waits.zip(nodes.iter().cycle()).map(|(seconds, node)| {
        execute(
            node,
            json!({ "steps": 0, "waitSeconds": seconds, "timings": true }),
        )
    });
    let results = try_join_all(executions).await?;
    let delays = results.iter().map(|result| {
        let delay = result["wakeLateMs"].as_f64();
        delay.with_context(|| format!("the result {result} has no wakeLateMs"))
    });
    delays.collect()
}
