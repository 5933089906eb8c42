//! The queues: how fast each accepts deliveries compared with its storage, and how soon the delivery of an accepted event starts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::etcd::Etcd;
use cluster_tests::nats::Nats;
use cluster_tests::ports::Ports;
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use serde_json::json;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::report::{Report, Row};
use super::selection::Selection;
use super::webhook::Webhook;
use super::{median, progress};

/// A row, the queue backend that it measures, and the name of the reference in its output.
struct Enqueue {
    row: &'static str,
    backend: &'static str,
    reference: &'static str,
}

const ENQUEUES: [Enqueue; 4] = [
    Enqueue {
        row: "enqueue_embedded_c1_p50",
        backend: "embedded",
        reference: "append and fdatasync, p50",
    },
    Enqueue {
        row: "enqueue_embedded_c64_rps",
        backend: "embedded",
        reference: "appends in groups of 64",
    },
    Enqueue {
        row: "enqueue_etcd_c64_rps",
        backend: "etcd",
        reference: "puts of 64 callers",
    },
    Enqueue {
        row: "enqueue_jetstream_c64_rps",
        backend: "jetstream",
        reference: "publishes of 64 callers",
    },
];

const STARTED: &str = "accept_to_start_ms";
const STARTED_ETCD: &str = "accept_to_start_etcd_ms";

/// The rows of this part.
pub(super) const NAMES: [&str; 6] = [
    ENQUEUES[0].row,
    ENQUEUES[1].row,
    ENQUEUES[2].row,
    ENQUEUES[3].row,
    STARTED,
    STARTED_ETCD,
];

/// The number of events, one after the other.
const EVENTS: usize = 300;
/// How long one may take to reach its function.
const STARTED_WITHIN: Duration = Duration::from_secs(10);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for backend in ["embedded", "etcd", "jetstream"] {
        let rows = ENQUEUES.iter().filter(|entry| entry.backend == backend);
        let rows: Vec<_> = rows.filter(|entry| selection.wants(entry.row)).collect();
        if !rows.is_empty() {
            // On the disk of the build, since the directory for temporary files may be in memory.
            let directory = tempfile::tempdir_in(programs()?)?;
            enqueue(backend, &rows, &directory, report).await?;
        }
    }
    if selection.wants(STARTED) {
        let builder = Sandbox::builder().nodes(1).embedded();
        started(STARTED, builder, report).await?;
    }
    if selection.wants(STARTED_ETCD) {
        started(STARTED_ETCD, Sandbox::builder().nodes(1), report).await?;
    }
    Ok(())
}

/// The directory of the example programs, which the build writes beside this program.
pub(super) fn programs() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe()?;
    let folder = program.parent().context("a program is in a folder")?;
    Ok(folder.join("examples"))
}

/// Runs the `enqueue` example for a backend, with the server that it needs, and reports its figures.
async fn enqueue(
    backend: &str,
    rows: &[&Enqueue],
    directory: &TempDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress(&format!("deliveries, by {backend}"));
    let ports = Ports::reserve();
    let path = directory.path();
    let mut etcd = None;
    let mut nats = None;
    let argument = match backend {
        "etcd" => {
            let started = Etcd::start(path, "127.0.0.1", ports.take(), ports.take()).await;
            etcd.insert(started).url()
        }
        "jetstream" => nats.insert(Nats::start(path, ports.take()).await).url(),
        _ => path.display().to_string(),
    };
    let file = programs()?.join("enqueue");
    let args = [backend, argument.as_str()];
    let run = Command::new(&file).args(args).output().await;
    let run = run.with_context(|| format!("{} is built by make bench", file.display()))?;
    let errors = String::from_utf8_lossy(&run.stderr);
    ensure!(run.status.success(), "{backend}: {errors}");
    let text = String::from_utf8_lossy(&run.stdout);
    let figures = figures(&text);
    for row in rows {
        let figure = |name: &str| {
            let figure = figures.get(name);
            figure.with_context(|| format!("{backend} tells {name:?}: {text}"))
        };
        let (ours, unit) = figure(row.row)?;
        let (reference, _) = figure(row.reference)?;
        let unit = match *unit {
            "us" => "us",
            _ => "deliveries/s",
        };
        report.row(Row::compared(row.row, *ours, *reference, unit, 1));
    }
    Ok(())
}

/// Parses lines of a name, a number and its unit.
fn figures(text: &str) -> BTreeMap<String, (f64, &str)> {
    let lines = text.lines().filter_map(|line| {
        let (line, unit) = line.trim().rsplit_once(' ')?;
        let (name, number) = line.trim().rsplit_once(' ')?;
        Some((name.trim().to_owned(), (number.parse().ok()?, unit)))
    });
    lines.collect()
}

/// Measures the time from the 202 until the webhook is called, on an otherwise idle node.
async fn started(name: &str, builder: Builder, report: &mut Report) -> anyhow::Result<()> {
    progress("the time until events reach a function");
    let sandbox = builder.start().await;
    let (called, mut arrivals) = mpsc::unbounded_channel();
    let webhook = Webhook::start(move || {
        // Fails only after the benchmark has ended.
        let _ = called.send(Instant::now());
        std::future::ready(())
    })
    .await?;
    let record = Record::http("hook", &webhook.url);
    sandbox.register(&record).await;
    let subscription = json!({"event": "bench.start", "functionId": "hook"});
    sandbox.subscribe(&subscription).await;
    let node = sandbox.node(0);
    let mut times = Vec::with_capacity(EVENTS);
    for number in 0..EVENTS {
        let answer = node.emit("bench.start", &json!(number)).await;
        let accepted = Instant::now();
        ensure!(answer.status == 202, "emit: {answer:?}");
        let arrived = timeout(STARTED_WITHIN, arrivals.recv()).await;
        let arrived = arrived?.context("the webhook serves")?;
        times.push(arrived.saturating_duration_since(accepted).as_secs_f64() * 1e3);
    }
    report.row(Row::alone(name, median(times), "ms", EVENTS));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::figures;

    #[test]
    fn figure_lines_have_name_number_and_unit() {
        let text =
            "append and fdatasync, p50         412 us\nenqueue_etcd_c64_rps   12345 /s\nnonsense\n";
        let figures = figures(text);
        assert_eq!(figures["append and fdatasync, p50"], (412.0, "us"));
        assert_eq!(figures["enqueue_etcd_c64_rps"], (12_345.0, "/s"));
        assert_eq!(figures.len(), 2);
    }
}
