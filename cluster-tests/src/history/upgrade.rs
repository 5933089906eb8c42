//! Upgrades three nodes one by one, while clients call functions and emit events through haproxy. Jobs, workflows and
//! groups wait meanwhile, a volume holds data, and an application is deployed.
//!
//! The heavy load bypasses haproxy, so that each of its failures can be attributed to nodes. An upgrade drains only nodes of
//! the old version, so a last restart tests the drain of the new one.

mod deploys;
mod groups;
mod volume;
mod waiting;

use std::fmt;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use protocol::ClusterVersion;
use serde_json::json;
use tokio::time::{Instant, interval};
use tokio_util::sync::CancellationToken;

use super::run::subscribe;
use super::subscriber::{Behaviour, Subscriber};
use super::writers::emit;
use super::{Broken, EmitResult, Findings, Ledger, Line, now_ms};
use crate::heavy_load::{self, HeavyLoad, STOP_TIMEOUT, Scale};
use crate::load::{self, Call, Load, Targets};
use crate::node::{self, Node, NodeOptions};
use crate::proxy::LoadBalancer;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::{eventually, outage};
use deploys::Deploys;
use groups::Groups;
use volume::Volume;
use waiting::{ExecutionResults, Waiting};

const NODES: usize = 3;

/// The functions, and the milliseconds of a call. Long calls outlast `node.drain_delay`, so some run when the listeners close.
const FUNCTIONS: [(&str, u64); 3] = [("short", 25), ("medium", 200), ("long", 2_500)];

/// With more load, unoptimised nodes on two slow cores starve until their peers declare them dead.
const CALLERS_PER_FUNCTION: usize = 4;

const WRITERS: usize = 5;

/// The time between two events of a writer.
const EVENT_INTERVAL: Duration = Duration::from_millis(200);

/// How long the cluster serves with each number of upgraded nodes.
const STAGE: Duration = Duration::from_secs(10);

/// How long a node may take to get ready, the last events to be delivered, and due executions to end.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// Failures of each kind that are reported in detail.
const DETAILS_MAX: usize = 5;

/// What clients and the subscriber saw during an upgrade.
#[derive(Debug, Default)]
pub struct Outcome {
    calls: Vec<Call>,
    /// The results of the events and grouped jobs that did not get 202.
    failed_emits: Vec<String>,
    findings: Findings,
    heavy_load: heavy_load::Findings,
    ends: ExecutionResults,
    deploys: Deploys,
    /// Why the volume did not keep its data.
    volume_error: Option<anyhow::Error>,
    /// The directory with all logs and data, if the upgrade failed.
    kept: Option<PathBuf>,
}

impl Outcome {
    /// Whether every request and deploy succeeded, every event was delivered, groups kept their order, every execution
    /// ended correctly, and the volume kept its data. Delivery is at least once, so duplicates of events are allowed.
    pub fn is_ok(&self) -> bool {
        self.calls.iter().all(Call::is_ok)
            && self.heavy_load.broken.is_empty()
            && self.failed_emits.is_empty()
            && self.findings.count(Broken::Lost) == 0
            && self.findings.count(Broken::OutOfOrder) == 0
            && self.ends.wrong.is_empty()
            && self.deploys.failures.is_empty()
            && self.volume_error.is_none()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed_calls = load::failures(&self.calls);
        for (name, count) in [
            ("calls", self.calls.len()),
            ("failed calls", failed_calls.len()),
            ("accepted events", self.findings.accepted),
            ("failed emits", self.failed_emits.len()),
            ("delivered events", self.findings.delivered),
            ("lost events", self.findings.count(Broken::Lost)),
            ("duplicated events", self.findings.duplicates),
        ] {
            writeln!(f, "{name:<18}{count:>7}")?;
        }
        write!(f, "{}", self.ends)?;
        write!(f, "{}", self.deploys)?;
        writeln!(f, "{}", self.findings.order)?;
        match &self.volume_error {
            None => writeln!(f, "the volume kept its data")?,
            Some(error) => writeln!(f, "broken volume: {error:#}")?,
        }
        writeln!(f, "{}", self.heavy_load.counts)?;
        for (violation, what) in &self.heavy_load.broken {
            writeln!(f, "{violation}: {what}")?;
        }
        for call in failed_calls.iter().take(DETAILS_MAX) {
            writeln!(f, "failed call: {:?}", call.outcome)?;
        }
        for result in self.failed_emits.iter().take(DETAILS_MAX) {
            writeln!(f, "failed emit: {result}")?;
        }
        for (kind, label) in [
            (Broken::Lost, "lost event"),
            (Broken::OutOfOrder, "out of order"),
        ] {
            let broken = self.findings.broken.iter();
            for (_, what) in broken.filter(|found| found.0 == kind).take(DETAILS_MAX) {
                writeln!(f, "{label}: {what}")?;
            }
        }
        if let Some(dir) = &self.kept {
            writeln!(f, "all logs and data are kept in {}", dir.display())?;
        }
        Ok(())
    }
}

