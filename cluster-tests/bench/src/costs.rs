//! The costs of one request in Hearth and in nginx, counted with valgrind, strace and the scheduler's statistics.

mod callgrind;
mod dhat;
mod kernel;
mod servers;

use std::collections::HashMap;

use super::cell::{COMPARISONS, CallPath, Comparison};
use super::cores::Cores;
use super::progress;
use super::report::{Report, Row, table};
use super::selection::Selection;

const INSTRUCTIONS: &str = "instructions";
const ALLOCATIONS: &str = "allocations";
const BYTES_COPIED: &str = "bytes copied";
const TIMERS: &str = "timers";
const SYSTEM_CALLS: &str = "system calls";
const WAKE_UPS: &str = "wake-ups";

const COLUMNS: [&str; 7] = [
    "one request",
    INSTRUCTIONS,
    ALLOCATIONS,
    BYTES_COPIED,
    TIMERS,
    SYSTEM_CALLS,
    WAKE_UPS,
];

/// The columns that have rows. Each selects a tool, which may fill further columns.
const WITH_ROWS: [&str; 3] = [SYSTEM_CALLS, INSTRUCTIONS, BYTES_COPIED];

/// The lines of the table.
const WAYS: [CallPath; 5] = [
    CallPath::Nginx,
    CallPath::Local,
    CallPath::Event,
    CallPath::Chain,
    CallPath::Forward,
];

/// The number of requests that a figure is the mean of.
const CALLS: u32 = 2_000;

/// The figures by route and column, for all [`CALLS`] together.
type Totals = HashMap<(CallPath, &'static str), f64>;

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    WITH_ROWS
        .map(|column| COMPARISONS.map(|comparison| name(comparison, column)))
        .concat()
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut totals = Totals::new();
    for column in WITH_ROWS {
        let mut selected = COMPARISONS.to_vec();
        selected.retain(|comparison| selection.wants(&name(*comparison, column)));
        if selected.is_empty() {
            continue;
        }
        let mut ways = WAYS.to_vec();
        ways.retain(|way| {
            selected
                .iter()
                .any(|pair| [pair.ours, pair.reference].contains(way))
        });
        progress(&format!("{column} of one request"));
        totals.extend(match column {
            INSTRUCTIONS => callgrind::count(&ways, cores).await?,
            BYTES_COPIED => dhat::count(&ways, cores).await?,
            _ => kernel::count(&ways, cores).await?,
        });
        for comparison in selected {
            let [Some(ours), Some(reference)] = [comparison.ours, comparison.reference]
                .map(|way| Some(totals.get(&(way, column))? / f64::from(CALLS)))
            else {
                let name = name(comparison, column);
                report.note(format!("{name}: only for a dynamically linked node"));
                continue;
            };
            report.row(Row::compared(
                &name(comparison, column),
                ours,
                reference,
                "per request",
                1,
            ));
        }
    }
    if !totals.is_empty() {
        let lines = WAYS.into_iter().map(|way| line(way, &totals));
        report.note(format!("\n{}\n", table(COLUMNS, lines, 1)));
    }
    cores.release()
}

fn name(comparison: Comparison, column: &str) -> String {
    format!("{}_{}", comparison.prefix, column.replace(' ', "_"))
}

fn line(way: CallPath, totals: &Totals) -> [String; 7] {
    let mut line = COLUMNS.map(|column| {
        let decimals = usize::from(![INSTRUCTIONS, BYTES_COPIED].contains(&column));
        match totals.get(&(way, column)) {
            Some(total) => format!("{:.decimals$}", total / f64::from(CALLS)),
            None => "-".to_owned(),
        }
    });
    way.label().clone_into(&mut line[0]);
    line
}
