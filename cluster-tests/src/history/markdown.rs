//! The results of the scenarios as a page of Markdown, with its plot.

use std::fmt;
use std::path::Path;

use anyhow::Context;

use super::callers::CALLS_PER_SECOND;
use super::plot::Plot;
use super::report::{seconds, write_details};
use super::{Broken, Report, scenario};
use crate::heavy_load::{Counts, Scale};

const HEAD: &str = "\
| scenario | fault | seed | accepted | lost | duplicated | calls | failed calls | time to recover | longest wait | verdict |
|---|---|--:|--:|--:|--:|--:|--:|--:|--:|---|";

const COLUMNS: &str = "\
| column | meaning |
|---|---|
| scenario | the backend of the queue, and the fault. `--scenarios NAME --seed SEED` repeats its random decisions |
| accepted | events that got a 202. Each has two subscribers |
| lost | accepted events or jobs that a subscriber never got, and that are no dead letter |
| duplicated | deliveries that were repeated after a success. The verdict is `kept` only if a fault explains each |
| calls, failed calls | synchronous calls, which clients do not retry. The verdict is `kept` only if a fault explains each failure |
| time to recover | from the beginning of a fault to the end of the last call that failed or took more than 1 s; the longest of the scenario |
| longest wait | from the 202 for an event to its first delivery attempt; the longest of the scenario |";

struct Page<'a> {
    report: &'a Report,
    origin: &'a str,
    plot_name: &'a str,
}

impl Report {
    /// Writes the page to `path`, and its plot beside it with the extension `svg`. `origin` is Markdown that says how the run
    /// was made.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn save(&self, path: &Path, origin: &str) -> anyhow::Result<()> {
        let panels = self.0.iter().filter_map(|(name, _, outcome)| {
            let availability = &outcome.as_ref().ok()?.findings.availability;
            (availability.calls() > 0).then_some((*name, availability))
        });
        let plot = Plot(panels.collect()).to_string();
        let plot_path = path.with_extension("svg");
        let plot_name = plot_path.file_name().unwrap_or_default().to_string_lossy();
        let page = Page {
            report: self,
            origin,
            plot_name: &plot_name,
        };
        for (path, text) in [(path, page.to_string()), (plot_path.as_path(), plot)] {
            std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

impl Page<'_> {
    fn write_heavy_load(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let long_call = Scale::FULL.long_call.as_secs();
        let start = Scale::FULL.start.as_secs();
        let burst_len = Scale::FULL.burst_len;
        let sum = |count: fn(Counts) -> usize| {
            self.report
                .sum(|findings| findings.heavy_load.map_or(0, count))
        };
        let total = Counts {
            long: sum(|counts| counts.long),
            quick: sum(|counts| counts.quick),
            failed: sum(|counts| counts.failed),
            waited: sum(|counts| counts.waited),
            burst: sum(|counts| counts.burst),
            burst_rejected: sum(|counts| counts.burst_rejected),
            burst_failed: sum(|counts| counts.burst_failed),
        };
        writeln!(
            f,
            "\n## Long calls, slow starts and bursts\n\n\
            Each scenario also sends quick calls and calls of {long_call} s to a function that takes {start} s to start, and bursts of \
            {burst_len} calls to another. The verdict is `kept` only if an unplanned fault explains each failure and each wait.\n\n\
            In total, there were {total}."
        )
    }
}

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = self.report;
        let order = report.order().map(|counts| {
            format!("**{counts}.** Each group's work was sent through all nodes in turn.\n\n")
        });
        let order = order.unwrap_or_default();
        writeln!(
            f,
            "# Chaos report\n\n\
            Three nodes accept events and serve {CALLS_PER_SECOND} calls per second while faults are injected. `make chaos` writes this page.\n\n\
            **{} accepted events, {} lost.** The guarantees held in {} of {} scenarios. {} deliveries were duplicated, and {} of {} calls failed.\n\n\
            {order}{}\n\n## Results\n\n{HEAD}",
            report.sum(|findings| findings.accepted),
            report.sum(|findings| findings.count(Broken::Lost)),
            report.sum(|findings| usize::from(findings.broken.is_empty())),
            report.0.len(),
            report.sum(|findings| findings.duplicates),
            report.sum(|findings| findings.availability.failed_calls()),
            report.sum(|findings| findings.availability.calls()),
            self.origin,
        )?;
        for (name, seed, outcome) in &report.0 {
            let fault = scenario::named(name).map_or("", |scenario| scenario.fault.description());
            write!(f, "| `{name}` | {fault} | {seed} | ")?;
            let Ok(outcome) = outcome else {
                writeln!(f, "- | - | - | - | - | - | - | BROKE OFF |")?;
                continue;
            };
            let findings = &outcome.findings;
            writeln!(
                f,
                "{} | {} | {} | {} | {} | {} | {} | {} |",
                findings.accepted,
                findings.count(Broken::Lost),
                findings.duplicates,
                findings.availability.calls(),
                findings.availability.failed_calls(),
                seconds(findings.availability.recovery_ms()),
                seconds(findings.wait_ms_max),
                outcome.verdict(),
            )?;
        }
        writeln!(f, "\n{COLUMNS}")?;
        self.write_heavy_load(f)?;
        writeln!(
            f,
            "\n## Calls over time\n\n![Successful and failed calls per second in each scenario]({})",
            self.plot_name
        )?;
        if report.all_promises_held() {
            return Ok(());
        }
        writeln!(f, "\n## Violations\n\n```text")?;
        for (name, _, outcome) in &report.0 {
            match outcome {
                Ok(outcome) if outcome.all_promises_held() => {}
                Ok(outcome) => write_details(f, name, outcome)?,
                Err(why) => writeln!(f, "{name} broke off: {why}")?,
            }
        }
        writeln!(f, "```")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::{Findings, History, Outcome};

