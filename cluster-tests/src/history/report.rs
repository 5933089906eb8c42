//! The results of the scenarios, as a table.

use std::fmt;

use tabled::builder::Builder;
use tabled::settings::object::Columns;
use tabled::settings::{Alignment, Style};

use super::{Broken, Findings, Outcome};
use crate::order::Counts;

/// Violations of a scenario that are listed in detail; the rest are only counted.
const DETAILS_MAX: usize = 10;

const TITLES: [&str; 15] = [
    "scenario",
    "seed",
    "accepted",
    "indeterminate",
    "refused",
    "delivered",
    "dead letters",
    "duplicates",
    "losses",
    "calls",
    "failed calls",
    "recovery",
    "other breaks",
    "seconds",
    "verdict",
];

/// The outcomes of scenarios, or the panic message of one that did not complete.
#[derive(Debug, Default)]
pub struct Report(pub(super) Vec<(&'static str, u64, Result<Outcome, String>)>);

impl Report {
    /// Adds a scenario.
    pub fn add(&mut self, name: &'static str, seed: u64, outcome: Result<Outcome, String>) {
        self.0.push((name, seed, outcome));
    }

    /// Whether all guarantees held, and all scenarios completed.
    pub fn all_promises_held(&self) -> bool {
        let mut outcomes = self.0.iter();
        outcomes.all(|(_, _, outcome)| outcome.as_ref().is_ok_and(Outcome::all_promises_held))
    }

    /// Adds up a figure of the scenarios that completed.
    pub(super) fn sum(&self, count: impl Fn(&Findings) -> usize) -> usize {
        let outcomes = self
            .0
            .iter()
            .filter_map(|(_, _, outcome)| outcome.as_ref().ok());
        outcomes.map(|outcome| count(&outcome.findings)).sum()
    }

    /// The jobs and events in groups of all scenarios, if there were some.
    pub(super) fn order(&self) -> Option<Counts> {
        let counts = Counts {
            jobs: self.sum(|findings| findings.order.jobs),
            events: self.sum(|findings| findings.order.events),
            out_of_order: self.sum(|findings| findings.order.out_of_order),
            lost: self.sum(|findings| findings.order.lost),
        };
        (counts.jobs > 0).then_some(counts)
    }
}

impl Outcome {
    /// Whether all guarantees held.
    pub fn all_promises_held(&self) -> bool {
        self.findings.broken.is_empty()
    }

    /// The verdict as shown in reports.
    pub fn verdict(&self) -> &'static str {
        if self.all_promises_held() {
            "kept"
        } else {
            "BROKEN"
        }
    }

    /// The lines to print as soon as the scenario ends. They include the violations, because a long run may be interrupted
    /// before its report.
    pub fn summary(&self) -> impl fmt::Display {
        fmt::from_fn(|f| {
            writeln!(f, "{}: {}", self.name, self.verdict())?;
            if self.all_promises_held() {
                return Ok(());
            }
            write_details(f, self.name, self)
        })
    }

    fn row(&self) -> [String; 13] {
        let findings = &self.findings;
        let losses = findings.count(Broken::Lost);
        [
            findings.accepted.to_string(),
            findings.indeterminate.to_string(),
            findings.refused.to_string(),
            findings.delivered.to_string(),
            findings.dead_letters.to_string(),
            findings.duplicates.to_string(),
            losses.to_string(),
            findings.availability.calls().to_string(),
            findings.availability.failed_calls().to_string(),
            seconds(findings.availability.recovery_ms()),
            (findings.broken.len() - losses).to_string(),
            self.took.as_secs().to_string(),
            self.verdict().to_owned(),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut builder = Builder::default();
        builder.push_record(TITLES);
        for (name, seed, outcome) in &self.0 {
            let mut row = vec![(*name).to_owned(), seed.to_string()];
            match outcome {
                Ok(outcome) => row.extend(outcome.row()),
                Err(_) => {
                    row.resize(TITLES.len() - 1, "-".to_owned());
                    row.push("BROKE OFF".to_owned());
                }
            }
            builder.push_record(row);
        }
        let mut table = builder.build();
        table
            .with(Style::blank())
            .modify(Columns::new(1..TITLES.len() - 1), Alignment::right());
        writeln!(f, "{table}")?;
        for (name, _, outcome) in &self.0 {
            match outcome {
                Ok(outcome) => write_details(f, name, outcome)?,
                Err(why) => writeln!(f, "{name} broke off: {why}")?,
            }
        }
        if let Some(counts) = self.order() {
            writeln!(f, "all scenarios: {counts}")?;
        }
        Ok(())
    }
}

/// Formats milliseconds as seconds, rounded up to a tenth.
pub(super) fn seconds(ms: Option<u64>) -> String {
    match ms.map(|ms| ms.div_ceil(100)) {
        Some(tenths) => format!("{}.{} s", tenths / 10, tenths % 10),
        None => "-".to_owned(),
    }
}

/// Writes the violations, the causes of duplicates, the counts of jobs and of the heavy load, and the path of the logs.
pub(super) fn write_details(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    outcome: &Outcome,
) -> fmt::Result {
    for (broken, whom) in outcome.findings.broken.iter().take(DETAILS_MAX) {
        writeln!(f, "{name}: {broken}: {whom}")?;
    }
    let causes = outcome.findings.causes.iter();
    let causes: Vec<_> = causes
        .map(|(cause, count)| format!("{cause} {count}"))
        .collect();
    if !causes.is_empty() {
        let causes = causes.join(", ");
        writeln!(f, "{name}: duplicates by cause: {causes}")?;
    }
    let findings = &outcome.findings;
    if findings.jobs > 0 {
        writeln!(
            f,
            "{name}: {} jobs with one attempt, {} interrupted without having run, {} slots at faults",
            findings.jobs, findings.interrupted_without_run, findings.slots_at_faults
        )?;
    }
    if findings.order.jobs > 0 {
        writeln!(f, "{name}: {}", findings.order)?;
    }
    if let Some(counts) = findings.heavy_load {
        writeln!(f, "{name}: {counts}")?;
    }
    match &outcome.kept {
        Some(dir) => writeln!(
            f,
            "{name}: the record and all logs are kept in {}",
            dir.display()
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use super::*;
    use crate::history::Cause;

    fn outcome(broken: &[(Broken, &str)]) -> Outcome {
        let broken = broken
            .iter()
            .map(|(what, whom)| (*what, (*whom).to_owned()));
        Outcome {
            name: "etcd-stop",
            seed: 7,
            findings: Findings {
                accepted: 10,
                broken: broken.collect(),
                causes: [(Cause::Killed, 3), (Cause::Session, 1)].into(),
                ..Findings::default()
            },
            took: Duration::from_millis(1_900),
            kept: Some(PathBuf::from("/kept")),
        }
    }

    #[test]
    fn summary_has_details_only_if_a_promise_was_broken() {
        assert_eq!(outcome(&[]).summary().to_string(), "etcd-stop: kept\n");
        let broken = outcome(&[(Broken::Lost, "e-1 for steady")]);
        let text = broken.summary().to_string();
        let start = "etcd-stop: BROKEN\netcd-stop: lost: e-1 for steady\n";
        assert!(text.starts_with(start), "{text}");
        assert!(text.ends_with("kept in /kept\n"), "{text}");
    }

    #[test]
    fn report_names_broken_promises_and_log_directory() {
        let check = |outcome: Result<Outcome, String>, all_promises_held: bool, parts: &[&str]| {
            let mut report = Report::default();
            report.add("etcd-stop", 7, outcome);
            assert_eq!(report.all_promises_held(), all_promises_held);
            let text = report.to_string();
            for part in parts {
                assert!(text.contains(part), "{part:?} in {text}");
            }
        };
        check(
            Ok(outcome(&[])),
            true,
            &["losses", "etcd-stop", "10", "kept"],
        );
        let broken = [
            (Broken::Lost, "e-1 for steady"),
            (Broken::EndedTwice, "e-2 for picky"),
        ];
        let expected = [
            "BROKEN",
            "etcd-stop: lost: e-1 for steady",
            "etcd-stop: ended twice: e-2 for picky",
            "etcd-stop: duplicates by cause: killed 3, session 1",
            "kept in /kept",
        ];
        check(Ok(outcome(&broken)), false, &expected);
        let expected = ["BROKE OFF", "etcd-stop broke off: no etcd"];
        check(Err("no etcd".into()), false, &expected);
    }
}
