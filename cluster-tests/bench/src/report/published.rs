//! The recorded run, and the parts of the documentation that are generated from it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::{Missing, RESULTS, Row, chart, markdown};
use crate::RESULTS_DIR;
use crate::headline::{HEADLINES, Headline};

/// The files, relative to the repository.
const RECORDED: &str = "cluster-tests/bench/recorded.json";
const PAGE: &str = "docs/internals/bench.md";
const CHART: &str = "docs/internals/bench.svg";
const README: &str = "README.md";

/// The lines around the generated part of a page.
const BEGIN: &str = "<!-- Begin of the results that `bench publish` writes. -->\n";
const END: &str = "<!-- End of the results. -->\n";

/// The lines of the README's table: a title, and the rows whose references the line shows. Hearth's result comes from the first row.
/// The README shows the lines of a group together or not at all, so that it never shows only the favourable one.
#[rustfmt::skip]
const SUMMARY: [&[(&str, &[&str])]; 4] = [
    &[
        ("HTTPS calls with a token, through any of three nodes, to a warm container", &["main_nginx_c64_rps", "main_traefik_c64_rps"]),
        ("Median latency of those calls at half load", &["main_nginx_paced_p50"]),
    ],
    &[("Empty background jobs, with etcd", &["jobs_etcd_rps"])],
    &[("Workflow steps, with etcd", &["steps_etcd_rps"])],
    &[
        ("After a node is killed: time until calls succeed", &["peer_kill_first_success_ms"]),
        ("After a node is killed: time until its queued work resumes", &["takeover_etcd_first_s"]),
    ],
];

/// What the documentation needs of a run's `results.json`.
#[derive(Debug, Deserialize)]
struct Results {
    commit: String,
    against: Option<PathBuf>,
    is_pgo: bool,
    machine: Hardware,
    rows: Vec<Row>,
    missing: Vec<Missing>,
}

#[derive(Debug, Deserialize)]
struct Hardware {
    processor: String,
    cores: usize,
}

/// Records the last run, and writes its results into the documentation. Returns the paths of the files.
///
/// # Errors
/// When the run compared two builds or did not try all default rows, or a file cannot be read or written.
pub fn publish() -> anyhow::Result<Vec<&'static str>> {
    let json = read(&Path::new(RESULTS_DIR).join(RESULTS))?;
    let mut files = Results::parse(&json)?.documents()?;
    files.push((RECORDED, json));
    for (file, text) in &files {
        fs::write(in_repository(file), text).with_context(|| format!("write {file}"))?;
    }
    Ok(files.into_iter().map(|(file, _)| file).collect())
}

impl Results {
    /// Reads the results of a run, and keeps those of the default rows.
    fn parse(json: &str) -> anyhow::Result<Self> {
        let mut results: Self = serde_json::from_str(json).context("parse the results")?;
        ensure!(
            results.against.is_none(),
            "the run compared two builds, expected one without --against"
        );
        let is_default = |name: &str| Headline::find(name).is_some();
        results.rows.retain(|row| is_default(&row.name));
        results.missing.retain(|row| is_default(&row.name));
        for Headline { name, .. } in &HEADLINES {
            ensure!(
                results.row(name).is_some() || results.missing.iter().any(|row| row.name == *name),
                "the run did not try {name}, expected a finished run of all default rows"
            );
        }
        Ok(results)
    }

    fn row(&self, name: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.name == name)
    }

    /// The files that show these results, with their new contents.
    fn documents(&self) -> anyhow::Result<Vec<(&'static str, String)>> {
        let chart = chart::svg(&self.rows).context("the run has no comparison for the chart")?;
        let mut files = vec![(CHART, chart)];
        for (file, part) in [(PAGE, self.page_part()), (README, self.readme_part())] {
            let text = replace_part(&read(&in_repository(file))?, &part);
            let text =
                text.with_context(|| format!("{file} lacks the lines {BEGIN:?} and {END:?}"))?;
            files.push((file, text));
        }
        Ok(files)
    }

    fn page_part(&self) -> String {
        let table = markdown::public_table(&self.rows);
        let mut part = format!("{}\n\n{table}", self.origin());
        let missing = self.missing.iter().map(|row| format!("`{}`", row.name));
        let missing = missing.collect::<Vec<_>>().join(", ");
        if !missing.is_empty() {
            part += &format!("\nThis run has no result for {missing}.\n");
        }
        part
    }

    fn readme_part(&self) -> String {
        let groups = SUMMARY.iter().filter_map(|group| {
            let lines = group
                .iter()
                .map(|(title, names)| self.summary_line(title, names));
            lines.collect::<Option<Vec<_>>>()
        });
        let titles = ["Measurement", "Hearth", "In the same run"];
        let table = markdown::format_table(titles, groups.flatten());
        format!("{}\n\n{table}", self.origin())
    }

    /// Returns `None` if the first row was not measured.
    fn summary_line(&self, title: &str, names: &[&str]) -> Option<[String; 3]> {
        let ours = markdown::ours(self.row(names[0])?);
        let rows = names.iter().filter_map(|name| self.row(name));
        let comparisons: Vec<_> = rows.filter_map(comparison).collect();
        Some([title.to_owned(), ours, comparisons.join("; ")])
    }

    fn origin(&self) -> String {
        let recipe = if self.is_pgo { "pgo" } else { "build" };
        let Hardware { processor, cores } = &self.machine;
        format!(
            "These results are for the binary of `make {recipe}` at commit `{:.8}`, on {cores} cores ({processor}).",
            self.commit
        )
    }
}

