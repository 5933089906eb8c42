//! The time that TLS 1.3 adds to a warm call on a persistent connection: to a node, and to nginx before the same function,
//! alternating.

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_tests::ports::Ports;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use serde_json::json;
use tempfile::TempDir;

use super::cores::Cores;
use super::function::Upstream;
use super::load::{self, Sample, Shape, Subject};
use super::nginx::{Certificate, Nginx};
use super::report::{Report, Row, Target};
use super::selection::Selection;
use super::stream::Tls;
use super::{median, progress};

const ADDED: &str = "tls_added";
const CPU_ADDED: &str = "tls_c16_cpu_added";

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = [ADDED, CPU_ADDED];

/// The target for the added median of one caller, as a ratio to what TLS adds to nginx.
const ADDED_MAX: f64 = 1.2;

/// The number of callers when measuring the servers' processor time.
const CALLERS: usize = 16;

const FUNCTION: &str = "bench";

/// One route to the function, and its measurements.
struct Way {
    label: &'static str,
    subject: Subject,
    /// Samples with one caller.
    alone: Vec<Sample>,
    /// Samples with many callers.
    many: Vec<Sample>,
}

/// All servers of the measurement.
struct Servers {
    _sandboxes: [Sandbox; 2],
    _nginx: Nginx,
    _function: Upstream,
    _certificate: TempDir,
    _ports: Ports,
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
    progress("warm calls with TLS and without, to a node and to nginx");
    let (servers, mut ways) = start().await?;
    let length = selection.length;
    for round in 0..selection.rounds {
        for step in 0..ways.len() {
            let count = ways.len();
            let way = &mut ways[(round + step) % count];
            let alone = load::run(cores, &way.subject, Shape::Closed(1), length).await;
            way.alone.push(alone.context(way.label)?);
            if selection.wants(CPU_ADDED) {
                let many = load::run(cores, &way.subject, Shape::Closed(CALLERS), length).await;
                way.many.push(many.context(way.label)?);
            }
        }
    }
    drop(servers);
    cores.release()?;
    let [node, node_tls, nginx, nginx_tls] = &ways;
    let alone = |with: &Way, without: &Way| {
        added(&with.alone, &without.alone, |sample: &Sample| sample.p50_us)
    };
    let many = |with: &Way, without: &Way| {
        added(&with.many, &without.many, |sample: &Sample| sample.cpu_us)
    };
    let target = Some(Target::RatioAtMost(ADDED_MAX));
    for (name, ours, reference, target) in [
        (
            ADDED,
            alone(node_tls, node),
            alone(nginx_tls, nginx),
            target,
        ),
        (
            CPU_ADDED,
            many(node_tls, node),
            many(nginx_tls, nginx),
            None,
        ),
    ] {
        if selection.wants(name) {
            let runs = selection.rounds;
            report.row(Row::compared(name, ours, reference, "us", target, runs));
        }
    }
    ways.iter().for_each(|way| way.detail(report));
    Ok(())
}

/// The median of the differences between the samples of each round.
fn added(with: &[Sample], without: &[Sample], figure: fn(&Sample) -> f64) -> f64 {
    let rounds = with.iter().zip(without);
    median(rounds.map(|(with, without)| figure(with) - figure(without)))
}

impl Way {
    fn new(label: &'static str, subject: Subject) -> Self {
        Self {
            label,
            subject,
            alone: Vec::new(),
            many: Vec::new(),
        }
    }

    fn detail(&self, report: &mut Report) {
        for (callers, samples) in [(1, &self.alone), (CALLERS, &self.many)] {
            if samples.is_empty() {
                continue;
            }
            let median_of = |figure: fn(&Sample) -> f64| median(samples.iter().map(figure));
            report.detail([
                format!("100 B, {callers} at once"),
                self.label.to_owned(),
                format!("{:.1}", median_of(|sample| sample.p50_us)),
                format!("{:.1}", median_of(|sample| sample.p99_us)),
                format!("{:.0}", median_of(|sample| sample.rps)),
                format!("{:.1}", median_of(|sample| sample.cpu_us)),
                samples.len().to_string(),
            ]);
        }
    }
}

/// Starts a node without TLS, one with TLS, and an nginx that has both, all before the same program, and calls each route once.
async fn start() -> anyhow::Result<(Servers, [Way; 4])> {
    let dir = tempfile::tempdir().context("make a directory")?;
    let certificate = Certificate::write(dir.path())?;
    let plain = Sandbox::builder().nodes(1).start().await;
    let path = |file: &std::path::Path| file.display().to_string();
    let secure = Sandbox::builder()
        .nodes(1)
        .env(
            "HEARTH_TLS__FUNCTIONS__CERT_FILE",
            &path(&certificate.chain),
        )
        .env("HEARTH_TLS__FUNCTIONS__KEY_FILE", &path(&certificate.key));
    let secure = secure.start().await;
    let ports = Ports::reserve();
    let function = Upstream::start(plain.dir(), &ports).await?;
    let nginx = Nginx::start(plain.dir(), &ports, function.address()).await?;
    let tls = Tls::new()?;
    let payload = Bytes::from(json!({"text": "x".repeat(89)}).to_string());
    let ways = [
        Way::new("node", serving(&plain, None).await?),
        Way::new("TLS, node", serving(&secure, Some(tls.clone())).await?),
        Way::new("nginx", Subject::new(nginx.single, "/", payload.clone())),
        Way::new(
            "TLS, nginx",
            Subject {
                tls: Some(tls),
                ..Subject::new(nginx.tls, "/", payload)
            },
        ),
    ];
    for way in &ways {
        let (head, body) = load::once(&way.subject).await.context(way.label)?;
        let text = String::from_utf8_lossy(&body);
        ensure!(head.status.is_success(), "{}: {text}", way.label);
        let start = head.headers.get("x-hearth-start");
        let is_warm = start.is_none_or(|start| start.as_bytes() == b"warm");
        ensure!(is_warm, "{}: expected a warm start", way.label);
    }
    let servers = Servers {
        _sandboxes: [plain, secure],
        _nginx: nginx,
        _function: function,
        _certificate: dir,
        _ports: ports,
    };
    Ok((servers, ways))
}

/// Registers the function and calls it once, so that it is warm.
async fn serving(sandbox: &Sandbox, tls: Option<Tls>) -> anyhow::Result<Subject> {
    let program = super::function::program()?;
    let record = Record::command(FUNCTION, [program.as_str(), "serve"])
        .concurrency(128)
        .max(1);
    sandbox.register(&record).await;
    let body = json!({ "function_name": FUNCTION, "payload": {"text": "x".repeat(89)} });
    let subject = Subject {
        tls,
        ..Subject::new(
            sandbox.node(0).functions_address(),
            "/invoke",
            Bytes::from(body.to_string()),
        )
    };
    let (head, body) = load::once(&subject).await?;
    let text = String::from_utf8_lossy(&body);
    ensure!(head.status.is_success(), "the first call: {text}");
    Ok(subject)
}
