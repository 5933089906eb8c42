//! The output for one line of a batch, which waits until the earlier lines have been printed.

use std::fs;
use std::io::{self, Write};

use protocol::ExecutionId;
use protocol::api::ExecutionResult;
use serde::Serialize;
use tempfile::{NamedTempFile, TempPath};

use crate::console::Console;
use crate::failure::{Exit, Failure};

/// A longer line waits in a temporary file.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 10;

/// One line of JSON. A failed job has one too, so that the lines of the input and the output correspond.
pub(super) struct Output {
    line: usize,
    error: Option<String>,
    text: Text,
}

enum Text {
    Memory(String),
    File(TempPath),
}

/// A line of the output of `--json`.
#[derive(Serialize)]
struct JsonLine<'a> {
    line: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    execution: Option<ExecutionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a ExecutionResult>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
}

impl Output {
    /// Formats the result of a line, or the reason why it has none.
    ///
    /// # Errors
    /// When a large result cannot be written to a temporary file.
    pub(super) fn new(
        line: usize,
        execution: Option<ExecutionId>,
        outcome: Result<ExecutionResult, String>,
        is_json: bool,
    ) -> Result<Self, Failure> {
        let result = outcome.as_ref().ok();
        let json = if is_json {
            let object = JsonLine {
                line,
                execution,
                result,
                error: outcome.as_ref().err(),
            };
            serde_json::to_string(&object).expect("the keys are strings")
        } else {
            result
                .map_or("null", |result| result.value.get())
                .to_owned()
        };
        // In JSON, a line break can only be whitespace.
        let json = json.replace(['\r', '\n'], " ");
        let text = if json.len() > MEMORY_BYTES_MAX {
            Text::File(write_temporary(&json).map_err(|error| file_failure(&error))?)
        } else {
            Text::Memory(json)
        };
        let error = outcome.err();
        Ok(Self { line, error, text })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn print(&self, console: &mut Console<'_>) -> Result<(), Failure> {
        if let Some(error) = &self.error {
            writeln!(console.err, "line {}: {error}", self.line)?;
        }
        match &self.text {
            Text::Memory(json) => console.text(json)?,
            Text::File(path) => {
                let json = fs::read_to_string(path).map_err(|error| file_failure(&error))?;
                console.text(&json)?;
            }
        }
        Ok(())
    }
}

fn write_temporary(text: &str) -> io::Result<TempPath> {
    let mut file = NamedTempFile::new()?;
    file.write_all(text.as_bytes())?;
    Ok(file.into_temp_path())
}

fn file_failure(error: &io::Error) -> Failure {
    let message = format!("cannot keep a large result in a temporary file: {error}");
    Failure::new(Exit::Failed, message)
        .hint("lower --in-flight, or set TMPDIR to another directory")
}
