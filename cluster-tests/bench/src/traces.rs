//! Cold starts of a generated trace in a simulated cluster: placement by load against all instances on their home nodes.

use anyhow::ensure;
use serde::Deserialize;

use super::cluster_size::run_simulation;
use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;

const COLD_STARTS: &str = "sim_trace_cold_starts";
const STARTS: &str = "sim_trace_starts";

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = [COLD_STARTS, STARTS];

/// The simulated length of the trace.
const MINUTES: &str = "60";

/// The output of `actors/examples/simulation` with `--replay`.
#[derive(Debug, Deserialize)]
struct Comparison {
    by_load: Counts,
    home_only: Counts,
}

#[derive(Debug, Deserialize)]
struct Counts {
    cold_starts: f64,
    starts: f64,
    failed_calls: u64,
    spread_functions: u64,
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress(&format!("a simulation of {MINUTES} minutes of a trace"));
    let comparison: Comparison = run_simulation(&["--replay", MINUTES], report).await?;
    let ours = comparison.by_load;
    let reference = comparison.home_only;
    // A failed call is not counted as a cold start.
    let failed = ours.failed_calls + reference.failed_calls;
    ensure!(failed == 0, "{failed} calls of the trace failed");
    let spread = reference.spread_functions;
    ensure!(spread == 0, "the reference spread {spread} functions");
    let cold = ours.cold_starts;
    let reference_cold = reference.cold_starts;
    [
        Row::compared(COLD_STARTS, cold, reference_cold, "calls", 1),
        Row::compared(STARTS, ours.starts, reference.starts, "instances", 1),
    ]
    .into_iter()
    .filter(|row| selection.wants(&row.name))
    .for_each(|row| report.row(row));
    Ok(())
}
