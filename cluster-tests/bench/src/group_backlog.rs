//! How fast one group runs its jobs, one at a time, while many more wait behind them in etcd.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::api::{function_path, send};
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::wait::outage;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use protocol::api::BatchResults;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::durable_node::DurableNode;
use super::payload::Payload;
use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;
use super::webhook::Webhook;

/// The row of this part, which can also compare two builds.
pub(super) const NAME: &str = "group_backlog_etcd_rps";

const FUNCTION: &str = "job";

/// The jobs that wait, and those of them that are timed.
const WAITING: u32 = 50_000;
const TIMED: u32 = 2_000;

/// Older builds commit the items of one group in a batch one by one. Many small batches at once still share commits.
const BATCH_LEN: u32 = 50;
const PRODUCERS: usize = 128;

/// How long the node may keep rejecting the items of one batch, and the pause before each retry.
const ACCEPTED_WITHIN: Duration = Duration::from_mins(2);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest wait for the next job.
const CALLED_WITHIN: Duration = Duration::from_mins(1);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    let ours = Box::pin(jobs_per_second(selection, None)).await?;
    report.row(match &selection.against {
        Some(binary) => {
            let other = Box::pin(jobs_per_second(selection, Some(binary))).await?;
            Row::compared(NAME, ours, other, "jobs/s", 1)
        }
        None => Row::alone(NAME, ours, "jobs/s", 1),
    });
    Ok(())
}

/// Fills the group while its function is paused, resumes it, and times the first jobs.
async fn jobs_per_second(selection: &Selection, binary: Option<&Path>) -> anyhow::Result<f64> {
    let waiting = selection.scaled(WAITING);
    let timed = selection.scaled(TIMED);
    let (called, mut calls) = mpsc::unbounded_channel();
    let webhook = Webhook::start(move || {
        // Fails only after the measurement has ended.
        let _ = called.send(Instant::now());
        std::future::ready(())
    })
    .await?;
    let durable = DurableNode::start(true, binary).await?;
    let record = Record::http(FUNCTION, &webhook.url).delivery("concurrentPerGroup", 1.into());
    durable.sandbox.register(&record).await;
    let node = durable.sandbox.node(0);

    progress(&format!("filling one group with {waiting} jobs"));
    post(&node, "pause").await?;
    let batches = stream::iter(0..waiting / BATCH_LEN).map(|_| submit_batch(&node));
    let () = batches.buffer_unordered(PRODUCERS).try_collect().await?;
    ensure!(calls.is_empty(), "a job ran while its function was paused");

    progress(&format!("running the first {timed} of them"));
    post(&node, "resume").await?;
    let mut next_call = async || {
        let call = timeout(CALLED_WITHIN, calls.recv()).await;
        let call = call.context("wait for the group's next job")?;
        call.context("the webhook has stopped")
    };
    // A job has ended when its successor starts.
    let first = next_call().await?;
    let mut last = first;
    for _ in 0..timed {
        last = next_call().await?;
    }
    let succeeded = node.metric("hearth_executions_total", "succeeded").await;
    // The node may count a job after it has started the next one.
    ensure!(
        succeeded >= f64::from(timed - 1),
        "only {succeeded} of {timed} jobs succeeded"
    );
    Ok(f64::from(timed) / (last - first).as_secs_f64())
}

async fn post(node: &Node, action: &str) -> anyhow::Result<()> {
    let path = format!("{}/{action}", function_path(FUNCTION));
    let answer = node.config(Method::POST, &path, None).await;
    ensure!(answer.is_ok(), "{path}: {answer:?}");
    Ok(())
}

/// Submits one batch, and retries the items that the node is too busy for.
async fn submit_batch(node: &Node) -> anyhow::Result<()> {
    let item = json!({ "payload": Payload::Small.value(), "group": "customer-7" });
    let deadline = Instant::now() + ACCEPTED_WITHIN;
    let mut len = BATCH_LEN as usize;
    loop {
        let body = json!({ "function_name": FUNCTION, "items": vec![&item; len] });
        let request = node.request(Method::POST, &node.functions_url("/invoke/batch"));
        let answer = send(request.json(&body)).await;
        let answer = answer.map_err(|lost| anyhow::anyhow!("submit a batch: {lost:?}"))?;
        ensure!(
            matches!(answer.status, 202 | 207),
            "submit a batch: {answer:?}"
        );
        let BatchResults { results } = serde_json::from_str(&answer.body)?;
        let errors: Vec<_> = results
            .into_iter()
            .filter_map(|result| result.error)
            .collect();
        let Some(error) = errors.first() else {
            return Ok(());
        };
        ensure!(
            matches!(error.status, 429 | 500..) && Instant::now() < deadline,
            "submit a job: {error:?}"
        );
        len = errors.len();
        outage(RETRY_PAUSE).await;
    }
}
