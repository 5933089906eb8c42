//! A store with two weeks of workflows and many delayed jobs: what it costs, how fast it answers, and whether a backup restores it.

mod host;
mod requests;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use cluster_tests::process::{peak_bytes, resident_bytes};
use cluster_tests::wait::outage;
use futures_util::future::try_join3;
use http::Method;
use serde_json::json;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use self::host::Host;
use self::requests::{EXECUTIONS, Samples, count, findings, get};
use super::{execute, existing};
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::{processor_time, progress, queues};

/// Each is a part of its own.
pub(crate) const STORES: [Store; 2] = [Store::Etcd, Store::Embedded];

/// The ends of the names of the rows. Only etcd has those of a server.
const FIGURES: [&str; 14] = [
    "disk_mib",
    "ready_s",
    "node_idle_cpu",
    "node_mib",
    "server_idle_cpu",
    "server_mib",
    "key_ms",
    "failed_ms",
    "failed_all_ms",
    "findings",
    "backup_s",
    "backup_mib",
    "backup_peak_mib",
    "restore_s",
];

/// A node counts its workflows 30 s after its start, and compacts etcd after a minute. Other work is due once a minute.
const IDLE_TIME: Duration = Duration::from_mins(1);

/// The limit of each long step, which a build without optimisation needs.
const WAIT_MAX: Duration = Duration::from_mins(15);

const MIB: f64 = 1024.0 * 1024.0;

/// The config store of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Etcd,
    Embedded,
}

/// The numbers of executions that are written.
#[derive(Debug, Clone, Copy)]
struct Sizes {
    workflows: usize,
    failed: usize,
    delayed: usize,
}

/// Reports the selected rows of one store.
struct Rows<'a> {
    store: Store,
    selection: &'a Selection,
    report: &'a mut Report,
}

/// The rows of both stores.
pub(crate) fn names() -> Vec<String> {
    STORES.into_iter().flat_map(Store::names).collect()
}

impl Store {
    pub(crate) fn names(self) -> Vec<String> {
        let has = |figure: &&str| self == Self::Etcd || !figure.starts_with("server_");
        let figures = FIGURES.into_iter().filter(has);
        figures.map(|figure| self.row(figure)).collect()
    }

    fn row(self, figure: &str) -> String {
        match self {
            Self::Etcd => format!("retention_etcd_{figure}"),
            Self::Embedded => format!("retention_embedded_{figure}"),
        }
    }
}

impl Rows<'_> {
    fn add(&mut self, figure: &str, value: f64, unit: &'static str) {
        let name = self.store.row(figure);
        progress(&format!("{name}: {value:.1} {unit}"));
        if self.selection.wants(&name) {
            self.report.row(Row::alone(&name, value, unit, 1));
        }
    }

    fn note(&mut self, text: &str) {
        let note = format!("{}: {text}", self.store.row("*"));
        progress(&note);
        self.report.note(note);
    }
}

pub(crate) async fn measure(
    store: Store,
    selection: &Selection,
    report: &mut Report,
) -> anyhow::Result<()> {
    let percent = selection.size_percent as usize;
    let sizes = Sizes {
        workflows: 7_000 * percent,
        failed: 70 * percent,
        delayed: 2_000 * percent,
    };
    let rows = &mut Rows {
        store,
        selection,
        report,
    };
    rows.note(&format!("{sizes:?}"));
    let mut host = Box::pin(Host::start(store)).await;
    let node = host.node();
    requests::register(&node).await?;
    let known = findings(&node).await?;
    let samples = fill(&host.prepare_fill(), sizes).await?;

    let begun = Instant::now();
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    rows.add("ready_s", begun.elapsed().as_secs_f64(), "s");
    measure_idle(rows, &node).await?;
    let bytes = std::fs::metadata(host.store_file())?.len();
    rows.add("disk_mib", bytes as f64 / MIB, "MiB");
    let counted = node.metric("hearth_workflow_store_bytes", "").await / MIB;
    rows.note(&format!("the quota of workflows counts {counted:.0} MiB"));

    measure_lookups(rows, &node, &samples, sizes).await?;
    execute(&node, json!({ "steps": 1 })).await?;
    requests::delay_job(&node).await?;
    let mut found = findings(&node).await?;
    found.retain(|finding| known.iter().all(|earlier| earlier.check != finding.check));
    rows.add("findings", found.len() as f64, "findings");
    for finding in found {
        rows.note(&format!("hearth doctor: {}", finding.problem));
    }

    let backups = host.dir().join("backups").display().to_string();
    measure_backup(rows, &node, &backups).await?;
    let begun = Instant::now();
    let restored = Box::pin(host.restore(&backups)).await?;
    restored.wait_ready(WAIT_MAX).await;
    let seconds = begun.elapsed().as_secs_f64();
    Box::pin(verify(&restored, &samples, sizes)).await?;
    rows.add("restore_s", seconds, "s");
    Ok(())
}

