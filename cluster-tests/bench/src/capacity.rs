//! What added nodes give a function that needs the processor. A cgroup with a quota stands for each machine.

mod cgroup;
mod cluster;
mod placement;

use std::time::Duration;

use anyhow::Context;
use cluster_tests::ports::Ports;
use tempfile::TempDir;

use super::cores::Cores;
use super::function::{self, Upstream};
use super::load::{self, Sample, Shape, Subject};
use super::payload::Payload;
use super::proxies::Proxy;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{nodes, progress};
use cgroup::Cgroup;

const TWO_NODES: &str = "capacity_2_nodes_rps";
const FOUR_NODES: &str = "capacity_4_nodes_rps";
const HAPROXY_RATE: &str = "capacity_haproxy_rps";
const HAPROXY_P99: &str = "capacity_haproxy_p99";
const SLOW_NODE: &str = "capacity_slow_node_p99";
const LIGHT: &str = "capacity_light_instances";
const JOIN: &str = "capacity_join_share";

/// The rows of this part.
pub(super) const NAMES: [&str; 7] = [
    TWO_NODES,
    FOUR_NODES,
    HAPROXY_RATE,
    HAPROXY_P99,
    SLOW_NODE,
    LIGHT,
    JOIN,
];

/// The processors of a machine. Four of them leave the load generator and etcd room on two cores.
const MACHINE_CORES: f64 = 0.4;

/// Enough that a machine has work while the proxy waits for its quota.
const CALLERS_PER_MACHINE: usize = 4;

/// How long nodes are under load before the first round, to start and spread their instances.
const WARM_UP: Duration = Duration::from_secs(5);

/// A load runs this many times `--seconds`, since a machine answers only 40 calls per second.
const LENGTH_FACTOR: u32 = 4;

/// The loads of a run.
#[derive(Clone, Copy)]
struct Loads<'a> {
    selection: &'a Selection,
    cores: &'a Cores,
}

/// The figures of each round of one load.
struct Figures {
    rps: Vec<f64>,
    p99_ms: Vec<f64>,
}

/// One server in each cgroup, and haproxy in the first.
struct Reference {
    proxy: Proxy,
    _servers: Vec<Upstream>,
    _dir: TempDir,
    _ports: Ports,
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let loads = Loads { selection, cores };
    Box::pin(loads.equal_machines(report)).await?;
    if selection.wants(SLOW_NODE) {
        Box::pin(loads.slow_machine(report)).await?;
    }
    if selection.wants(LIGHT) {
        report.row(Box::pin(placement::light_load()).await?);
    }
    if selection.wants(JOIN) {
        report.row(Box::pin(placement::join()).await?);
    }
    Ok(())
}

