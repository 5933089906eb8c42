//! The time that TLS 1.3 adds to a warm call on a persistent connection: to a node, and to nginx before the same function,
//! alternating. Also the round trips of a handshake.

use anyhow::{Context, ensure};
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;
use tempfile::TempDir;

use super::caller::Transport;
use super::cell::CallPath;
use super::cores::Cores;
use super::function::Upstream;
use super::load::{self, Sample, Shape, Subject};
use super::nginx::{Certificate, Nginx};
use super::payload::Payload;
use super::proxies::Proxy;
use super::report::{Report, Row};
use super::selection::Selection;
use super::stream::Tls;
use super::turns::{Rounds, Side};
use super::{nodes, progress};

const ADDED: &str = "tls_added";
const CPU_ADDED: &str = "tls_c16_cpu_added";
const ROUND_TRIPS: &str = "tls_round_trips";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [ADDED, CPU_ADDED, ROUND_TRIPS];

/// The number of callers when measuring the servers' processor time.
const CALLERS: usize = 16;

/// The labels of the sides.
const SIDES: [&str; 4] = ["node", "TLS, node", "nginx", "TLS, nginx"];

/// All servers of the measurement.
struct Servers {
    _sandboxes: [Sandbox; 2],
    _nginx: Nginx,
    _plain_nginx: Proxy,
    _function: Upstream,
    _certificate: TempDir,
    _ports: Ports,
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    Cores::pin(cores.servers)?;
    progress("warm calls with TLS and without, to a node and to nginx");
    let latency: fn(&Sample) -> f64 = |sample| sample.p50_us;
    for (name, callers, figure) in [
        (ADDED, 1, latency),
        (CPU_ADDED, CALLERS, |sample| sample.cpu_us),
    ] {
        if !selection.wants(name) {
            continue;
        }
        let mut rounds = Rounds::default();
        for _ in 0..selection.short_rounds {
            let (_servers, sides) = Box::pin(start()).await?;
            rounds
                .measure(
                    cores,
                    &sides,
                    Shape::Closed(callers),
                    selection.short_length,
                )
                .await?;
        }
        let ours = rounds.added(1, 0, figure);
        let nginx = rounds.added(3, 2, figure);
        report.row(Row::paired(name, &ours, &nginx, "us"));
        for (side, label) in SIDES.into_iter().enumerate() {
            report.detail_of_rounds(name, label, &rounds.samples(side));
        }
    }
    if selection.wants(ROUND_TRIPS) {
        let (_servers, [_, node, _, nginx]) = Box::pin(start()).await?;
        let ours = Tls::count_round_trips(node.subject.address).await?;
        let theirs = Tls::count_round_trips(nginx.subject.address).await?;
        report.row(Row::compared(ROUND_TRIPS, ours, theirs, "round trips", 1));
    }
    cores.release()
}

/// Starts the servers of [`SIDES`], all before the same program.
async fn start() -> anyhow::Result<(Servers, [Side; 4])> {
    let dir = tempfile::tempdir().context("make a directory")?;
    let certificate = Certificate::write(dir.path())?;
    let plain = Sandbox::builder().embedded().nodes(1).start().await;
    let path = |file: &std::path::Path| file.display().to_string();
    let secure = Sandbox::builder()
        .embedded()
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
    let plain_nginx =
        Proxy::nginx(CallPath::Local, plain.dir(), &ports, function.address()).await?;
    let tls = Tls::new("localhost", Transport::Http1)?;
    let payload = Payload::Small.bytes();
    let sides = [
        Side::of_nodes(serving(&plain, None).await?, &plain.nodes()),
        Side::of_nodes(serving(&secure, Some(tls.clone())).await?, &secure.nodes()),
        Side::new(
            Subject::new(plain_nginx.address, "/", payload.clone()),
            &[plain_nginx.process.id()],
        ),
        Side::new(
            Subject {
                tls: Some(tls),
                ..Subject::new(nginx.tls, "/", payload)
            },
            &nginx.process_ids(),
        ),
    ];
    let servers = Servers {
        _sandboxes: [plain, secure],
        _nginx: nginx,
        _plain_nginx: plain_nginx,
        _function: function,
        _certificate: dir,
        _ports: ports,
    };
    Ok((servers, sides))
}

/// Registers the function and calls it once, so that it is warm.
async fn serving(sandbox: &Sandbox, tls: Option<Tls>) -> anyhow::Result<Subject> {
    sandbox.register(&nodes::record()?).await;
    let subject = Subject {
        tls,
        ..nodes::invocation(&sandbox.node(0), Payload::Small)
    };
    let (head, body) = load::once(&subject).await?;
    let text = String::from_utf8_lossy(&body);
    ensure!(head.status.is_success(), "the first call: {text}");
    Ok(subject)
}