/// A row's ratio in words. It leaves out the reference's median, because the ratio of two medians can differ from the row's ratio.
fn comparison(row: &Row) -> Option<String> {
    let label = Headline::find(&row.name)?.reference.label()?;
    let ratio = row.ratio?;
    Some(match row.interval {
        Some([low, high]) if (low..=high).contains(&1.0) => format!("on a par with {label}"),
        _ => format!("{ratio:.2} times {label}'s"),
    })
}

/// Replaces the generated part of a page. Returns `None` if the page has none.
fn replace_part(page: &str, part: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{part}\n{END}{after}"))
}

fn in_repository(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(file)
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The file of a run in which the rows `failed` could not be measured.
    fn run(failed: &[&str]) -> Value {
        let names = HEADLINES.iter().map(|headline| headline.name);
        let measured = names.filter(|name| !failed.contains(name));
        let rows: Vec<_> = measured
            .map(|name| Row::compared(name, 1.0, 2.0, "ms", 1))
            .collect();
        let missing: Vec<_> = failed
            .iter()
            .map(|name| json!({ "name": name, "reason": "" }))
            .collect();
        let machine = json!({ "processor": "Xeon", "cores": 2 });
        json!({ "commit": "0123456789", "is_pgo": false, "machine": machine, "rows": rows, "missing": missing })
    }

    fn parse(run: &Value) -> anyhow::Result<Results> {
        Results::parse(&run.to_string())
    }

    #[test]
    fn documents_show_the_recorded_run() {
        let results = Results::parse(&read(&in_repository(RECORDED)).unwrap()).unwrap();
        for (file, expected) in results.documents().unwrap() {
            let actual = read(&in_repository(file)).unwrap();
            assert!(
                actual == expected,
                "{file} differs from {RECORDED}: run `bench publish`"
            );
        }
    }

    #[test]
    fn readme_shows_only_default_rows() {
        let lines = SUMMARY.into_iter().flatten();
        for name in lines.flat_map(|(_, names)| *names) {
            assert!(Headline::find(name).is_some(), "{name}");
        }
    }

    #[test]
    fn readme_shows_both_failover_rows_or_neither() {
        let count = |failed: &[&str]| {
            let readme = parse(&run(failed)).unwrap().readme_part();
            readme.matches("is killed").count()
        };
        assert_eq!(count(&[]), 2);
        assert_eq!(count(&["takeover_etcd_first_s"]), 0);
    }

    #[test]
    fn readme_claims_a_difference_only_if_the_interval_excludes_one() {
        let words = |ours: &[f64]| {
            let row = Row::paired("steps_etcd_rps", ours, &[100.0; 3], "steps/s");
            comparison(&row).unwrap()
        };
        assert_eq!(words(&[70.0, 127.0, 130.0]), "on a par with Restate");
        assert_eq!(words(&[149.0, 150.0, 151.0]), "1.50 times Restate's");
        assert_eq!(words(&[49.0, 50.0, 51.0]), "0.50 times Restate's");
    }

    #[test]
    fn page_names_rows_that_were_not_measured() {
        let page = parse(&run(&["jobs_etcd_rps"])).unwrap().page_part();
        assert!(page.contains("no result for `jobs_etcd_rps`."), "{page}");
    }

    #[test]
    fn partial_run_and_comparison_of_builds_are_rejected() {
        for (field, value, expected) in [
            ("rows", json!([]), "did not try main_traefik_c64_rps"),
            ("against", json!("old"), "compared two builds"),
        ] {
            let mut run = run(&[]);
            run[field] = value;
            let error = parse(&run).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
