//! The results, as a table for people and as JSON for scripts.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde::Serialize;
use tabled::builder::Builder;
use tabled::settings::object::Columns;
use tabled::settings::{Alignment, Style};

use super::load::Sample;
use super::machine::Machine;
use super::median;

/// The bound for a ratio.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// Ours divided by the reference, at most.
    RatioAtMost(f64),
    /// Ours divided by the reference, at least.
    RatioAtLeast(f64),
}

/// One figure, with its reference if it has one.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// The name of the measurement.
    pub name: String,
    /// Hearth's figure.
    pub ours: f64,
    /// The figure of nginx or the engine from the same run.
    pub reference: Option<f64>,
    /// Ours divided by the reference.
    pub ratio: Option<f64>,
    /// The target, for the ratio if there is a reference, otherwise for our figure.
    pub target: Option<f64>,
    /// Whether the target was met.
    pub met: Option<bool>,
    /// The unit of both figures.
    pub unit: &'static str,
    /// The number of runs; the figures are their medians.
    pub runs: usize,
}

/// All rows of a run, and the measurements behind them.
#[derive(Debug)]
pub struct Report {
    machine: Machine,
    rows: Vec<Row>,
    details: Vec<[String; 7]>,
    notes: Vec<String>,
    missing: Vec<Missing>,
    /// The file for the report.
    path: PathBuf,
}

/// A row that could not be measured.
#[derive(Debug, Serialize)]
struct Missing {
    name: String,
    reason: String,
}

/// The format of the file.
#[derive(Serialize)]
struct File<'a> {
    commit: &'a str,
    machine: &'a Machine,
    rows: &'a [Row],
    missing: &'a [Missing],
}

impl Row {
    /// A figure that is compared with a reference.
    pub fn compared(
        name: &str,
        ours: f64,
        reference: f64,
        unit: &'static str,
        target: Option<Target>,
        runs: usize,
    ) -> Self {
        // A reference of zero or less is noise: then there is no ratio, and the target is not met.
        let ratio = (reference > 0.0).then(|| ours / reference);
        let is_met = |meets_bound: &dyn Fn(f64) -> bool| Some(ratio.is_some_and(meets_bound));
        let (bound, met) = match target {
            Some(Target::RatioAtMost(bound)) => (Some(bound), is_met(&|ratio| ratio <= bound)),
            Some(Target::RatioAtLeast(bound)) => (Some(bound), is_met(&|ratio| ratio >= bound)),
            None => (None, None),
        };
        Self {
            name: name.to_owned(),
            ours: rounded(ours),
            reference: Some(rounded(reference)),
            ratio: ratio.map(rounded),
            target: bound,
            met,
            unit,
            runs,
        }
    }

    /// A figure without a reference, with an upper bound as its target.
    pub fn alone(
        name: &str,
        ours: f64,
        unit: &'static str,
        at_most: Option<f64>,
        runs: usize,
    ) -> Self {
        Self {
            name: name.to_owned(),
            ours: rounded(ours),
            reference: None,
            ratio: None,
            target: at_most,
            met: at_most.map(|bound| ours <= bound),
            unit,
            runs,
        }
    }

    /// A figure without a reference, with a lower bound as its target.
    pub fn at_least(name: &str, ours: f64, unit: &'static str, bound: f64, runs: usize) -> Self {
        Self {
            target: Some(bound),
            met: Some(ours >= bound),
            ..Self::alone(name, ours, unit, None, runs)
        }
    }
}

impl Report {
    /// Creates an empty report for the file `path`.
    pub(super) fn new(machine: Machine, path: PathBuf) -> Self {
        Self {
            machine,
            rows: Vec::new(),
            details: Vec::new(),
            notes: Vec::new(),
            missing: Vec::new(),
            path,
        }
    }

    pub(super) fn row(&mut self, row: Row) {
        self.rows.push(row);
    }

    /// Adds a line to the table of measurements: load, route, median, 99th percentile, rate, the servers' processor time per
    /// call, rounds.
    pub(super) fn detail(&mut self, detail: [String; 7]) {
        self.details.push(detail);
    }

