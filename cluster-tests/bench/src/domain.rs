//! Calls through a domain with the list of calls on, compared with nginx and Caddy with their access logs.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::api::function_path;
use cluster_tests::node::Node;
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use super::cell::{Cell, Load, Payload};
use super::cores::Cores;
use super::function::{ANSWER, Upstream};
use super::load::{self, Sample, Shape, Subject};
use super::nodes::{self, FUNCTION, READY_WITHIN};
use super::proxies::Proxy;
use super::report::{Report, Row, Target};
use super::selection::Selection;
use super::{median, progress};

const NGINX: &str = "domain_c64_rps";
const CADDY: &str = "domain_caddy_c64_rps";
const DROPPED: &str = "domain_dropped_records";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [NGINX, CADDY, DROPPED];

/// It is only sent as `Host`, and never resolved.
const HOST: &str = "bench.example.com";

/// The slots that `hearth up` gives an instance of a function with a domain.
const SLOTS: u32 = 1_000;

const CALLERS: usize = 64;

/// Calls per second, and the length, of the paced load. Its path tells its calls from others in the list.
const PACED_RATE: f64 = 5_000.0;
const PACED_LENGTH: Duration = Duration::from_secs(10);
const PACED_PATH: &str = "/paced";

/// With a higher 99th percentile, the node has not kept the pace.
const PACED_P99_US_MAX: f64 = 1e6;

/// A route to the function, with one sample per round.
struct Route {
    label: &'static str,
    subject: Subject,
    samples: Vec<Sample>,
}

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

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    if !selection.wants_any(&NAMES) {
        return Ok(());
    }
    Cores::pin(cores.servers)?;
    progress("starting a node with a domain");
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let subject = create_domain(&sandbox).await?;
    let node = sandbox.node(0);
    if selection.wants(DROPPED) {
        progress(DROPPED);
        measure_dropped(&node, &subject, cores, report).await?;
    }
    if selection.wants_any(&[NGINX, CADDY]) {
        measure_rates(&node, &subject, selection, cores, report).await?;
    }
    cores.release()
}

/// Creates a `raw` function, a version, an alias and its domain, as `hearth up` does. Returns the request, once it is answered.
async fn create_domain(sandbox: &Sandbox) -> anyhow::Result<Subject> {
    let record = nodes::record()?.event_format("raw").concurrency(SLOTS);
    sandbox.register(&record).await;
    let (node, function) = (sandbox.node(0), function_path(FUNCTION));
    let alias = json!({ "version": 1 });
    let domain = json!({ "name": HOST, "functionId": FUNCTION, "alias": "live" });
    let domains = "/v1/spaces/default/domains".to_owned();
    for (method, path, body) in [
        (Method::POST, format!("{function}/versions"), None),
        (Method::PUT, format!("{function}/aliases/live"), Some(alias)),
        (Method::POST, domains, Some(domain)),
    ] {
        let answer = node.config(method, &path, body.as_ref()).await;
        ensure!(matches!(answer.status, 200 | 201), "{path}: {answer:?}");
    }
    let subject = Subject {
        host: HOST,
        ..Subject::new(node.events_address(), "/", Payload::Small.bytes())
    };
    eventually("the domain is served", READY_WITHIN, || check(&subject)).await;
    Ok(subject)
}

/// Checks that the function answers a request.
pub(super) async fn check(subject: &Subject) -> anyhow::Result<()> {
    let (head, body) = load::once(subject).await?;
    ensure!(head.status == 200 && body == ANSWER, "{head:?} {body:?}");
    Ok(())
}

