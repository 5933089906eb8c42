//! Finds in the engine's log what a container wrote between two connections to it.
//!
//! The log also has the last output that came by the first connection, and may have the first output of the second one. Both are
//! recognised by text and time; the engine's time of a line is a little before or after the node's.

use std::time::UNIX_EPOCH;

use bollard::container::LogOutput;
use bollard::query_parameters::LogsOptionsBuilder;
use bytes::Bytes;
use futures_util::StreamExt;
use protocol::InstanceId;

use super::super::Docker;
use super::super::engine::CallError;
use crate::output::Stream;

/// How far apart the engine's time of a line and the node's may be, in microseconds.
const APART_US_MAX: u64 = 1_000_000;

/// Output of one stream: a line of the log, or a piece from a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Output {
    /// When the engine logged it or the node read it, in microseconds since 1970.
    pub(super) at_us: u64,
    pub(super) stream: Stream,
    pub(super) text: Bytes,
}

/// The last line of each stream that was read.
#[derive(Debug)]
pub(super) struct LastRead {
    stdout: Output,
    stderr: Output,
}

impl Output {
    pub(super) fn new(output: LogOutput, at_us: u64) -> Option<Self> {
        let (stream, text) = match output {
            LogOutput::StdErr { message } => (Stream::Stderr, message),
            LogOutput::StdOut { message } | LogOutput::Console { message } => {
                (Stream::Stdout, message)
            }
            LogOutput::StdIn { .. } => return None,
        };
        Some(Self {
            at_us,
            stream,
            text,
        })
    }

    /// Parses a line of the log, which begins with its time, such as `2026-11-22T02:17:16.369625876Z `.
    fn logged(output: LogOutput) -> Option<Self> {
        let line = Self::new(output, 0)?;
        let space = line.text.iter().position(|byte| *byte == b' ')?;
        let at = std::str::from_utf8(&line.text[..space]).ok()?;
        let at = humantime::parse_rfc3339(at).ok()?;
        let at = at.duration_since(UNIX_EPOCH).ok()?;
        Some(Self {
            at_us: u64::try_from(at.as_micros()).ok()?,
            text: line.text.slice(space + 1..),
            ..line
        })
    }

    /// The index in the log of the line after this one.
    fn next_index(&self, log: &[Self]) -> usize {
        let apart_us = |line: &Self| line.at_us.abs_diff(self.at_us);
        let is_same = |line: &Self| {
            // A long line arrives in pieces, of which the last one is compared.
            let has_text = !self.text.is_empty() && line.text.ends_with(&self.text);
            has_text && line.stream == self.stream && apart_us(line) < APART_US_MAX
        };
        let matches = log.iter().enumerate().filter(|(_, line)| is_same(line));
        match matches.min_by_key(|(_, line)| apart_us(line)) {
            Some((index, _)) => index + 1,
            None => log.partition_point(|line| line.at_us <= self.at_us),
        }
    }
}

impl LastRead {
    /// The state before anything was read. Lines of the log up to this time are skipped.
    pub(super) fn nothing(at_us: u64) -> Self {
        let nothing = |stream| Output {
            at_us,
            stream,
            text: Bytes::new(),
        };
        Self {
            stdout: nothing(Stream::Stdout),
            stderr: nothing(Stream::Stderr),
        }
    }

    pub(super) fn note(&mut self, output: &Output) {
        let mut lines = output.text.split_inclusive(|byte| *byte == b'\n');
        let last = Output {
            // A copy, since the piece shares its memory with all data received with it.
            text: Bytes::copy_from_slice(lines.next_back().unwrap_or_default()),
            ..*output
        };
        match output.stream {
            Stream::Stdout => self.stdout = last,
            Stream::Stderr | Stream::Hearth | Stream::Platform | Stream::Extension => {
                self.stderr = last;
            }
        }
    }

    /// Returns the log lines that neither connection delivered: after the last line read, and before the line that
    /// starts `next`. Only lines logged since `attached_us` can match `next`.
    pub(super) fn missed(
        &self,
        mut log: Vec<Output>,
        next: Option<&Output>,
        attached_us: u64,
    ) -> Vec<Output> {
        let is_repeated = |line: &Output| {
            let begins =
                |next: &Output| next.stream == line.stream && next.text.starts_with(&line.text);
            line.at_us >= attached_us && next.is_some_and(begins)
        };
        let stdout = self.stdout.next_index(&log);
        let stderr = self.stderr.next_index(&log);
        let end = log.iter().position(is_repeated).unwrap_or(log.len());
        log.truncate(end);
        let mut index = 0;
        log.retain(|line| {
            index += 1;
            let last = match line.stream {
                Stream::Stdout => stdout,
                Stream::Stderr | Stream::Hearth | Stream::Platform | Stream::Extension => stderr,
            };
            index > last
        });
        log
    }
}

/// Reads the engine's log from a little before the last line that was read.
///
/// # Errors
/// When the engine does not answer.
pub(super) async fn read_log(
    docker: &Docker,
    id: &InstanceId,
    last: &LastRead,
) -> Result<Vec<Output>, CallError> {
    let oldest_us = last.stdout.at_us.min(last.stderr.at_us);
    let since = oldest_us.saturating_sub(APART_US_MAX) / 1_000_000;
    let options = LogsOptionsBuilder::new()
        .stdout(true)
        .stderr(true)
        .timestamps(true)
        .since(i32::try_from(since).unwrap_or(i32::MAX))
        .build();
    let engine = &docker.shared.engine;
    let read = engine.call("reading the log of a container", |client| async move {
        let mut lines = Vec::new();
        let mut output = std::pin::pin!(client.logs(id.as_str(), Some(options)));
        while let Some(line) = output.next().await {
            lines.extend(Output::logged(line?));
        }
        Ok(lines)
    });
    match read.await {
        // The engine keeps no readable log of it.
        Err(CallError::Answered { .. }) => Ok(Vec::new()),
        read => read,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(at_us: u64, text: &'static str) -> Output {
        Output {
            at_us,
            stream: Stream::Stdout,
            text: Bytes::from_static(text.as_bytes()),
        }
    }

    #[test]
    fn missed_lines_are_those_that_came_by_no_connection() {
        // The engine logged each line a little after the node read it.
        let log = [
            output(1_000_100, "tick\n"),
            output(2_000_100, "tick\n"),
            output(3_000_100, "tick\n"),
            output(4_000_100, "tock\n"),
        ];
        for (last, next, attached_us, expected) in [
            (output(2_000_000, "a\ntick\n"), None, 5_000_000, 2..4),
            (output(2_000_000, "ck\n"), None, 5_000_000, 2..4),
            (output(2_000_200, ""), None, 5_000_000, 2..4),
            (output(4_000_000, "tock\n"), None, 5_000_000, 4..4),
            (
                output(1_000_000, "tick\n"),
                Some("tock\nnew\n"),
                4_000_000,
                1..3,
            ),
            (output(1_000_000, "tick\n"), Some("new\n"), 4_000_000, 1..4),
            // Another line with the same text.
            (output(1_000_000, "tick\n"), Some("tick\n"), 4_000_000, 1..4),
        ] {
            let mut last_read = LastRead::nothing(0);
            last_read.note(&last);
            let next = next.map(|text| output(5_000_000, text));
            let missed = last_read.missed(log.to_vec(), next.as_ref(), attached_us);
            assert_eq!(missed, log[expected], "{last:?}, {next:?}");
        }
    }
}
