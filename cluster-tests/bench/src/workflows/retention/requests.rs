//! The requests to the node with the full store.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use cluster_tests::api::{Answer, send};
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::wait::eventually;
use http::Method;
use protocol::api::{BackupReport, Finding, Findings};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::WAIT_MAX;
use crate::workflows::{FUNCTION, existing};

pub(super) const EXECUTIONS: &str = "/v1/spaces/default/executions";

/// The function of the delayed jobs.
const REMINDER: &str = "reminder";

/// The output of `fill`.
#[derive(Debug, Deserialize)]
pub(super) struct Samples {
    workflows: Vec<Sample>,
    pub(super) jobs: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Sample {
    id: String,
    name: String,
    input: String,
}

/// A page of a list, of which only the length matters.
#[derive(Debug, Deserialize)]
struct Page {
    executions: Vec<IgnoredAny>,
    next: Option<String>,
}

/// Registers the functions that `fill` names.
pub(super) async fn register(node: &Node) -> anyhow::Result<()> {
    let program = std::env::current_exe()?.with_file_name("workflow");
    let workflow = Record::command(FUNCTION, [existing(&program)?]);
    let reminder = Record::command(REMINDER, ["cat"]).stdio();
    for record in [workflow.lambda().durable(), reminder] {
        let path = "/v1/spaces/default/functions";
        let body = record.json();
        let answer = node.config(Method::POST, path, Some(body)).await;
        ensure!(answer.status == 201, "register {body}: {answer:?}");
    }
    Ok(())
}

/// Reads a path of the config API.
pub(super) async fn get(node: &Node, path: &str) -> anyhow::Result<Answer> {
    let answer = node.config(Method::GET, path, None).await;
    ensure!(answer.is_ok(), "read {path}: {answer:?}");
    Ok(answer)
}

/// The findings of `hearth doctor`.
pub(super) async fn findings(node: &Node) -> anyhow::Result<Vec<Finding>> {
    let answer = get(node, "/v1/cluster/findings").await?;
    Ok(serde_json::from_str::<Findings>(&answer.body)?.findings)
}

/// Lists all executions with a status, and returns their number.
pub(super) async fn count(node: &Node, status: &str) -> anyhow::Result<usize> {
    let mut len = 0;
    let mut after = String::new();
    loop {
        let path = format!("{EXECUTIONS}?status={status}&limit=1000{after}");
        let page: Page = serde_json::from_str(&get(node, &path).await?.body)?;
        len += page.executions.len();
        let Some(next) = page.next else {
            return Ok(len);
        };
        after = format!("&after={next}");
    }
}

/// Starts each sample again with its key, and checks that the answer names it. Returns the longest time.
pub(super) async fn repeat_starts(node: &Node, samples: &Samples) -> anyhow::Result<Duration> {
    let mut slowest = Duration::ZERO;
    for Sample { id, name, input } in &samples.workflows {
        let payload: Value = serde_json::from_str(input)?;
        let body = json!({ "function_name": FUNCTION, "payload": payload, "async": true });
        let request = node.request(Method::POST, &node.functions_url("/invoke"));
        let sent = send(request.header("idempotency-key", name.as_str()).json(&body)).await;
        let answer = sent.map_err(|lost| anyhow!("start {name} again: {lost:?}"))?;
        ensure!(
            answer.status < 300 && answer.json()["execution"] == id.as_str(),
            "the key {name} is that of {id}, but its start got {answer:?}"
        );
        slowest = slowest.max(answer.elapsed);
    }
    Ok(slowest)
}

pub(super) async fn delay_job(node: &Node) -> anyhow::Result<()> {
    let body = json!({ "function_name": REMINDER, "async": true, "delay_seconds": 86_400 });
    let answer = node.invoke_raw(body.to_string()).await;
    ensure!(answer.status == 202, "submit a delayed job: {answer:?}");
    Ok(())
}

/// Schedules backups, waits for the first, and returns its size in bytes.
pub(super) async fn back_up(node: &Node, destination: &str) -> anyhow::Result<u64> {
    cluster_tests::backups::set_key(node).await;
    let path = "/v1/cluster/backups/schedule";
    let body = json!({ "destination": destination });
    let answer = node.config(Method::PUT, path, Some(&body)).await;
    ensure!(answer.status < 300, "schedule backups: {answer:?}");
    let ended = eventually("the backup ends", WAIT_MAX, || async {
        let answer = get(node, "/v1/cluster/backups").await?;
        let report: BackupReport = serde_json::from_str(&answer.body)?;
        let status = report
            .status
            .filter(|status| status.last_attempt_at.is_some());
        status.context("it still runs")
    });
    let status = ended.await;
    if let Some(error) = status.last_error {
        bail!("the backup failed: {error}");
    }
    Ok(status.bytes)
}
