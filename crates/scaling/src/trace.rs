//! Reads recorded calls from a table with the columns of the Azure Functions Invocation Trace 2021.

mod read;

use crate::Seconds;

/// The greatest number of calls in a trace. They take about 300 MB.
const CALLS_MAX: usize = 10_000_000;
/// The memory of functions that the trace gives none for: the default of `limits.memoryMb`.
const MEMORY_MB: u32 = 128;

/// Recorded calls, in the order in which they began.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trace {
    /// The calls.
    pub calls: Vec<Call>,
    /// The memory of an instance of each function, in MiB.
    pub memory_mb: Vec<u32>,
}

/// One call.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Call {
    /// Index of the function.
    pub function: usize,
    /// When it began, in seconds since the first one.
    pub start: Seconds,
    /// How long it ran.
    pub duration: Seconds,
}

/// Why a trace could not be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct Error {
    line: usize,
    why: String,
}

impl Trace {
    /// Reads CSV with commas or semicolons between the columns, whose names are in the first line.
    ///
    /// # Errors
    /// When a column is missing, or a value is ambiguous or not a number in its range.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut row = csv::StringRecord::new();
        let mut trace = read::calls(text, &mut row).map_err(|why| Error {
            line: line_of(&row, text),
            why: why.to_string(),
        })?;
        trace
            .calls
            .sort_by(|one, other| one.start.total_cmp(&other.start));
        let first = trace.calls.first().map_or_default(|call| call.start);
        for call in &mut trace.calls {
            call.start -= first;
        }
        Ok(trace)
    }
}

/// The CSV reader's own line numbers are wrong after CR and after empty lines.
fn line_of(row: &csv::StringRecord, text: &str) -> usize {
    const LINE_ENDS: [char; 2] = ['\r', '\n'];
    let offset = row
        .position()
        .and_then(|at| usize::try_from(at.byte()).ok());
    let rest = text.get(offset.unwrap_or(0)..).unwrap_or_default();
    let before = text.trim_suffix(rest.trim_start_matches(LINE_ENDS));
    1 + before.matches(LINE_ENDS).count() - before.matches("\r\n").count()
}

#[cfg(test)]
mod tests;
