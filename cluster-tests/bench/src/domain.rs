//! Checks that the list of calls has every call of a steady load through a domain.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use reqwest::Method;
use serde::Deserialize;

use super::cell::CallPath;
use super::cores::Cores;
use super::load::{self, Shape, Subject};
use super::progress;
use super::report::{Report, Row};
use super::site::{self, Site};

const DROPPED: &str = "domain_dropped_records";

/// The rows of this part.
pub(super) const NAMES: [&str; 1] = [DROPPED];

/// Calls per second, and the length, of the paced load. Its path tells its calls from others in the list.
const PACED_RATE: f64 = 5_000.0;
const PACED_LENGTH: Duration = Duration::from_secs(10);
const PACED_PATH: &str = "/paced";

/// With a higher 99th percentile, the node has not kept the pace.
const PACED_P99_US_MAX: f64 = 1e6;

/// A page of the list of calls, newest first.
#[derive(Deserialize)]
struct CallList {
    calls: Vec<ListedCall>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedCall {
    invocation_id: String,
    started_at_ms: u64,
}

pub(super) async fn measure(cores: &Cores, report: &mut Report) -> anyhow::Result<()> {
    Cores::pin(cores.servers)?;
    progress(DROPPED);
    let site = Site::start(CallPath::Domain, None, cores).await?;
    let node = &site.sandbox.node(0);
    let subject = Subject {
        path: PACED_PATH,
        ..site::subject(CallPath::Domain, site.address)?
    };
    let sample = load::run(cores, &subject, Shape::Paced(PACED_RATE), PACED_LENGTH).await?;
    ensure!(
        sample.p99_us <= PACED_P99_US_MAX,
        "the node did not keep the pace: {sample:?}"
    );
    let calls = sample.taken;
    let listed = count_paced_calls(node).await?;
    let dropped = dropped_records(node).await;
    let counts = format!("{calls} calls, {listed} listed, {dropped} records dropped");
    ensure!(
        listed as f64 + dropped >= calls as f64,
        "calls are neither listed nor counted as dropped: {counts}"
    );
    report.note(format!("domain, {PACED_RATE} requests/s: {counts}"));
    report.detail_of_rounds(DROPPED, "domain", &[sample]);
    report.row(Row::alone(DROPPED, dropped, "records", 1));
    cores.release()
}

/// The records of successful and failed calls that the node has dropped since its start.
pub(super) async fn dropped_records(node: &Node) -> f64 {
    const METRIC: &str = "hearth_log_records_dropped_total";
    node.metric(METRIC, "call").await + node.metric(METRIC, "failed_call").await
}

/// Counts the listed calls of the paced load. Pages overlap, since calls share their millisecond.
async fn count_paced_calls(node: &Node) -> anyhow::Result<usize> {
    let mut ids = HashSet::new();
    let mut period = String::new();
    loop {
        let page = list_calls(node, &format!("search={PACED_PATH}&limit=1000{period}")).await?;
        if let Some(oldest) = page.last() {
            period = format!("&untilMs={}", oldest.started_at_ms);
        }
        let known = ids.len();
        ids.extend(page.into_iter().map(|call| call.invocation_id));
        if ids.len() == known {
            return Ok(known);
        }
    }
}

async fn list_calls(node: &Node, query: &str) -> anyhow::Result<Vec<ListedCall>> {
    let path = format!("/v1/spaces/default/calls?{query}");
    let answer = node.config(Method::GET, &path, None).await;
    ensure!(answer.is_ok(), "{path}: {answer:?}");
    let list: CallList = serde_json::from_str(&answer.body).context(path)?;
    Ok(list.calls)
}
