//! Hearth's main job: HTTPS calls with a token, through each of three nodes in turn, to a warm container on one of them. The
//! references are three Traefik or three nginx with the same hops, in front of the same container.

mod cluster;
mod references;

use std::time::Duration;

use anyhow::Context;

use super::cell::Load;
use super::cores::Cores;
use super::load::{self, Sample, Shape, Subject};
use super::report::{Report, Row};
use super::selection::Selection;
use super::turns::{Rounds, Side};
use super::{domain, progress, site, warm};
use cluster::Cluster;
use references::{Program, Proxies};

const CALLERS: usize = 64;

/// How long each server is under load before a round.
const WARM_UP: Duration = Duration::from_millis(300);

/// The measurements against one reference. In each round, Hearth is the first side.
struct Comparison {
    program: Program,
    saturated: Rounds,
    half_load: Rounds,
}

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    Program::ALL.into_iter().flat_map(names_of).collect()
}

/// The rows for throughput and its CPU time, and for p50 and p99 at half load.
fn names_of(program: Program) -> [String; 4] {
    let ends = ["c64_rps", "c64_cpu_us", "paced_p50", "paced_p99"];
    ends.map(|end| format!("main_{}_{end}", program.name()))
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut comparisons = select(selection, report);
    if comparisons.is_empty() {
        return Ok(());
    }
    progress(&format!("the main job: {} rounds", selection.short_rounds));
    site::import_image().await?;
    Cores::pin(cores.servers)?;
    let mut dropped = 0.0;
    for _ in 0..selection.short_rounds {
        let cluster = Box::pin(Cluster::start(cores)).await?;
        Box::pin(add_round(&cluster, &mut comparisons, selection, cores)).await?;
        cluster.check_container().await?;
        for node in cluster.nodes() {
            dropped += domain::dropped_records(&node).await;
        }
    }
    if dropped > 0.0 {
        report.note(format!("main: the nodes dropped {dropped} call records"));
    }
    for comparison in &comparisons {
        comparison.report(selection, report);
    }
    cores.release()
}

/// The selected comparisons. The rows of a program that is not installed are reported as missing.
fn select(selection: &Selection, report: &mut Report) -> Vec<Comparison> {
    let mut comparisons = Vec::new();
    for program in Program::ALL {
        let mut wanted = names_of(program).to_vec();
        wanted.retain(|name| selection.wants(name));
        if wanted.is_empty() {
            continue;
        }
        match program.check_installed() {
            Ok(()) => comparisons.push(Comparison {
                program,
                saturated: Rounds::default(),
                half_load: Rounds::default(),
            }),
            Err(error) => {
                for name in wanted {
                    report.missing(&name, &error.to_string());
                }
            }
        }
    }
    comparisons
}

async fn add_round(
    cluster: &Cluster,
    comparisons: &mut [Comparison],
    selection: &Selection,
    cores: &Cores,
) -> anyhow::Result<()> {
    let mut proxies = Vec::new();
    for comparison in &*comparisons {
        proxies.push(Proxies::start(comparison.program, cluster).await?);
    }
    let mut sides = vec![cluster.side()];
    sides.extend(proxies.iter().map(|proxies| proxies.side(cluster)));
    let shape = Shape::Closed(CALLERS);
    for side in &sides {
        warm_up(cores, &side.subject).await.context("warm up")?;
    }
    // All sides share this load, so that Hearth has one throughput.
    let length = selection.short_length;
    let mut saturated = Rounds::default();
    saturated.measure(cores, &sides, shape, length).await?;
    let ours = saturated.samples(0)[0];
    for (comparison, side) in comparisons.iter_mut().zip(1..) {
        let theirs = saturated.samples(side)[0];
        comparison.saturated.push(vec![ours, theirs]);
        let [.., p50, p99] = names_of(comparison.program);
        if selection.wants_any(&[&p50, &p99]) {
            let pair: [Side; 2] = [0, side].map(|side| sides[side].clone());
            let paced = Shape::Paced(ours.rps.min(theirs.rps) / 2.0);
            let round = comparison.half_load.measure(cores, &pair, paced, length);
            round.await?;
        }
    }
    Ok(())
}

/// Sends all callers to each server in turn, so that it opens as many connections to its next hop as it can ever need.
/// Otherwise a short round would mostly measure TLS handshakes between the hops.
async fn warm_up(cores: &Cores, subject: &Subject) -> anyhow::Result<()> {
    for &address in std::iter::once(&subject.address).chain(&subject.other_addresses) {
        let alone = Subject {
            address,
            other_addresses: Vec::new(),
            ..subject.clone()
        };
        load::run(cores, &alone, Shape::Closed(CALLERS), WARM_UP).await?;
    }
    Ok(())
}

impl Comparison {
    fn report(&self, selection: &Selection, report: &mut Report) {
        let [rate, cpu, p50, p99] = names_of(self.program);
        let paired = |name: &str, rounds: &Rounds, figure: fn(&Sample) -> f64| {
            let [ours, theirs] = [0, 1].map(|side| rounds.figures(side, figure));
            Row::paired(name, &ours, &theirs, "us")
        };
        let rows = [
            warm::row(&rate, Load::Callers(CALLERS), &self.saturated),
            paired(&cpu, &self.saturated, |sample| sample.cpu_us),
            paired(&p50, &self.half_load, |sample| sample.p50_us),
            paired(&p99, &self.half_load, |sample| sample.p99_us),
        ];
        for row in rows.into_iter().filter(|row| selection.wants(&row.name)) {
            report.row(row);
        }
        let program = self.program.name();
        for (load, rounds) in [("c64", &self.saturated), ("paced", &self.half_load)] {
            for (side, label) in ["nodes", program].into_iter().enumerate() {
                let samples = rounds.samples(side);
                if !samples.is_empty() {
                    report.detail_of_rounds(&format!("main_{program}_{load}"), label, &samples);
                }
            }
        }
    }
}
