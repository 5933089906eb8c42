//! How long three nodes take for a batch that one of them accepts, compared with the time if no slot were ever idle.

use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use cluster_tests::api::send;
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::wait::eventually;
use http::Method;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::durable_node::DurableNode;
use super::nodes::READY_WITHIN;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{function, progress};

/// The row of this part, which can also compare two builds.
pub(super) const NAME: &str = "batch_600_slots_s";

const FUNCTION: &str = "job";

/// The number of nodes, and of instances.
const NODES: u32 = 3;
const SLOTS_PER_INSTANCE: u32 = 200;
const SLOTS: u32 = NODES * SLOTS_PER_INSTANCE;

const JOBS: u32 = 3_000;
const JOB_TIME: Duration = Duration::from_secs(1);

/// The most items that one request may have.
const ITEMS_MAX: usize = 1_000;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const FINISHED_WITHIN: Duration = Duration::from_mins(3);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress(&format!("{JOBS} jobs of one second on {SLOTS} slots"));
    let ours = Box::pin(time_batches(selection.rounds, None)).await?;
    let reference = match &selection.against {
        Some(binary) => Box::pin(time_batches(selection.rounds, Some(binary))).await?,
        None => vec![ideal_time(JOBS).as_secs_f64(); selection.rounds],
    };
    report.row(Row::paired(NAME, &ours, &reference, "s"));
    Ok(())
}

fn ideal_time(jobs: u32) -> Duration {
    JOB_TIME * jobs.div_ceil(SLOTS)
}

/// Starts a cluster, and returns the seconds that each round took.
async fn time_batches(rounds: usize, binary: Option<&Path>) -> anyhow::Result<Vec<f64>> {
    let durable = DurableNode::start(true, binary).await?;
    durable.add_peers(NODES as usize - 1, binary).await;
    let program = function::program()?;
    let workers = SLOTS_PER_INSTANCE.to_string();
    let record = Record::command(FUNCTION, [&program, "sleep", "127.0.0.1", &workers])
        .concurrency(SLOTS_PER_INSTANCE)
        .min(NODES)
        .max(NODES);
    durable.sandbox.register(&record).await;
    let nodes = durable.sandbox.nodes();
    eventually("each node has an instance", READY_WITHIN, || async {
        for node in &nodes {
            let ids = node.instance_ids().await.map_err(|error| anyhow!(error))?;
            ensure!(ids.len() == 1, "{} has {ids:?}", node.name());
        }
        Ok(())
    })
    .await;

    // This opens the connections to the instances, and between the nodes.
    run_batch(&nodes, "warm-up", SLOTS).await?;
    let mut seconds = Vec::new();
    for round in 0..rounds {
        let took = run_batch(&nodes, &round.to_string(), JOBS).await?;
        seconds.push(took.as_secs_f64());
    }
    Ok(seconds)
}

/// Submits jobs with keys to the first node, and returns the time until the last result was stored.
async fn run_batch(nodes: &[Node], name: &str, jobs: u32) -> anyhow::Result<Duration> {
    let expected = count_results(nodes).await + f64::from(jobs);
    let items = Vec::from_iter((0..jobs).map(|number| {
        json!({ "payload": JOB_TIME.as_millis(), "idempotency_key": format!("{name}-{number}") })
    }));
    let url = nodes[0].functions_url("/invoke/batch");
    let begun = Instant::now();
    for items in items.chunks(ITEMS_MAX) {
        let body = json!({ "function_name": FUNCTION, "items": items });
        let answer = send(nodes[0].request(Method::POST, &url).json(&body)).await;
        let answer = answer.map_err(|lost| anyhow!("submit a batch: {lost:?}"))?;
        ensure!(answer.status == 202, "submit a batch: {answer:?}");
    }
    // Counting costs the nodes time, so it begins only when they can have finished.
    sleep_until(begun + ideal_time(jobs)).await;
    while count_results(nodes).await < expected {
        ensure!(
            begun.elapsed() < FINISHED_WITHIN,
            "the jobs did not succeed within {FINISHED_WITHIN:?}"
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(begun.elapsed())
}

async fn count_results(nodes: &[Node]) -> f64 {
    let mut count = 0.0;
    for node in nodes {
        count += node.metric("hearth_executions_total", "succeeded").await;
    }
    count
}