impl Loads<'_> {
    async fn equal_machines(self, report: &mut Report) -> anyhow::Result<()> {
        let selection = self.selection;
        let mut four = None;
        if selection.wants_any(&[HAPROXY_RATE, HAPROXY_P99]) {
            let machines = machines(4)?;
            let (ours, haproxy) = self.beside_haproxy("4 machines", &machines, report).await?;
            self.add_rate(report, HAPROXY_RATE, &ours, &haproxy);
            self.add_p99(report, HAPROXY_P99, &ours, &haproxy);
            four = Some(ours);
        }
        if !selection.wants_any(&[TWO_NODES, FOUR_NODES]) {
            return Ok(());
        }
        let one = self.nodes("1 machine", &machines(1)?, report).await?;
        if selection.wants(TWO_NODES) {
            let two = self.nodes("2 machines", &machines(2)?, report).await?;
            self.add_rate(report, TWO_NODES, &two, &one);
        }
        if selection.wants(FOUR_NODES) {
            let four = match four {
                Some(measured) => measured,
                None => self.nodes("4 machines", &machines(4)?, report).await?,
            };
            self.add_rate(report, FOUR_NODES, &four, &one);
        }
        Ok(())
    }

    async fn slow_machine(self, report: &mut Report) -> anyhow::Result<()> {
        let mut machines = machines(3)?;
        machines.push(Cgroup::create(MACHINE_CORES / 3.0)?);
        let label = "4 machines, 1 slow";
        let (ours, haproxy) = self.beside_haproxy(label, &machines, report).await?;
        self.add_p99(report, SLOW_NODE, &ours, &haproxy);
        Ok(())
    }

    /// Idle nodes would use some of the servers' quota. So haproxy has its rounds before the nodes start and after they have ended.
    async fn beside_haproxy(
        self,
        label: &str,
        machines: &[Cgroup],
        report: &mut Report,
    ) -> anyhow::Result<(Figures, Figures)> {
        progress(&format!("{label}: haproxy"));
        let reference = Reference::start(machines).await?;
        let subject = Subject::new(reference.proxy.address, "/", Payload::Small.bytes());
        let before = self.selection.rounds / 2;
        let after = self.selection.rounds - before;
        let mut samples = self.rounds(&subject, machines, before).await?;
        let ours = self.nodes(label, machines, report).await?;
        samples.extend(self.rounds(&subject, machines, after).await?);
        Ok((ours, summarise(label, "haproxy", &samples, report)))
    }

    /// Starts a node on each machine, and calls the function through the first.
    async fn nodes(
        self,
        label: &str,
        machines: &[Cgroup],
        report: &mut Report,
    ) -> anyhow::Result<Figures> {
        progress(&format!("{label}: nodes"));
        let sandbox = cluster::start(machines).await?;
        let subject = nodes::invocation(&sandbox.node(0), Payload::Small);
        let warm_up = load::run(self.cores, &subject, shape(machines), WARM_UP);
        warm_up.await.context("warm up the nodes")?;
        let count = self.selection.rounds;
        let samples = self.rounds(&subject, machines, count).await?;
        Ok(summarise(label, "node", &samples, report))
    }

    async fn rounds(
        self,
        subject: &Subject,
        machines: &[Cgroup],
        count: usize,
    ) -> anyhow::Result<Vec<Sample>> {
        let length = self.selection.length * LENGTH_FACTOR;
        let mut samples = Vec::new();
        for _ in 0..count {
            samples.push(load::run(self.cores, subject, shape(machines), length).await?);
        }
        Ok(samples)
    }

    fn add_rate(self, report: &mut Report, name: &str, ours: &Figures, other: &Figures) {
        if self.selection.wants(name) {
            let row = Row::paired(name, &ours.rps, &other.rps, "requests/s");
            report.row(row);
        }
    }

    fn add_p99(self, report: &mut Report, name: &str, ours: &Figures, other: &Figures) {
        if self.selection.wants(name) {
            let row = Row::paired(name, &ours.p99_ms, &other.p99_ms, "ms");
            report.row(row);
        }
    }
}

impl Reference {
    async fn start(machines: &[Cgroup]) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let mut servers = Vec::new();
        for machine in machines {
            let mut command = machine.command(&function::program()?);
            command.arg("burn");
            servers.push(Upstream::start_command(command, dir.path(), &ports).await);
        }
        let addresses: Vec<_> = servers.iter().map(Upstream::address).collect();
        let command = machines[0].command(&cluster_tests::proxy::daemon("haproxy"));
        let proxy = Proxy::haproxy_leastconn(command, dir.path(), &ports, &addresses).await?;
        Ok(Self {
            proxy,
            _servers: servers,
            _dir: dir,
            _ports: ports,
        })
    }
}

fn machines(count: usize) -> anyhow::Result<Vec<Cgroup>> {
    (0..count).map(|_| Cgroup::create(MACHINE_CORES)).collect()
}

fn shape(machines: &[Cgroup]) -> Shape {
    Shape::Closed(CALLERS_PER_MACHINE * machines.len())
}

/// Adds a line to the table of measurements, and returns its figures.
fn summarise(label: &str, way: &str, samples: &[Sample], report: &mut Report) -> Figures {
    report.detail_of_rounds(label, way, samples);
    Figures {
        rps: samples.iter().map(|sample| sample.rps).collect(),
        p99_ms: samples.iter().map(|sample| sample.p99_us / 1e3).collect(),
    }
}
