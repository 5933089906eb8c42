//! Reads the CSV file of a trace.

use std::collections::HashMap;
use std::error::Error;

use csv::{ReaderBuilder, StringRecord, Trim};

use super::{CALLS_MAX, Call, MEMORY_MB, Trace};

#[derive(serde::Deserialize)]
struct Row<'a> {
    app: Option<&'a str>,
    func: Option<&'a str>,
    end_timestamp: &'a str,
    duration: &'a str,
    #[serde(alias = "memorymb")]
    memory_mb: Option<&'a str>,
}

/// Returns the calls in the order of the file. After an error, `record` is the row that caused it.
pub(super) fn calls(text: &str, record: &mut StringRecord) -> Result<Trace, Box<dyn Error>> {
    let first_line = text.trim_start().lines().next().unwrap_or_default();
    let separator = if first_line.contains(';') { b';' } else { b',' };
    let mut builder = ReaderBuilder::new();
    builder.delimiter(separator).trim(Trim::All).flexible(true);
    let mut reader = builder.from_reader(text.as_bytes());
    let normalize = |name: &str| name.to_lowercase().replace([' ', '-'], "_");
    let header: StringRecord = reader.headers()?.iter().map(normalize).collect();
    for name in ["func", "end_timestamp", "duration"] {
        header.iter().any(|column| column == name).ok_or_else(|| {
            format!("the column {name} is missing, expected the names of the columns with commas or semicolons between them")
        })?;
    }
    let mut trace = Trace::default();
    let mut functions = HashMap::new();
    // Spreadsheets that write semicolons often write a thousand as 1.000.
    let mut has_decimal_point = separator == b',';
    while reader.read_record(record)? {
        if record.iter().all(str::is_empty) {
            continue;
        } else if record.len() != header.len() {
            let width = header.len();
            return Err(format!("it has {} columns, expected {width}", record.len()).into());
        } else if trace.calls.len() == CALLS_MAX {
            return Err(format!("there are more than {CALLS_MAX} calls; split the file").into());
        }
        let row: Row<'_> = record.deserialize(Some(&header))?;
        let end = number("end_timestamp", row.end_timestamp, 0.0, 1e12)?;
        let duration = number("duration", row.duration, 0.0, 1e9)?;
        let numbers = [row.end_timestamp, row.duration, row.memory_mb.unwrap_or("")];
        has_decimal_point |= numbers.iter().any(|n| n.contains('.') && !is_ambiguous(n));
        if !has_decimal_point && let Some(n) = numbers.iter().find(|n| is_ambiguous(n)) {
            return Err(
                format!("{n} may have a thousands separator; remove it, or write {n}0").into(),
            );
        }
        let func = row.func.ok_or("func is empty, expected a name")?;
        (func != "Total").ok_or("it looks like a row of totals; remove it")?;
        let name = (row.app.map(str::to_owned), func.to_owned());
        let function = *functions.entry(name).or_insert(trace.memory_mb.len());
        if function == trace.memory_mb.len() {
            let memory = row
                .memory_mb
                .map(|n| number("memory_mb", n, 1.0, 1_048_576.0));
            #[expect(clippy::cast_possible_truncation, reason = "the range was checked")]
            let memory_mb = memory.transpose()?.map(|memory| memory.round() as u32);
            trace.memory_mb.push(memory_mb.unwrap_or(MEMORY_MB));
        }
        trace.calls.push(Call {
            function,
            start: end - duration,
            duration,
        });
    }
    (!trace.calls.is_empty()).ok_or("there are no calls after the names of the columns")?;
    Ok(trace)
}

/// Rejects `1.79832E+09` too, because a spreadsheet has rounded away its last digits.
fn number(name: &str, text: &str, min: f64, max: f64) -> Result<f64, String> {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or_default();
    let places = digits.len().saturating_sub("1.".len());
    let is_rounded = exponent.parse::<usize>().is_ok_and(|n| places < n);
    let number = text.parse().ok().filter(|_| !is_rounded);
    number.filter(|n| (min..=max).contains(n)).ok_or_else(|| {
        format!("{name} is {text:?}, expected a number from {min} to {max}, written as in 1234.5")
    })
}

fn is_ambiguous(number: &str) -> bool {
    let (whole, fraction) = number.split_once('.').unwrap_or_default();
    (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3
}
