//! What a second worker thread and idle connections cost a node.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::process::resident_bytes;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::outage;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;

use super::cores::Cores;
use super::http::Client;
use super::load::Shape;
use super::payload::Payload;
use super::report::{Report, Row};
use super::selection::Selection;
use super::turns::{Rounds, Side, start_pair};
use super::{nodes, progress};

const THREADS: &str = "two_threads_cpu";
const IDLE: &str = "idle_connection_kib";

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = [THREADS, IDLE];

const CONNECTIONS: u64 = 10_000;

/// Enough for 9,900 connections.
const OPEN_FILES_MIN: u64 = 20_000;

/// The rate decides how many connections hold buffers at the same time.
const CONNECTIONS_PER_SECOND: u32 = 1_000;

/// How long the node is idle before each reading of its memory.
const IDLE_TIME: Duration = Duration::from_secs(3);

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    if selection.wants(THREADS) {
        progress("warm calls with one worker thread, and with two");
        report.row(threads(selection, cores).await?);
    }
    if selection.wants(IDLE) {
        progress("10,000 idle connections");
        idle_connections(report).await?;
    }
    Ok(())
}

/// Both nodes may use all cores, so that two threads run at the same time.
async fn threads(selection: &Selection, cores: &Cores) -> anyhow::Result<Row> {
    let with_threads = async |side: usize| {
        start(
            Sandbox::builder()
                .embedded()
                .env("TOKIO_WORKER_THREADS", ["2", "1"][side]),
        )
        .await
    };
    let mut rounds = Rounds::default();
    for round in 0..selection.short_rounds {
        let sandboxes = start_pair(round, &with_threads).await?;
        let sides = sandboxes.each_ref().map(|sandbox| {
            Side::of_nodes(
                nodes::invocation(&sandbox.node(0), Payload::Small),
                &sandbox.nodes(),
            )
        });
        rounds
            .measure(cores, &sides, Shape::Closed(64), selection.short_length)
            .await?;
    }
    let [two, one] = [0, 1].map(|side| rounds.figures(side, |sample| sample.cpu_us));
    Ok(Row::paired(THREADS, &two, &one, "us"))
}

async fn idle_connections(report: &mut Report) -> anyhow::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    ensure!(
        hard >= OPEN_FILES_MIN,
        "the limit of open files (ulimit -Hn) is {hard}, expected at least {OPEN_FILES_MIN}"
    );
    // A node gives clients half of its files, less those that it has opened itself.
    let count = CONNECTIONS.min(hard / 2 - 100);
    let limit = (CONNECTIONS + 100).to_string();
    let builder = Sandbox::builder()
        .env("HEARTH_LIMITS__CONNECTIONS_MAX", &limit)
        .env("HEARTH_LIMITS__CONNECTIONS_PER_ADDRESS_MAX", &limit);
    let sandbox = start(builder).await?;
    let node = sandbox.node(0);
    let subject = nodes::invocation(&node, Payload::Small);
    let idle_kib = async || {
        outage(IDLE_TIME).await;
        anyhow::Ok(resident_bytes(node.process_id()).context("the node ended")? as f64 / 1024.0)
    };
    let before = idle_kib().await?;
    let mut pace = tokio::time::interval(Duration::from_secs(1) / CONNECTIONS_PER_SECOND);
    let begun = pace.tick().await;
    let mut clients = Vec::new();
    for at in 0..count {
        pace.tick().await;
        let what = || format!("connection {at} of {count}");
        let mut client = Client::connect(subject.address, None)
            .await
            .with_context(what)?;
        subject.repeat(&mut client, 1).await.with_context(what)?;
        clients.push(client);
    }
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    let each = (idle_kib().await? - before) / count as f64;
    for client in &mut clients {
        subject
            .repeat(client, 1)
            .await
            .context("use an idle connection again")?;
    }
    report.row(Row::alone(IDLE, each, "KiB", 1));
    report.note(format!(
        "idle connections: {count}, opened at {rate:.0} per second"
    ));
    Ok(())
}

async fn start(builder: Builder) -> anyhow::Result<Sandbox> {
    let sandbox = builder.nodes(1).start().await;
    sandbox.register_warm(&nodes::record()?, json!({})).await;
    Ok(sandbox)
}