/// Upgrades a cluster from the `hearth` at the absolute path `old` to the one under test, and reports each step to `progress`.
/// `workflow` is the program of `src/bin/workflow`.
///
/// # Errors
/// When a file cannot be written, or the old nodes reject work.
///
/// # Panics
/// When a node does not start, does not drain, or does not find its peers, an execution does not begin to wait, or
/// the cluster version does not rise with the last node.
pub async fn run(old: &Path, workflow: &Path, progress: fn(&str)) -> anyhow::Result<Outcome> {
    let new = node::binary().canonicalize()?;
    // The nodes start through this link. Once it is changed, a restart is an upgrade.
    let dir = tempfile::tempdir()?;
    let installed = dir.path().join("hearth");
    symlink(old, &installed)?;
    let mut sandbox = Box::pin(start_cluster(&installed)).await;
    std::fs::remove_file(&installed)?;
    symlink(&new, &installed)?;
    progress(&format!("{NODES} nodes run {}", old.display()));

    let result = Box::pin(upgrade_under_load(
        &sandbox,
        [old, &new],
        workflow,
        progress,
    ))
    .await;
    if result.as_ref().is_ok_and(Outcome::is_ok) {
        return result;
    }
    sandbox.preserve_logs();
    let kept = sandbox.dir().to_owned();
    let mut outcome =
        result.with_context(|| format!("all logs and data are kept in {}", kept.display()))?;
    outcome.kept = Some(kept);
    Ok(outcome)
}

/// Gives the old nodes their work, upgrades them, and checks the results.
async fn upgrade_under_load(
    sandbox: &Sandbox,
    [old, new]: [&Path; 2],
    workflow: &Path,
    progress: fn(&str),
) -> anyhow::Result<Outcome> {
    let volume = Box::pin(Volume::start(sandbox)).await?;
    for (id, _) in FUNCTIONS {
        let record = Record::process(id, "sleep").concurrency(64);
        sandbox.register(&record).await;
    }
    let mut deploys = Deploys::default();
    deploys.deploy(sandbox, old, &sandbox.node(0)).await;
    ensure!(
        deploys.failures.is_empty(),
        "the old version failed:\n{deploys}"
    );
    let ledger = Arc::new(Ledger::open(&sandbox.dir().join("history")));
    let host = Ipv4Addr::LOCALHOST.into();
    let subscriber = Subscriber::start(host, Behaviour::Steady, 0, Arc::clone(&ledger)).await;
    Box::pin(subscribe(sandbox, &subscriber, Behaviour::Steady)).await;
    let balancer = LoadBalancer::start(sandbox).await?;
    let entry = &balancer.entry;
    let heavy_load = Box::pin(HeavyLoad::register_and_start(sandbox, Scale::FULL)).await;
    let groups = Box::pin(Groups::start(sandbox, &ledger)).await?;
    let waiting = Box::pin(Waiting::start(sandbox, workflow)).await?;
    progress("the volume has data, and jobs and workflows wait");

    let loads = FUNCTIONS.map(|(id, ms)| {
        let targets = Targets::Each(vec![entry.clone()]);
        let payload = move |_: u64| json!({ "ms": ms });
        Load::start(targets, CALLERS_PER_FUNCTION, id, payload).paced()
    });
    let stop = CancellationToken::new();
    let writers = (0..WRITERS).map(|writer| emit_events(entry, writer, &ledger, &stop));
    let upgrade = Box::pin(async {
        let upgraded_ms =
            upgrade_nodes(sandbox, &heavy_load, &mut deploys, [old, new], progress).await;
        stop.cancel();
        upgraded_ms
    });
    let (mut failed_emits, failed_sends, upgraded_ms) =
        tokio::join!(join_all(writers), groups.send(entry, &stop), upgrade);
    failed_emits.push(failed_sends);
    let calls = join_all(loads.map(Load::stop)).await;
    let heavy_history = heavy_load.stop(Vec::new()).await;
    heavy_history.save(sandbox.dir());
    groups.resume(entry).await?;
    let volume_error = Box::pin(volume.check(sandbox)).await.err();
    let ends = Box::pin(waiting.finish(upgraded_ms)).await;
    let findings = Box::pin(wait_delivered(&sandbox.nodes(), &ledger)).await;

    Ok(Outcome {
        calls: calls.into_iter().flatten().collect(),
        failed_emits: failed_emits.into_iter().flatten().collect(),
        findings,
        heavy_load: heavy_history.evaluate(),
        ends,
        deploys,
        volume_error,
        kept: None,
    })
}