async fn measure_dropped(
    node: &Node,
    subject: &Subject,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let subject = Subject {
        path: PACED_PATH,
        ..subject.clone()
    };
    let before = dropped_records(node).await?;
    let sample = load::run(cores, &subject, Shape::Paced(PACED_RATE), PACED_LENGTH).await?;
    ensure!(
        sample.p99_us <= PACED_P99_US_MAX,
        "the node did not keep the pace: {sample:?}"
    );
    let dropped = dropped_records(node).await? - before;
    let (calls, listed) = (sample.taken, count_paced_calls(node).await?);
    let counts = format!("{calls} calls, {listed} listed, {dropped} records dropped");
    ensure!(
        listed as f64 + dropped >= calls as f64,
        "calls are neither listed nor counted as dropped: {counts}"
    );
    report.note(format!("domain, {PACED_RATE} requests/s: {counts}"));
    report.detail_of_rounds(&load_label(Load::Paced), "domain", &[sample]);
    report.row(Row::alone(DROPPED, dropped, "records", Some(0.0), 1));
    Ok(())
}

async fn measure_rates(
    node: &Node,
    subject: &Subject,
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, Ports::reserve());
    let function = Upstream::start(dir.path(), &ports).await?;
    let mut references = Vec::new();
    if selection.wants(NGINX) {
        let proxy = Proxy::nginx_with_log(dir.path(), &ports, function.address()).await?;
        references.push((NGINX, 0.9, "nginx, access log", proxy));
    }
    if selection.wants(CADDY) {
        let proxy = Proxy::caddy(dir.path(), &ports, function.address()).await?;
        references.push((CADDY, 1.5, "caddy, access log", proxy));
    }
    let mut routes = vec![Route::new("domain", subject.clone())];
    for (_, _, label, proxy) in &references {
        let subject = Subject {
            address: proxy.address,
            ..subject.clone()
        };
        check(&subject).await.context(*label)?;
        routes.push(Route::new(label, subject));
    }
    let before = dropped_records(node).await?;
    let (count, rounds) = (routes.len(), selection.rounds);
    for round in 0..rounds {
        progress(&format!("domain, round {} of {rounds}", round + 1));
        for step in 0..count {
            let route = &mut routes[(round + step) % count];
            let sample = load::run(
                cores,
                &route.subject,
                Shape::Closed(CALLERS),
                selection.length,
            );
            let sample = sample.await.context(route.label)?;
            route.samples.push(sample);
            // Otherwise the node would write its last records during the turn of a reference.
            flush_records(node).await?;
        }
    }
    let dropped = dropped_records(node).await? - before;
    let (ours, load) = (&routes[0], load_label(Load::Callers(CALLERS)));
    let calls: u64 = ours.samples.iter().map(|sample| sample.taken).sum();
    report.note(format!(
        "domain, {CALLERS} at once: {calls} calls, {dropped} records dropped"
    ));
    for ((name, ratio_min, ..), reference) in references.iter().zip(&routes[1..]) {
        let target = Some(Target::RatioAtLeast(*ratio_min));
        let (ours, reference) = (ours.rate(), reference.rate());
        report.row(Row::compared(
            name,
            ours,
            reference,
            "requests/s",
            target,
            rounds,
        ));
    }
    for route in &routes {
        report.detail_of_rounds(&load, route.label, &route.samples);
    }
    Ok(())
}

impl Route {
    fn new(label: &'static str, subject: Subject) -> Self {
        Self {
            label,
            subject,
            samples: Vec::new(),
        }
    }

    fn rate(&self) -> f64 {
        median(self.samples.iter().map(|sample| sample.rps))
    }
}

fn load_label(load: Load) -> String {
    let payload = Payload::Small;
    Cell { payload, load }.label()
}

/// The records of successful and failed calls that the node has dropped since its start.
async fn dropped_records(node: &Node) -> anyhow::Result<f64> {
    flush_records(node).await?;
    let dropped = |kind| node.metric("hearth_log_records_dropped_total", kind);
    Ok(dropped("call").await + dropped("failed_call").await)
}

/// Makes the node write its waiting records, as each search does. Fails if it lists no call.
async fn flush_records(node: &Node) -> anyhow::Result<()> {
    let newest = list_calls(node, "limit=1").await?;
    ensure!(!newest.is_empty(), "the list of calls is empty");
    Ok(())
}

/// Counts the listed calls of the paced load. Pages overlap, since calls share their millisecond.
async fn count_paced_calls(node: &Node) -> anyhow::Result<usize> {
    let (mut ids, mut period) = (HashSet::new(), String::new());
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
