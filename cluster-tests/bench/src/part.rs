//! One part of a run. A failed part does not affect the others: its rows are reported as missing, with the reason.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::cores::Cores;
use super::progress;
use super::report::Report;
use super::selection::Selection;

/// A run of the benchmark, with its results so far.
pub(super) struct Run<'a> {
    pub(super) selection: &'a Selection,
    pub(super) cores: &'a Cores,
    pub(super) report: Report,
}

impl Run<'_> {
    /// Measures a part if any of its rows is selected, and writes the results so far.
    ///
    /// # Errors
    /// When the results cannot be written.
    pub(super) async fn part(
        &mut self,
        rows: &[impl AsRef<str>],
        measure: impl AsyncFnOnce(&mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let rows = rows.iter().map(AsRef::as_ref);
        let rows: Vec<_> = rows.filter(|row| self.selection.wants(row)).collect();
        let Some(first) = rows.first() else {
            return Ok(());
        };
        let begun = Instant::now();
        let outcome = AssertUnwindSafe(Box::pin(measure(&mut self.report))).catch_unwind();
        let failure = match outcome.await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{error:#}")),
            Err(panic) => Some(panic_message(&*panic)),
        };
        if let Some(reason) = failure {
            progress(&format!("this part failed: {reason}"));
            // It may have failed while pinned to one core.
            self.cores.release()?;
            for row in &rows {
                self.report.missing(row, &reason);
            }
        }
        let seconds = begun.elapsed().as_secs();
        progress(&format!("the part with {first} took {seconds} s"));
        self.report.write()?;
        Ok(())
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::super::machine::Machine;
    use super::super::report::Row;
    use super::*;

    #[tokio::test]
    async fn failed_part_reports_missing_rows_and_keeps_others() {
        let cores = Cores::of_this_process().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("results.json");
        let mut run = Run {
            selection: &Selection::parse(["--all".to_owned()]).unwrap(),
            cores: &cores,
            report: Report::new(Machine::read(&cores), directory.path().to_owned()),
        };
        let first = async |report: &mut Report| {
            report.row(Row::alone("a", 1.0, "us", 3));
            anyhow::bail!("no server")
        };
        run.part(&["a", "b"], first).await.unwrap();
        let second = async |_: &mut Report| panic!("no {}", "library");
        run.part(&["c"], second).await.unwrap();
        let report = run.report;
        let shown = report.to_string();
        assert!(!report.is_complete());
        assert!(shown.contains("not measured: b: no server\n"), "{shown}");
        assert!(shown.contains("not measured: c: no library\n"), "{shown}");
        let file: serde_json::Value =
            serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        assert_eq!(file["rows"][0]["name"], "a");
        let missing = serde_json::json!([{ "name": "b", "reason": "no server" }, { "name": "c", "reason": "no library" }]);
        assert_eq!(file["missing"], missing);
    }
}
