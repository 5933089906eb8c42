//! Warm calls of functions that do nothing, alternating between the routes: direct, through other proxies, and through nodes.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;

use super::cell::{Cell, Comparison, Load, Payload, Way};
use super::cores::Cores;
use super::function::Upstream;
use super::load::{self, Sample, Shape, Subject};
use super::nginx::Nginx;
use super::nodes::Nodes;
use super::proxies::Proxy;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

/// A paced load is half of nginx's maximum rate, and at most this many requests per second.
const PACED_RATE_MAX: f64 = 2000.0;

/// The length and the number of callers of the run that measures nginx's maximum rate.
const CALIBRATION: (Duration, usize) = (Duration::from_millis(500), 16);

/// All servers of this part, which stop when this is dropped.
#[derive(Debug)]
struct Servers {
    nodes: Nodes,
    /// The other proxies that the selected rows need.
    proxies: HashMap<Way, Proxy>,
    nginx: Nginx,
    function: Upstream,
    _ports: Ports,
    _dir: tempfile::TempDir,
}

/// The measurements of a cell: one sample per round for each route.
struct Measured {
    cell: Cell,
    ways: Vec<(Way, Vec<Sample>)>,
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut cells: Vec<_> = Cell::all()
        .filter_map(|cell| {
            let ways = ways(selection, cell);
            (!ways.is_empty()).then(|| Measured {
                cell,
                ways: ways.into_iter().map(|way| (way, Vec::new())).collect(),
            })
        })
        .collect();
    if cells.is_empty() {
        return Ok(());
    }
    // Everything that this thread starts from now on runs on the servers' core.
    Cores::pin(cores.servers)?;
    progress("starting the function, the proxies, etcd and two nodes");
    let servers = Servers::start(selection).await?;
    let rates = [
        servers.paced_rate(cores, Payload::Small).await?,
        servers.paced_rate(cores, Payload::Large).await?,
    ];
    for round in 0..selection.rounds {
        progress(&format!(
            "warm calls, round {} of {}",
            round + 1,
            selection.rounds
        ));
        for measured in &mut cells {
            measured
                .round(selection, cores, &servers, rates, round)
                .await?;
        }
    }
    drop(servers);
    cores.release()?;
    report.note(format!(
        "paced loads: {:.0} requests/s of 100 B, {:.0} of 100 KiB",
        rates[0], rates[1]
    ));
    for (comparison, cell) in Comparison::rows() {
        for measured in cells.iter().filter(|measured| measured.cell == cell) {
            let name = comparison.name(measured.cell);
            if selection.wants(&name) {
                report.row(measured.row(&name, comparison));
            }
        }
    }
    cells.iter().for_each(|measured| measured.detail(report));
    Ok(())
}

/// The routes that the selected rows of a cell need.
fn ways(selection: &Selection, cell: Cell) -> Vec<Way> {
    let selected: Vec<_> = Comparison::rows()
        .filter_map(|(comparison, of_row)| (of_row == cell).then_some(comparison))
        .filter(|comparison| selection.wants(&comparison.name(cell)))
        .collect();
    let is_needed = |way: &Way| {
        let is_compared = selected
            .iter()
            .any(|comparison| comparison.ours == *way || comparison.reference == *way);
        is_compared || (*way == Way::Direct && !selected.is_empty())
    };
    Way::ALL.into_iter().filter(is_needed).collect()
}

impl Measured {
    /// Runs the load once for each route; each round starts with another one.
    async fn round(
        &mut self,
        selection: &Selection,
        cores: &Cores,
        servers: &Servers,
        rates: [f64; 2],
        round: usize,
    ) -> anyhow::Result<()> {
        let shape = match (self.cell.load, self.cell.payload) {
            (Load::Callers(callers), _) => Shape::Closed(callers),
            (Load::Paced, Payload::Small) => Shape::Paced(rates[0]),
            (Load::Paced, Payload::Large) => Shape::Paced(rates[1]),
        };
        let count = self.ways.len();
        for step in 0..count {
            let (way, samples) = &mut self.ways[(round + step) % count];
            let subject = servers.subject(*way, self.cell.payload);
            let sample = load::run(cores, &subject, shape, selection.length).await;
            let what = || format!("{}, {}", self.cell.label(), way.label());
            samples.push(sample.with_context(what)?);
        }
        Ok(())
    }

    fn row(&self, name: &str, comparison: Comparison) -> Row {
        let figure = |way: Way| {
            let (samples, direct) = (self.samples(way), self.samples(Way::Direct));
            let rounds = samples.iter().zip(direct);
            median(rounds.map(|(sample, direct)| match self.cell.load {
                Load::Callers(1) => sample.p50_us - direct.p50_us,
                Load::Callers(_) => sample.rps,
                Load::Paced => sample.p99_us,
            }))
        };
        let unit = match self.cell.load {
            Load::Callers(1) | Load::Paced => "us",
            Load::Callers(_) => "requests/s",
        };
        let (ours, reference) = (figure(comparison.ours), figure(comparison.reference));
        let runs = self.samples(comparison.ours).len();
        Row::compared(
            name,
            ours,
            reference,
            unit,
            comparison.target(self.cell),
            runs,
        )
    }

    fn samples(&self, way: Way) -> &[Sample] {
        let entry = self.ways.iter().find(|(candidate, _)| *candidate == way);
        entry.map_or(&[], |(_, samples)| samples)
    }

    fn detail(&self, report: &mut Report) {
        for (way, samples) in &self.ways {
            report.detail_of_rounds(&self.cell.label(), way.label(), samples);
        }
    }
}

impl Servers {
    async fn start(selection: &Selection) -> anyhow::Result<Self> {
        let (dir, ports) = (tempfile::tempdir()?, Ports::reserve());
        let function = Upstream::start(dir.path(), &ports).await?;
        let address = function.address();
        let is_needed = |way| Cell::all().any(|cell| ways(selection, cell).contains(&way));
        let mut proxies = HashMap::new();
        if is_needed(Way::Haproxy) {
            let proxy = Proxy::haproxy(dir.path(), &ports, address).await?;
            proxies.insert(Way::Haproxy, proxy);
        }
        if is_needed(Way::Pingora) {
            let proxy = Proxy::pingora(dir.path(), &ports, address).await;
            proxies.insert(Way::Pingora, proxy);
        }
        Ok(Self {
            nodes: Nodes::start(Sandbox::builder(), address, &[]).await?,
            nginx: Nginx::start(dir.path(), &ports, address).await?,
            proxies,
            function,
            _ports: ports,
            _dir: dir,
        })
    }

    async fn paced_rate(&self, cores: &Cores, payload: Payload) -> anyhow::Result<f64> {
        let (length, callers) = CALIBRATION;
        let subject = self.subject(Way::Nginx, payload);
        let sample = load::run(cores, &subject, Shape::Closed(callers), length).await?;
        Ok((sample.rps / 2.0).clamp(1.0, PACED_RATE_MAX))
    }

    fn subject(&self, way: Way, payload: Payload) -> Subject {
        let plain = |address| Subject::new(address, "/", payload.bytes());
        match way {
            Way::Direct => plain(self.function.address()),
            Way::Nginx => plain(self.nginx.single),
            Way::Chain => plain(self.nginx.chain),
            Way::Haproxy | Way::Pingora => plain(self.proxies[&way].address),
            Way::Local | Way::Forward | Way::Event => self.nodes.subject(way, payload),
        }
    }
}
