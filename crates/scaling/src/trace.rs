//! Reads recorded calls from a table with the columns of the Azure Functions Invocation Trace 2021.

use std::collections::HashMap;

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

/// Why a file is no trace.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not UTF-8.
    #[error("the text is not UTF-8; save the file as UTF-8")]
    Encoding,
    /// There are no calls.
    #[error(
        "there are no calls; expected a line with the names of the columns, then a line for each call"
    )]
    Empty,
    /// A column is missing.
    #[error("the column {0} is missing; the columns are {1}")]
    Column(&'static str, String),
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

/// The positions of the columns.
struct Columns {
    app: Option<usize>,
    func: usize,
    end: usize,
    duration: usize,
    memory_mb: Option<usize>,
}

impl Trace {
    /// Reads a trace. Columns may be in any order, with commas, semicolons or tabs between them.
    ///
    /// # Errors
    /// When a column is missing, or a value is not a number in its range.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let text = std::str::from_utf8(bytes).map_err(|_| Error::Encoding)?;
        let mut lines = text.lines();
        let header = lines.find(|line| !line.is_empty()).unwrap_or_default();
        let separator = *[b',', b';', b'\t']
            .iter()
            .max_by_key(|separator| header.bytes().filter(|byte| byte == *separator).count())
            .unwrap_or(&b',');
        let mut reader = csv::ReaderBuilder::new()
            .delimiter(separator)
            .trim(csv::Trim::All)
            // Empty lines may have fewer columns.
            .flexible(true)
            .from_reader(text.as_bytes());
        let header = reader.headers().map_err(|error| line_error(&error))?;
        let (columns, width) = (Columns::find(header)?, header.len());
        let mut functions = HashMap::new();
        let mut trace = Self {
            calls: Vec::new(),
            memory_mb: Vec::new(),
        };
        for record in reader.records() {
            let record = record.map_err(|error| line_error(&error))?;
            if record.iter().all(str::is_empty) {
                continue;
            }
            if trace.calls.len() == CALLS_MAX {
                return Err(Error::TooLong);
            }
            let row = Row::new(&record, width)?;
            let name = columns.function(&row)?;
            let next = trace.memory_mb.len();
            let function = *functions.entry(name).or_insert(next);
            if function == next {
                let memory = columns.memory_mb;
                let memory = memory.map(|column| row.number("memory_mb", column, 1.0, 1_048_576.0));
                trace
                    .memory_mb
                    .push(memory.transpose()?.map_or(MEMORY_MB, round));
            }
            let end = row.number("end_timestamp", columns.end, 0.0, 1e12)?;
            let duration = row.number("duration", columns.duration, 0.0, 1e9)?;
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

impl Columns {
    fn find(header: &csv::StringRecord) -> Result<Self, Error> {
        let find = |name: &str| {
            let mut names = header.iter();
            names.position(|column| column.eq_ignore_ascii_case(name))
        };
        let require = |name| {
            let columns = header.iter().collect::<Vec<_>>().join(", ");
            find(name).ok_or(Error::Column(name, columns))
        };
        if header.iter().all(str::is_empty) {
            return Err(Error::Empty);
        }
        Ok(Self {
            app: find("app"),
            func: require("func")?,
            end: require("end_timestamp")?,
            duration: require("duration")?,
            memory_mb: find("memory_mb"),
        })
    }

    /// The application and the name of the called function.
    fn function(&self, row: &Row<'_>) -> Result<(String, String), Error> {
        let app = self.app.map_or("", |column| row.text(column));
        match row.text(self.func) {
            "" => Err(row.error("func is empty, expected the name of a function".to_owned())),
            func => Ok((app.to_owned(), func.to_owned())),
        }
    }
}

/// A line of the table.
struct Row<'a> {
    record: &'a csv::StringRecord,
    line: u64,
}

impl<'a> Row<'a> {
    fn new(record: &'a csv::StringRecord, width: usize) -> Result<Self, Error> {
        let line = record.position().map_or(0, csv::Position::line);
        let row = Self { record, line };
        match record.len() == width {
            true => Ok(row),
            false => Err(row.error(format!("it has {} columns, expected {width}", record.len()))),
        }
    }

    fn error(&self, why: String) -> Error {
        let line = self.line;
        Error::Line { line, why }
    }

    fn text(&self, column: usize) -> &str {
        self.record.get(column).unwrap_or_default()
    }

    fn number(&self, name: &str, column: usize, min: f64, max: f64) -> Result<f64, Error> {
        let text = self.text(column);
        let number = text
            .parse()
            .ok()
            .filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| {
            self.error(format!(
                "{name} is {text:?}, expected a number from {min} to {max}, such as 1.5"
            ))
        })
    }
}

fn line_error(error: &csv::Error) -> Error {
    let line = error.position().map_or(1, csv::Position::line);
    let why = error.to_string();
    Error::Line { line, why }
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
mod tests {
    use super::*;

    #[track_caller]
    fn refuse(text: &str, expected: &str) {
        let error = Trace::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{text:?}: {error}");
    }

    #[test]
    fn calls_are_read_in_order_of_their_begin() {
        let text = "app,func,end_timestamp,duration\nb,f,9.5,4.5\na,f,8,1\nb,f,20,1\n";
        let trace = Trace::parse(text.as_bytes()).unwrap();
        let call = |function, start, duration| Call {
            function,
            start,
            duration,
        };
        assert_eq!(
            trace.calls,
            [call(0, 0.0, 4.5), call(1, 2.0, 1.0), call(0, 14.0, 1.0)]
        );
        assert_eq!(trace.memory_mb, [MEMORY_MB, MEMORY_MB]);
        for other in [
            "Duration;FUNC;APP;end_timestamp\r\n4.5;f;b;9.5\r\n1;f;a;8\r\n1;f;b;20",
            "\nend_timestamp\tduration\tapp\tfunc\n 9.5\t4.5\tb\tf\n  \n8\t1\ta\tf\n\t\t\t\n20\t1\tb\tf\n",
            "func,end_timestamp,duration,memory_mb,app\n\"f\",9.5,4.5,128,b\nf,8,1,128,a\nf,20,1,128,b",
        ] {
            assert_eq!(Trace::parse(other.as_bytes()), Ok(trace.clone()), "{other}");
        }
    }

    #[test]
    fn text_that_is_no_trace_is_refused() {
        refuse("", "there are no calls");
        refuse("func,end_timestamp,duration\n", "there are no calls");
        refuse(
            "func,duration\nf,1",
            "column end_timestamp is missing; the columns are func, duration",
        );
        let header = "func,end_timestamp,duration,memory_mb\n";
        let refuse_line =
            |line: &str, expected: &str| refuse(&format!("{header}f,1,1,1\n{line}"), expected);
        refuse(
            "\n\nfunc,end_timestamp,duration\nf,x,1",
            "line 4: end_timestamp is \"x\"",
        );
        refuse_line("f,1", "line 3: it has 2 columns, expected 4");
        refuse_line(",1,1,1", "line 3: func is empty");
        refuse_line("f,1,-1,1", "line 3: duration is \"-1\"");
        refuse_line("f,NaN,1,1", "line 3: end_timestamp is \"NaN\"");
        refuse(
            "func,end_timestamp,duration,memory_mb\nf,1,1,0",
            "line 2: memory_mb is \"0\"",
        );
        assert_eq!(Trace::parse(b"func\xff"), Err(Error::Encoding));
    }
}
