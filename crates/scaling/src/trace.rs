//! Reads recorded calls from a table with the columns of the Azure Functions Invocation Trace 2021.

mod number;
mod table;

use std::borrow::Cow;
use std::collections::HashMap;

use self::number::DecimalMark;
use self::table::Table;
use crate::Seconds;

/// The greatest number of calls in a trace. They take about 300 MB.
const CALLS_MAX: usize = 10_000_000;
/// The memory of functions in a trace without that column: the default of `limits.memoryMb`.
const MEMORY_MB: u32 = 128;

/// Recorded calls, in the order in which they began.
#[derive(Debug, Clone, PartialEq)]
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
pub enum Error {
    /// The file has the format of a spreadsheet program.
    #[error("it is a workbook or a zip archive, expected text; save the sheet as CSV")]
    Workbook,
    /// There are no calls.
    #[error(
        "there are no calls; expected a line with the names of the columns, then a line for each call"
    )]
    Empty,
    /// A column is missing.
    #[error("the column {0} is missing; the columns are {1}")]
    Column(&'static str, String),
    /// Several columns have the same name.
    #[error("several columns are named {0}; remove or rename all but one")]
    RepeatedColumn(&'static str),
    /// A line is not a call.
    #[error("line {line}: {why}")]
    Line {
        /// The number of the line, from 1.
        line: u64,
        /// What is wrong with it.
        why: String,
    },
    /// There are too many calls.
    #[error("there are more than {CALLS_MAX} calls; split the file")]
    TooLong,
}

impl Trace {
    /// Reads a trace, also as a spreadsheet saves it: below title rows, with columns in any order and letter case, with commas,
    /// semicolons or tabs between them, and with decimal points or commas. The caller decodes UTF-16.
    ///
    /// # Errors
    /// When a column is missing, or a value is ambiguous or not a number in its range.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let text = decode(bytes)?;
        let table = Table::find(&text)?;
        let columns = &table.columns;
        let mark = DecimalMark::detect(&table)?;
        let mut functions = HashMap::new();
        let mut trace = Self {
            calls: Vec::new(),
            memory_mb: Vec::new(),
        };
        let mut rows = table.rows().peekable();
        while let Some(row) = rows.next() {
            let row = row?;
            if trace.calls.len() == CALLS_MAX {
                return Err(Error::TooLong);
            }
            let name = columns.function(&row)?;
            let next = trace.memory_mb.len();
            let function = *functions.entry(name).or_insert(next);
            if function == next {
                if next > 0 && row.is_total() && rows.peek().is_none() {
                    return Err(row.error("it looks like a row of totals; remove it".to_owned()));
                }
                let memory = columns.memory_mb;
                let memory =
                    memory.map(|column| mark.number(&row, column, 1.0, 1_048_576.0, "MiB"));
                trace
                    .memory_mb
                    .push(memory.transpose()?.map_or(MEMORY_MB, round));
            }
            let end = mark.timestamp(&row, columns.end)?;
            let duration = mark.number(&row, columns.duration, 0.0, 1e9, "seconds")?;
            trace.calls.push(Call {
                function,
                start: end - duration,
                duration,
            });
        }
        let first = trace.calls.iter().map(|call| call.start);
        let first = first.min_by(f64::total_cmp).ok_or(Error::Empty)?;
        for call in &mut trace.calls {
            call.start -= first;
        }
        trace
            .calls
            .sort_by(|one, other| one.start.total_cmp(&other.start));
        Ok(trace)
    }
}

/// Decodes UTF-8, falling back to Latin-1 for Excel's legacy code pages. Latin-1 preserves digits and keeps names
/// distinct in any code page.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xD0\xCF\x11\xE0") {
        return Err(Error::Workbook);
    }
    Ok(match std::str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(text.trim_start_matches('\u{feff}')),
        Err(_) => Cow::Owned(bytes.iter().copied().map(char::from).collect()),
    })
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the range was checked"
)]
fn round(value: f64) -> u32 {
    value.round() as u32
}

#[cfg(test)]
mod tests;
