//! The results, as a table and a chart for people, and as JSON for scripts.

mod chart;
mod markdown;
mod published;
mod row;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tabled::builder::Builder;
use tabled::settings::object::Columns;
use tabled::settings::{Alignment, Style};

use super::headline::{HEADLINES, Headline};
use super::load::Sample;
use super::machine::Machine;
use super::median;

pub use published::publish;
pub use row::{Row, Target, Verdict};

/// From this use of its core, the generator may limit a rate.
const GENERATOR_PERCENT_MAX: f64 = 90.0;

const CHART: &str = "bench.svg";
const RESULTS: &str = "results.json";

/// All rows of a run, and the measurements behind them.
#[derive(Debug)]
pub struct Report {
    machine: Machine,
    /// The build that is the reference, if any.
    pub(super) against: Option<PathBuf>,
    /// Whether the measured binary is that of `make pgo`.
    pub(super) is_pgo: bool,
    rows: Vec<Row>,
    details: Vec<[String; 7]>,
    /// Further Markdown tables, for results that do not fit into rows.
    tables: Vec<String>,
    notes: Vec<String>,
    missing: Vec<Missing>,
    /// The directory for the files of the report.
    dir: PathBuf,
}

/// A row that could not be measured.
#[derive(Debug, Serialize, Deserialize)]
struct Missing {
    name: String,
    reason: String,
}

/// The format of the file.
#[derive(Serialize)]
struct File<'a> {
    commit: &'a str,
    against: Option<&'a Path>,
    is_pgo: bool,
    machine: &'a Machine,
    rows: &'a [Row],
    missing: &'a [Missing],
}

impl Report {
    /// Creates an empty report whose files go into `dir`.
    pub(super) fn new(machine: Machine, dir: PathBuf) -> Self {
        Self {
            machine,
            against: None,
            is_pgo: false,
            rows: Vec::new(),
            details: Vec::new(),
            tables: Vec::new(),
            notes: Vec::new(),
            missing: Vec::new(),
            dir,
        }
    }

    /// Adds a row with its target. The default rows come first, in their own order.
    pub(super) fn row(&mut self, row: Row) {
        if row.generator_percent >= Some(GENERATOR_PERCENT_MAX) {
            self.note(format!(
                "{}: the load generator may limit this rate; compare the CPU time",
                row.name
            ));
        }
        let target = match &self.against {
            Some(_) if row.is_rate() => Some(Target::AtLeast(1.0)),
            Some(_) => Some(Target::AtMost(1.0)),
            None => Headline::find(&row.name).and_then(|headline| headline.target_for(self.is_pgo)),
        };
        self.rows.push(match target {
            Some(target) => row.with_target(target),
            None => row,
        });
        self.rows.sort_by_key(|row| {
            let mut headlines = HEADLINES.iter();
            headlines
                .position(|headline| headline.name == row.name)
                .unwrap_or(usize::MAX)
        });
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

    /// Adds a table below the rows.
    pub(super) fn add_table<const N: usize>(&mut self, titles: [&str; N], lines: Vec<[String; N]>) {
        self.tables
            .push(markdown::format_table(titles, lines.into_iter()));
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Records why a row has no figure, unless it has a figure or a reason already.
    pub(super) fn missing(&mut self, row: &str, reason: &str) {
        let is_measured = self.rows.iter().any(|measured| measured.name == row);
        if !is_measured && !self.missing.iter().any(|missing| missing.name == row) {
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

    /// Writes the results so far as `results.json`, `results.md` and `bench.svg`, and returns their directory.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn write(&self) -> anyhow::Result<PathBuf> {
        let dir = &self.dir;
        std::fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
        };
        let file = File {
            commit: &commit(),
            against: self.against.as_deref(),
            is_pgo: self.is_pgo,
            machine: &self.machine,
            rows: &self.rows,
            missing: &self.missing,
        };
        write(RESULTS, serde_json::to_string_pretty(&file)? + "\n")?;
        write("results.md", self.markdown())?;
        match chart::svg(&self.rows).filter(|_| self.against.is_none()) {
            Some(svg) => write(CHART, svg)?,
            // The chart of an earlier run, if any, does not belong to these results.
            None => drop(std::fs::remove_file(dir.join(CHART))),
        }
        Ok(dir.canonicalize()?)
    }

    fn markdown(&self) -> String {
        let mut tables = vec![markdown::table(&self.rows, self.against.is_some())];
        tables.extend_from_slice(&self.tables);
        tables.join("\n")
    }

    fn write_verdicts(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [met, undecided, missed] =
            [Verdict::Met, Verdict::Undecided, Verdict::Missed].map(|verdict| {
                let rows = self.rows.iter().filter(|row| row.verdict == Some(verdict));
                rows.map(|row| row.name.as_str()).collect::<Vec<_>>()
            });
        let targets = met.len() + undecided.len() + missed.len();
        writeln!(f, "{} of {targets} targets met", met.len())?;
        for (names, what) in [
            (undecided, "undecided, with the target inside the interval"),
            (missed, "missed"),
        ] {
            if !names.is_empty() {
                writeln!(f, "{} {what}: {}", names.len(), names.join(", "))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "commit {}; {}\n", commit(), self.machine)?;
        if let Some(binary) = &self.against {
            writeln!(f, "the reference is {}\n", binary.display())?;
        }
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
        writeln!(f, "{}", self.markdown())?;
        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        for Missing { name, reason } in &self.missing {
            writeln!(f, "not measured: {name}: {reason}")?;
        }
        self.write_verdicts(f)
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

/// The commit that is checked out.
fn commit() -> String {
    let output = Command::new("git")
        .args(["-c", "safe.directory=*", "rev-parse", "HEAD"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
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
    use crate::cores::Cores;

    #[test]
    fn target_depends_on_row_and_build() {
        let target = |name, is_pgo, against: Option<&str>| {
            let machine = Machine::read(&Cores::of_this_process().unwrap());
            let mut report = Report::new(machine, PathBuf::new());
            report.is_pgo = is_pgo;
            report.against = against.map(PathBuf::from);
            report.row(Row::compared(name, 9.0, 10.0, "requests/s", 1));
            report.rows[0].target
        };
        let at_least = |bound| Some(Target::AtLeast(bound));
        assert_eq!(target("main_nginx_c64_rps", false, None), at_least(0.95));
        assert_eq!(target("main_nginx_c64_rps", true, None), at_least(1.2));
        assert_eq!(target("main_traefik_c64_rps", true, None), at_least(1.5));
        assert_eq!(target("raw_c64_rps", false, None), None);
        assert_eq!(target("raw_c64_rps", false, Some("old")), at_least(1.0));
    }
}
