//! Warm calls of a function that does nothing: through Hearth, and through another proxy or another build.

mod servers;

use std::time::Duration;

use anyhow::Context;

use super::cell::{CallPath, Cell, Comparison, Load};
use super::cores::Cores;
use super::function::PAGE_LEN;
use super::load::{self, Shape};
use super::report::{Report, Row};
use super::selection::Selection;
use super::turns::{Rounds, Side};
use super::{domain, median, progress, site};
use servers::Servers;

/// A paced load is half of the reference's maximum rate, and at most this many requests per second.
const PACED_RATE_MAX: f64 = 2000.0;

/// The length and the number of callers of the run that measures that maximum.
const CALIBRATION: (Duration, usize) = (Duration::from_millis(300), 16);

/// The measurements of a cell.
struct Measured {
    cell: Cell,
    /// The first round decides it for all.
    shape: Option<Shape>,
    rounds: Rounds,
}

pub(super) async fn measure(
    comparison: Comparison,
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let is_wanted = |cell: &Cell| {
        comparison
            .names_of(*cell)
            .any(|name| selection.wants(&name))
    };
    let cells = comparison.cells().into_iter().filter(is_wanted);
    let mut cells: Vec<_> = cells
        .map(|cell| Measured {
            cell,
            shape: None,
            rounds: Rounds::default(),
        })
        .collect();
    let prefix = comparison.prefix;
    let against = selection.against.as_deref();
    progress(&format!("{prefix}: {} rounds", selection.short_rounds));
    if comparison.ours == CallPath::Https {
        site::import_image().await?;
    }
    // Everything that this thread starts from now on runs on the servers' core.
    Cores::pin(cores.servers)?;
    let mut dropped = 0.0;
    for round in 0..selection.short_rounds {
        // Two processes of one program differ by their memory layout, so each round has new ones.
        let servers = Box::pin(Servers::start(comparison, against, round, cores)).await?;
        for measured in &mut cells {
            let sides = servers.sides(measured.cell)?;
            if round == 0 && comparison.ours == CallPath::Compressed {
                let ours = site::compressed_len(&sides[0].subject).await?;
                let reference = site::compressed_len(&sides[1].subject).await?;
                report.note(format!(
                    "{prefix}: {PAGE_LEN} bytes become {ours}, and {reference} with the reference"
                ));
            }
            let outcome = measured.add_round(&sides, selection, cores).await;
            outcome.with_context(|| comparison.name(measured.cell))?;
        }
        for node in servers.nodes() {
            dropped += domain::dropped_records(&node).await;
        }
    }
    if dropped > 0.0 {
        report.note(format!(
            "{prefix}: the nodes dropped {dropped} records of calls"
        ));
    }
    for measured in &cells {
        measured.add_rows(comparison, selection, report);
        measured.add_details(comparison, against.is_some(), report);
    }
    cores.release()
}

/// The row of a load. The sides of `rounds` are ours, the reference, and for one caller the direct call.
pub(super) fn row(name: &str, load: Load, rounds: &Rounds) -> Row {
    let [ours, reference] = [0, 1].map(|side| match load {
        Load::Callers(1) => rounds.added(side, 2, |sample| sample.p50_us),
        Load::Callers(_) => rounds.figures(side, |sample| sample.rps),
        Load::Paced => rounds.figures(side, |sample| sample.p99_us),
    });
    if !load.measures_rate() {
        return Row::paired(name, &ours, &reference, "us");
    }
    let generator = |side| median(rounds.figures(side, |sample| sample.generator_percent));
    Row {
        generator_percent: Some(generator(0).max(generator(1)).round()),
        ..Row::paired(name, &ours, &reference, "requests/s")
    }
}

impl Measured {
    async fn add_round(
        &mut self,
        sides: &[Side],
        selection: &Selection,
        cores: &Cores,
    ) -> anyhow::Result<()> {
        let shape = match (self.shape, self.cell.load) {
            (Some(shape), _) => shape,
            (None, Load::Callers(callers)) => Shape::Closed(callers),
            (None, Load::Paced) => {
                let (length, callers) = CALIBRATION;
                let sample =
                    load::run(cores, &sides[1].subject, Shape::Closed(callers), length).await?;
                Shape::Paced((sample.rps / 2.0).clamp(1.0, PACED_RATE_MAX))
            }
        };
        self.shape = Some(shape);
        self.rounds
            .measure(cores, sides, shape, selection.short_length)
            .await
    }

    fn add_rows(&self, comparison: Comparison, selection: &Selection, report: &mut Report) {
        let cell = self.cell;
        report.row(row(&comparison.name(cell), cell.load, &self.rounds));
        if let Some(name) = comparison.processor_time_name(cell)
            && selection.wants(&name)
        {
            let [ours, reference] =
                [0, 1].map(|side| self.rounds.figures(side, |sample| sample.cpu_us));
            report.row(Row::paired(&name, &ours, &reference, "us"));
        }
    }

    fn add_details(&self, comparison: Comparison, is_against_build: bool, report: &mut Report) {
        let reference = if is_against_build {
            "other build"
        } else {
            comparison.reference.label()
        };
        let mut labels = vec![comparison.ours.label(), reference];
        labels.extend((self.cell.load == Load::Callers(1)).then_some("direct"));
        for (side, label) in labels.into_iter().enumerate() {
            report.detail_of_rounds(
                &comparison.name(self.cell),
                label,
                &self.rounds.samples(side),
            );
        }
    }
}
