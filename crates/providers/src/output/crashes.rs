//! Remembers the recent crashes of each function version on this node, for `hearth doctor`.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use protocol::{FunctionId, Space, Version};
use tokio::time::Instant;

/// How long a crash is remembered.
pub const CRASH_WINDOW: Duration = Duration::from_mins(10);
/// The maximum number of crashes to remember per function version.
const CRASHES_MAX: usize = 32;
/// How many of an instance's last lines are searched for an error message.
pub(super) const SEARCHED_LINES: usize = 20;
const LINE_CHARS_MAX: usize = 200;
const ERROR_WORDS: [&str; 4] = ["error", "exception", "fatal", "panic"];

/// A function and one of its versions, or its current record.
pub type VersionKey = (Space, FunctionId, Option<Version>);

/// The recent crashes of one function version.
#[derive(Debug, Clone, Default)]
pub struct Crashes {
    /// When they happened, oldest first.
    pub times: VecDeque<Instant>,
    /// The cause of the last one, with the instance's last output.
    pub cause: String,
}

#[derive(Debug, Default)]
pub(super) struct CrashTable(HashMap<VersionKey, Crashes>);

impl CrashTable {
    pub(super) fn add(&mut self, key: VersionKey, cause: String) {
        let crashes = self.0.entry(key).or_default();
        if crashes.times.len() == CRASHES_MAX {
            crashes.times.pop_front();
        }
        crashes.times.push_back(Instant::now());
        crashes.cause = cause;
    }

    /// Drops the expired crashes, and returns the others.
    pub(super) fn recent(&mut self) -> HashMap<VersionKey, Crashes> {
        self.0.retain(|_, crashes| {
            crashes.times.retain(|at| at.elapsed() < CRASH_WINDOW);
            !crashes.times.is_empty()
        });
        self.0.clone()
    }

    pub(super) fn forget(&mut self, space: &Space, id: &FunctionId) {
        self.0.retain(|key, _| key.0 != *space || key.1 != *id);
    }
}

/// Appends the last line of an instance's output to the cause of its failure. Many runtimes print a stack trace or their
/// version last, so the last line that mentions an error is included too.
pub(crate) fn with_last_output(cause: &str, output: &str) -> String {
    let lines = output.lines().rev().filter(|line| !line.trim().is_empty());
    let mut lines = lines.take(SEARCHED_LINES).peekable();
    let Some(&last) = lines.peek() else {
        return cause.to_owned();
    };
    let is_error = |line: &&str| {
        let lower = line.to_ascii_lowercase();
        !line.starts_with([' ', '\t']) && ERROR_WORDS.iter().any(|word| lower.contains(word))
    };
    let shorten = |line: &str| String::from_iter(line.trim().chars().take(LINE_CHARS_MAX));
    let excerpt = match lines.find(is_error) {
        Some(error) if error != last => format!("{} ... {}", shorten(error), shorten(last)),
        _ => shorten(last),
    };
    format!("{cause}; its last output: {excerpt}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_gets_the_last_line_and_the_last_error_message() {
        for (output, expected) in [
            (" \n", "exit code 1"),
            ("up\nbye\n\n", "exit code 1; its last output: bye"),
            (
                "an error\nKeyError: 'a'",
                "exit code 1; its last output: KeyError: 'a'",
            ),
            (
                "Error: gone\n    at onError (a.js)\n\nNode.js v20",
                "exit code 1; its last output: Error: gone ... Node.js v20",
            ),
        ] {
            assert_eq!(with_last_output("exit code 1", output), expected);
        }
        let long = with_last_output("", &"ü".repeat(5000));
        assert_eq!(long.matches('ü').count(), LINE_CHARS_MAX);
    }
}