/// Starts etcd and the nodes.
async fn start_cluster(binary: &Path) -> Sandbox {
    let mut builder = Sandbox::builder()
        .auth_required()
        .containers()
        .env("HEARTH_CONTAINERS__RUNTIME", "native")
        // The subscriber is on loopback.
        .env("HEARTH_OUTBOUND__ALLOW", "127.0.0.1");
    for _ in 0..NODES {
        builder = builder.node(NodeOptions {
            binary: Some(binary.to_owned()),
            ..NodeOptions::default()
        });
    }
    builder.start().await
}

/// Upgrades each node, and then restarts the one that runs the long calls. Returns when the last node was upgraded.
async fn upgrade_nodes(
    sandbox: &Sandbox,
    heavy_load: &HeavyLoad,
    deploys: &mut Deploys,
    [old, new]: [&Path; 2],
    progress: fn(&str),
) -> u64 {
    outage(STAGE).await;
    let nodes = sandbox.nodes();
    let (last, others) = nodes.split_last().expect("the cluster has nodes");
    // A node of version 0.2 reports no cluster version.
    let before = cluster_version(last).await;
    let before = before.unwrap_or_else(|_| ClusterVersion::V0_2.to_string());
    for node in others {
        drain(node).await;
        start(node).await;
        progress(&format!("{} runs {}", node.name(), new.display()));
        tokio::join!(outage(STAGE), async {
            sandbox.wait_settled().await;
            deploys.deploy(sandbox, old, node).await;
            deploys.deploy(sandbox, new, last).await;
        });
        progress(deploys.to_string().trim_end());
        heavy_load.wait_warm().await;
        assert_eq!(cluster_version(node).await.as_ref(), Ok(&before));
    }

    // The last old node holds the version back while it is stopped, too.
    drain(last).await;
    outage(STAGE).await;
    for node in others {
        assert_eq!(cluster_version(node).await.as_ref(), Ok(&before));
    }
    start(last).await;
    let upgraded_ms = now_ms();
    progress(&format!("{} runs {}", last.name(), new.display()));
    let after = ClusterVersion::CURRENT.to_string();
    for node in &nodes {
        eventually("the cluster version rises", WAIT_MAX, || async {
            let version = cluster_version(node).await?;
            (version == after).ok_or(version)
        })
        .await;
    }
    progress(&format!(
        "the cluster version was {before}, and is now {after}"
    ));
    outage(STAGE).await;
    sandbox.wait_settled().await;
    deploys.deploy(sandbox, new, last).await;

    // If the function is not warm, the checks report why.
    let name = heavy_load.wait_warm().await;
    let node = sandbox.named(name.as_deref().unwrap_or_else(|| last.name()));
    drain(&node).await;
    start(&node).await;
    progress(&format!("{} has restarted once more", node.name()));
    sandbox.wait_settled().await;
    upgraded_ms
}

async fn cluster_version(node: &Node) -> Result<String, String> {
    let status = node.cluster().await?.version;
    let version = status.map(|status| status.current);
    version.ok_or_else(|| format!("{} reports no cluster version", node.name()))
}

/// Stops a node gracefully.
async fn drain(node: &Node) {
    node.term();
    let status = node.exited(STOP_TIMEOUT).await;
    assert!(status.success(), "{} ended with {status}", node.name());
}

