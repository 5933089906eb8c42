//! Runs a command to completion and captures its output.

use std::process::{Command, Stdio};

use tempfile::NamedTempFile;
use tokio::time::timeout;

use super::WAIT_MAX;

/// The result of a finished command.
#[derive(Debug)]
pub struct Outcome {
    line: String,
    code: Option<i32>,
    output: String,
    errors: String,
}

impl Outcome {
    pub(super) async fn of(command: Command, input: Stdio) -> Self {
        let line = format!(
            "{:?} {:?}",
            command.get_program(),
            command.get_args().collect::<Vec<_>>()
        );
        // A file, so that a command which hangs has left its progress.
        let log = NamedTempFile::new().expect("make a file");
        let mut command = tokio::process::Command::from(command);
        command.stdin(input).stdout(Stdio::piped());
        command.stderr(log.reopen().expect("open a file"));
        let child = command.kill_on_drop(true).spawn();
        let child = child.unwrap_or_else(|error| panic!("{line}: {error}"));
        let ended = timeout(WAIT_MAX, child.wait_with_output()).await;
        let errors = std::fs::read_to_string(log.path()).expect("read a file");
        let Ok(Ok(ended)) = ended else {
            panic!("{line} did not end within {WAIT_MAX:?}:\n{errors}");
        };
        Self {
            line,
            code: ended.status.code(),
            output: String::from_utf8_lossy(&ended.stdout).into_owned(),
            errors,
        }
    }

    /// The standard output, regardless of the exit code.
    pub fn output(&self) -> &str {
        &self.output
    }

    /// The exit code and the tail of standard error, on one line.
    pub fn summary(&self) -> String {
        let mut last: Vec<_> = self.errors.lines().rev().take(3).collect();
        last.reverse();
        format!("exit code {:?}: {}", self.code, last.join(" | "))
    }

    /// Whether the command exited with 0.
    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Asserts that the command succeeded, and returns its trimmed standard output.
    ///
    /// # Panics
    /// If the exit code is not 0.
    #[track_caller]
    pub fn assert_ok(&self) -> String {
        assert!(self.is_ok(), "{self}");
        self.output.trim().to_owned()
    }

    /// Asserts the exit code, and that standard error contains the given text.
    ///
    /// # Panics
    /// If either does not match.
    #[track_caller]
    pub fn assert_fails(&self, code: i32, text: &str) {
        let is_expected = self.code == Some(code) && self.errors.contains(text);
        assert!(
            is_expected,
            "expected exit code {code} and {text:?} of {self}"
        );
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            line,
            code,
            output,
            errors,
        } = self;
        write!(f, "{line}, which exited with {code:?}:\n{output}{errors}")
    }
}