    #[test]
    fn page_has_the_figures_of_the_record_and_its_plot() {
        let record = "subscriber a, emit 1 accepted 100, emit 2 accepted 200, call a 1 took 1300, call a 1 took 4000, \
            trouble 1000 2000 killed, fault 1000 2000 3000, invoke 900 1500 n1 failed interrupted, invoke 1600 1605 n1 ok n2, \
            grouped 0 0, grouped 0 1, run 0 1 10 20 succeeded, run 0 0 30 40 succeeded";
        let mut history = History::default();
        for line in record.split(", ") {
            history.add(line.parse().unwrap());
        }
        let outcome = Outcome {
            name: "etcd-kill-one",
            seed: 7,
            findings: Findings {
                heavy_load: Some(Counts {
                    long: 30,
                    burst: 500,
                    ..Counts::default()
                }),
                ..history.evaluate()
            },
            took: Duration::ZERO,
            kept: None,
        };
        let mut report = Report::default();
        report.add(outcome.name, 7, Ok(outcome));
        report.add("etcd-cut", 7, Err("no etcd".into()));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("faults.md");
        report.save(&path, "Made by a test.").unwrap();

        let page = std::fs::read_to_string(&path).unwrap();
        for part in [
            "**2 accepted events, 1 lost.** The guarantees held in 0 of 2 scenarios.",
            "**2 jobs in groups, 1 out of order, 0 lost.**",
            "Made by a test.",
            "| 7 | 2 | 1 | 1 | 2 | 1 | 0.5 s | 1.2 s | BROKEN |",
            "| BROKE OFF |",
            "there were 30 long and 0 quick calls",
            "500 calls in bursts",
            "](faults.svg)",
            "etcd-kill-one: lost: 2 for a",
            "etcd-cut broke off: no etcd",
        ] {
            assert!(page.contains(part), "{part:?} in {page}");
        }
        let plot = std::fs::read_to_string(dir.path().join("faults.svg")).unwrap();
        assert!(plot.contains(">etcd-kill-one<"), "{plot}");
    }
}