/// Starts a node on the same data directory, and waits until it is ready.
async fn start(node: &Node) {
    node.restart();
    node.wait_ready(WAIT_MAX).await;
}

/// Emits events at a fixed rate until `stop`, and repeats none. Returns the results other than 202.
async fn emit_events(
    entry: &Node,
    writer: usize,
    ledger: &Ledger,
    stop: &CancellationToken,
) -> Vec<String> {
    let mut failures = Vec::new();
    let mut ticks = interval(EVENT_INTERVAL);
    let mut number = 0_u64;
    while !stop.is_cancelled() {
        ticks.tick().await;
        number += 1;
        let id = format!("e-{writer}-{number}");
        let result = emit(entry, "tick", &id).await;
        let told = if result.as_ref().is_ok_and(|answer| answer.status == 202) {
            EmitResult::Accepted
        } else {
            failures.push(format!("{result:?}"));
            EmitResult::Unknown
        };
        let at_ms = Some(now_ms());
        ledger.note(&Line::Emit { id, told, at_ms });
    }
    failures
}

/// Waits until no delivery is queued and no event is missing, or for [`WAIT_MAX`]. A dead letter counts as lost.
async fn wait_delivered(nodes: &[Node], ledger: &Ledger) -> Findings {
    let give_up = Instant::now() + WAIT_MAX;
    loop {
        let mut backlog = 0.0_f64;
        for node in nodes {
            backlog += node.metric("gateway_events_backlog", "").await;
        }
        let findings = ledger.read().evaluate();
        let is_waiting = backlog > 0.0 || findings.count(Broken::Lost) > 0;
        if !is_waiting || Instant::now() > give_up {
            return findings;
        }
        outage(Duration::from_millis(200)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::NoResponse;

    fn with_finding(broken: Broken) -> Outcome {
        let mut outcome = Outcome::default();
        outcome.findings.breaks(broken, "e-1", "steady");
        outcome
    }

    #[test]
    fn lost_event_fails_upgrade_but_duplicate_does_not() {
        let lost = with_finding(Broken::Lost);
        assert!(!lost.is_ok());
        assert!(lost.to_string().contains("lost event: e-1 for steady"));
        assert!(with_finding(Broken::Repeated).is_ok());
    }

    #[test]
    fn wrong_order_or_broken_volume_fails_upgrade() {
        let reordered = with_finding(Broken::OutOfOrder);
        assert!(!reordered.is_ok());
        assert!(reordered.to_string().contains("out of order: e-1"));
        let broken = Outcome {
            volume_error: Some(anyhow::anyhow!("the file is missing")),
            ..Outcome::default()
        };
        assert!(!broken.is_ok());
        assert!(broken.to_string().contains("volume: the file is missing"));
    }

    #[test]
    fn failed_call_of_heavy_load_fails_upgrade() {
        let found = (heavy_load::Violation::CallFailed, "502".to_owned());
        let mut outcome = Outcome::default();
        assert!(outcome.is_ok());
        outcome.heavy_load.broken.push(found);
        assert!(!outcome.is_ok());
    }

    #[test]
    fn failed_deploy_fails_upgrade() {
        let mut outcome = Outcome::default();
        outcome.deploys.failures.push("release-1".to_owned());
        assert!(!outcome.is_ok());
        assert!(outcome.to_string().contains("failed deploy: release-1"));
    }

    #[test]
    fn wrong_execution_fails_upgrade() {
        let mut outcome = Outcome::default();
        outcome.ends.wrong.push("job-1".to_owned());
        assert!(!outcome.is_ok());
        assert!(outcome.to_string().contains("wrong execution: job-1"));
    }

    #[test]
    fn failed_request_fails_upgrade() {
        let call = Call {
            target: "haproxy".to_owned(),
            begun: Instant::now(),
            ended: Instant::now(),
            outcome: Err(NoResponse {
                is_refused: false,
                what: "connection reset".to_owned(),
                elapsed: Duration::ZERO,
            }),
        };
        let failed_call = Outcome {
            calls: vec![call],
            ..Outcome::default()
        };
        assert!(!failed_call.is_ok());
        assert!(failed_call.to_string().contains("connection reset"));
        let failed_emit = Outcome {
            failed_emits: vec!["503".to_owned()],
            ..Outcome::default()
        };
        assert!(!failed_emit.is_ok());
    }
}