/// Runs the example `fill` of the crate `background`.
async fn fill(file: &Path, sizes: Sizes) -> anyhow::Result<Samples> {
    let program = match std::env::var_os("HEARTH_BENCH_FILL") {
        Some(path) => PathBuf::from(path),
        None => queues::programs()?.join("fill"),
    };
    let lens = [sizes.workflows, sizes.failed, sizes.delayed];
    let mut command = Command::new(existing(&program)?);
    command.arg(file).args(lens.map(|len| len.to_string()));
    let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let ended = timeout(WAIT_MAX, child.wait_with_output()).await;
    let output = ended.context("fill the store")??;
    ensure!(output.status.success(), "fill ended: {}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

async fn measure_idle(rows: &mut Rows<'_>, node: &Node) -> anyhow::Result<()> {
    let id = node.process_id();
    let length = IDLE_TIME * rows.selection.size_percent / 100;
    progress("waiting for the end of the start-up work, then measuring the idle time");
    let until = Instant::now() + 3 * IDLE_TIME;
    outage(length).await;
    while busy_percent(&[id], Duration::from_secs(2)).await?[0] > 25.0 && Instant::now() < until {}
    let mut names = vec!["node"];
    let mut ids = vec![id];
    if rows.store == Store::Etcd {
        names.push("server");
        ids.push(processor_time::child_named(id, "etcd").context("the node runs no etcd")?);
    }
    let percents = busy_percent(&ids, length).await?;
    for ((name, id), percent) in names.into_iter().zip(ids).zip(percents) {
        rows.add(&format!("{name}_idle_cpu"), percent, "% of a core");
        let bytes = resident_bytes(id).with_context(|| format!("the {name} has ended"))?;
        rows.add(&format!("{name}_mib"), bytes as f64 / MIB, "MiB");
    }
    Ok(())
}

/// The part of a core that each process uses from now on.
async fn busy_percent(ids: &[i32], length: Duration) -> anyhow::Result<Vec<f64>> {
    let read = || -> anyhow::Result<Vec<Duration>> {
        let ids = ids.iter().copied();
        ids.map(processor_time::with_ended_threads).collect()
    };
    let before = read()?;
    outage(length).await;
    let used = read()?.into_iter().zip(before).map(|(to, from)| to - from);
    Ok(used
        .map(|cpu_time| 100.0 * cpu_time.div_duration_f64(length))
        .collect())
}

async fn measure_lookups(
    rows: &mut Rows<'_>,
    node: &Node,
    samples: &Samples,
    sizes: Sizes,
) -> anyhow::Result<()> {
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let slowest = requests::repeat_starts(node, samples).await?;
    rows.add("key_ms", ms(slowest), "ms");
    let first = get(node, &format!("{EXECUTIONS}?status=failed")).await?;
    rows.add("failed_ms", ms(first.elapsed), "ms");
    let begun = Instant::now();
    let failed = count(node, "failed").await?;
    ensure!(failed == sizes.failed, "{failed} are listed as failed");
    rows.add("failed_all_ms", ms(begun.elapsed()), "ms");
    Ok(())
}

async fn measure_backup(rows: &mut Rows<'_>, node: &Node, to: &str) -> anyhow::Result<()> {
    let id = node.process_id();
    std::fs::write(format!("/proc/{id}/clear_refs"), "5").context("reset the peak memory")?;
    let begun = Instant::now();
    let bytes = requests::back_up(node, to).await?;
    rows.add("backup_s", begun.elapsed().as_secs_f64(), "s");
    rows.add("backup_mib", bytes as f64 / MIB, "MiB");
    let peak = peak_bytes(id).context("the node has ended")?;
    rows.add("backup_peak_mib", peak as f64 / MIB, "MiB");
    Ok(())
}

/// Checks that a restored node has all executions, with the workflow and the job that were added after the fill.
async fn verify(node: &Node, samples: &Samples, sizes: Sizes) -> anyhow::Result<()> {
    progress("reading samples of the restored executions, and counting all");
    requests::repeat_starts(node, samples).await?;
    let failed = get(node, &format!("{EXECUTIONS}?status=failed"))
        .await?
        .json();
    for execution in failed["executions"].as_array().context("a list")? {
        let id = execution["id"].as_str().context("an id")?;
        let timeline = get(node, &format!("{EXECUTIONS}/{id}/operations")).await?;
        let steps = timeline.json()["operations"].as_array().map(Vec::len);
        ensure!(steps == Some(10), "workflow {id} has {steps:?} steps");
    }
    let [succeeded, failed, queued] =
        ["succeeded", "failed", "queued"].map(|status| count(node, status));
    let counted = try_join3(succeeded, failed, queued).await?;
    let expected = (
        sizes.workflows - sizes.failed + 1,
        sizes.failed,
        sizes.delayed + 1,
    );
    ensure!(
        counted == expected,
        "{counted:?} are listed as succeeded, failed and queued, expected {expected:?}"
    );
    for id in &samples.jobs {
        let path = format!("{EXECUTIONS}/{id}");
        let answer = node.config(Method::DELETE, &path, None).await;
        ensure!(answer.is_ok(), "cancel the delayed job {id}: {answer:?}");
    }
    Ok(())
}