    /// Adds the medians of the rounds of one load and route to the table of measurements.
    pub(super) fn detail_of_rounds(&mut self, load: &str, way: &str, samples: &[Sample]) {
        let median_of = |figure: fn(&Sample) -> f64| median(samples.iter().map(figure));
        self.detail([
            load.to_owned(),
            way.to_owned(),
            format!("{:.1}", median_of(|sample| sample.p50_us)),
            format!("{:.1}", median_of(|sample| sample.p99_us)),
            format!("{:.0}", median_of(|sample| sample.rps)),
            format!("{:.1}", median_of(|sample| sample.cpu_us)),
            samples.len().to_string(),
        ]);
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Records why a row has no figure, unless it has one.
    pub(super) fn missing(&mut self, row: &str, reason: &str) {
        if !self.rows.iter().any(|measured| measured.name == row) {
            self.missing.push(Missing {
                name: row.to_owned(),
                reason: reason.to_owned(),
            });
        }
    }

    /// Whether every selected row has a figure.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Writes the results so far to the file, and returns its path.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self) -> anyhow::Result<PathBuf> {
        let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
        let path = &self.path;
        let dir = path.parent().expect("the path has several parts");
        std::fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
        let commit = commit(root);
        let file = File {
            commit: &commit,
            machine: &self.machine,
            rows: &self.rows,
            missing: &self.missing,
        };
        let mut text = serde_json::to_string_pretty(&file)?;
        text.push('\n');
        std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
        Ok(path.canonicalize()?)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.machine)?;
        if !self.details.is_empty() {
            let titles = [
                "load",
                "way",
                "p50 us",
                "p99 us",
                "requests/s",
                "servers' cpu us",
                "rounds",
            ];
            writeln!(f, "{}\n", table(titles, self.details.iter().cloned(), 2))?;
        }
        let titles = [
            "name",
            "ours",
            "reference",
            "ratio",
            "target",
            "met",
            "unit",
            "runs",
        ];
        let rows = self.rows.iter().map(|row| {
            let figure = |figure: Option<f64>| figure.map_or_else(|| "-".to_owned(), shown);
            let met = match row.met {
                Some(true) => "yes",
                Some(false) => "MISSED",
                None => "-",
            };
            [
                row.name.clone(),
                shown(row.ours),
                figure(row.reference),
                figure(row.ratio),
                figure(row.target),
                met.to_owned(),
                row.unit.to_owned(),
                row.runs.to_string(),
            ]
        });
        writeln!(f, "{}", table(titles, rows, 1))?;
        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        for Missing { name, reason } in &self.missing {
            writeln!(f, "not measured: {name}: {reason}")?;
        }
        let missed = self.rows.iter().filter(|row| row.met == Some(false));
        let missed: Vec<_> = missed.map(|row| row.name.as_str()).collect();
        let aims = self.rows.iter().filter(|row| row.met.is_some()).count();
        match missed.as_slice() {
            [] => writeln!(f, "all {aims} targets met"),
            missed => writeln!(
                f,
                "{} of {aims} targets missed: {}",
                missed.len(),
                missed.join(", ")
            ),
        }
    }
}

/// Formats a table whose first `texts` columns are text, and the others figures.
pub(super) fn table<const N: usize>(
    titles: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    texts: usize,
) -> String {
    let mut builder = Builder::default();
    builder.push_record(titles);
    for row in rows {
        builder.push_record(row);
    }
    let mut table = builder.build();
    table
        .with(Style::blank())
        .modify(Columns::new(texts..), Alignment::right());
    table.to_string()
}

/// No figure here is more precise than three decimals.
fn rounded(figure: f64) -> f64 {
    (figure * 1000.0).round() / 1000.0
}

fn shown(figure: f64) -> String {
    match figure.abs() {
        size if size >= 1000.0 => format!("{figure:.0}"),
        size if size >= 100.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

/// The commit that is checked out.
fn commit(root: &Path) -> String {
    let output = Command::new("git")
        .args(["-c", "safe.directory=*", "rev-parse", "HEAD"])
        .current_dir(root)
        .output();
    match output {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        _ => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_applies_to_ratio_when_reference_exists() {
        let met = |target| Row::compared("x", 12.0, 10.0, "us", Some(target), 3).met;
        assert_eq!(met(Target::RatioAtMost(1.2)), Some(true));
        assert_eq!(met(Target::RatioAtMost(1.1)), Some(false));
        assert_eq!(met(Target::RatioAtLeast(1.3)), Some(false));
        let noise = Row::compared("x", 1.0, -1.0, "us", Some(Target::RatioAtMost(1.2)), 3);
        assert_eq!((noise.ratio, noise.met), (None, Some(false)));
        assert_eq!(Row::alone("x", 12.0, "ms", Some(11.0), 3).met, Some(false));
        let row = Row::alone("x", 12.0, "ms", None, 3);
        assert_eq!((row.target, row.met, row.ratio), (None, None, None));
    }
}
