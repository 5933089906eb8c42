//! Hearth's main job: HTTPS calls with a token, through each of three nodes in turn, to a warm container on one of them. The
//! references are three Traefik or three nginx with the same hops, in front of the same container.

pub(super) mod burst;
mod cluster;
pub(super) mod proxied;
mod references;
mod servers;

use super::cell::Load;
use super::cores::Cores;
use super::load::{Sample, Shape};
use super::nodes::SLOTS;
use super::report::{Report, Row};
use super::selection::Selection;
use super::turns::{Rounds, Side};
use super::{progress, site, warm};
use references::Program;
use servers::Servers;

const CALLERS: usize = 64;

/// The measurements against one reference. In each round, Hearth is the first side.
struct Comparison {
    program: Program,
    saturated: Rounds,
    half_load: Rounds,
    one_caller: Rounds,
}

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    Program::ALL.into_iter().flat_map(names_of).collect()
}

/// The rows in which another build can replace nginx.
pub(super) fn names_against_build() -> impl Iterator<Item = String> {
    let bursts = burst::NAMES.map(str::to_owned);
    names_of(Program::Nginx).into_iter().chain(bursts)
}

/// The rows for throughput and its CPU time, for p50 and p99 at half load, and for one caller's p50 and CPU time.
fn names_of(program: Program) -> [String; 6] {
    let ends = [
        "c64_rps",
        "c64_cpu_us",
        "paced_p50",
        "paced_p99",
        "c1_p50",
        "c1_cpu_us",
    ];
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
    let programs: Vec<_> = comparisons
        .iter()
        .map(|comparison| comparison.program)
        .collect();
    let against = selection.against.as_deref();
    let mut dropped = 0.0;
    for round in 0..selection.short_rounds {
        let servers = Box::pin(Servers::start(&programs, against, SLOTS, round, cores)).await?;
        Box::pin(add_round(&servers, &mut comparisons, selection, cores)).await?;
        dropped += servers.finish().await?;
    }
    note_dropped_records("main", dropped, report);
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
                one_caller: Rounds::default(),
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
    servers: &Servers,
    comparisons: &mut [Comparison],
    selection: &Selection,
    cores: &Cores,
) -> anyhow::Result<()> {
    let sides = servers.sides();
    Servers::warm_up(&sides, CALLERS, cores).await?;
    // All sides share this load, so that Hearth has one throughput.
    let length = selection.short_length;
    let shape = Shape::Closed(CALLERS);
    let mut saturated = Rounds::default();
    saturated.measure(cores, &sides, shape, length).await?;
    let ours = saturated.samples(0)[0];
    for (comparison, side) in comparisons.iter_mut().zip(1..) {
        let theirs = saturated.samples(side)[0];
        comparison.saturated.push(vec![ours, theirs]);
        let pair: [Side; 2] = [0, side].map(|side| sides[side].clone());
        let [_, _, p50, p99, single_p50, single_cpu] = names_of(comparison.program);
        if selection.wants_any(&[&p50, &p99]) {
            let paced = Shape::Paced(ours.rps.min(theirs.rps) / 2.0);
            let round = comparison.half_load.measure(cores, &pair, paced, length);
            round.await?;
        }
        if selection.wants_any(&[&single_p50, &single_cpu]) {
            let single = Shape::Closed(1);
            let round = comparison.one_caller.measure(cores, &pair, single, length);
            round.await?;
        }
    }
    Ok(())
}

fn note_dropped_records(part: &str, dropped: f64, report: &mut Report) {
    if dropped > 0.0 {
        report.note(format!("{part}: the nodes dropped {dropped} call records"));
    }
}

fn reference_label(program: Program, selection: &Selection) -> &'static str {
    match selection.against {
        Some(_) => "other build",
        None => program.name(),
    }
}

impl Comparison {
    fn report(&self, selection: &Selection, report: &mut Report) {
        let [rate, cpu, p50, p99, single_p50, single_cpu] = names_of(self.program);
        let paired = |name: &str, rounds: &Rounds, figure: fn(&Sample) -> f64| {
            let [ours, theirs] = [0, 1].map(|side| rounds.figures(side, figure));
            Row::paired(name, &ours, &theirs, "us")
        };
        let rows = [
            warm::row(&rate, Load::Callers(CALLERS), &self.saturated),
            paired(&cpu, &self.saturated, |sample| sample.cpu_us),
            paired(&p50, &self.half_load, |sample| sample.p50_us),
            paired(&p99, &self.half_load, |sample| sample.p99_us),
            paired(&single_p50, &self.one_caller, |sample| sample.p50_us),
            paired(&single_cpu, &self.one_caller, |sample| sample.cpu_us),
        ];
        for row in rows.into_iter().filter(|row| selection.wants(&row.name)) {
            report.row(row);
        }
        let program = self.program.name();
        let labels = ["nodes", reference_label(self.program, selection)];
        for (load, rounds) in [
            ("c1", &self.one_caller),
            ("c64", &self.saturated),
            ("paced", &self.half_load),
        ] {
            for (side, label) in labels.into_iter().enumerate() {
                let samples = rounds.samples(side);
                if !samples.is_empty() {
                    report.detail_of_rounds(&format!("main_{program}_{load}"), label, &samples);
                }
            }
        }
    }
}
