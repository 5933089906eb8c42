//! Splits the output of an instance into lines and limits how much of it is stored.

use std::sync::Arc;
use std::time::Duration;

use protocol::Function;
use tokio::time::Instant;

use super::pace::{Pace, Pause};
use super::{InstanceLog, Outputs, RunningInvocations, call_mark, now_us};

/// Where a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// The function's standard output.
    Stdout,
    /// The function's standard error.
    Stderr,
    /// The node itself.
    Hearth,
    /// The lines `START`, `END` and `REPORT` of the `lambda` contract.
    Platform,
    /// Either output of a Lambda extension.
    Extension,
}

impl Stream {
    /// The name in [`super::Line`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Hearth => "hearth",
            Self::Platform => "platform",
            Self::Extension => "extension",
        }
    }
}

/// Collects one instance's output. Each second, it stores at most the function's total output limit, and only counts
/// further lines.
#[derive(Debug)]
pub struct Writer {
    log: InstanceLog,
    stdout: Partial,
    stderr: Partial,
    extension: Partial,
    /// The last bytes of all streams.
    tail: Vec<u8>,
    pace: Pace,
    window: Window,
}

#[derive(Debug, Default)]
struct Partial {
    text: Vec<u8>,
    at_us: u64,
    is_cut: bool,
    /// Whether the last slice was full. A program's buffer or a read then ended within the line, not the program's output.
    is_continued: bool,
}

#[derive(Debug)]
struct Window {
    began: Instant,
    bytes: usize,
    left_out: u64,
}

/// How much of the end of the output an error quotes.
const TAIL_BYTES_MAX: usize = 1024;
const WINDOW: Duration = Duration::from_secs(1);
/// The overhead charged per line, so that empty lines also fill the window.
const LINE_BYTES: usize = 16;
/// The cost per stored or observed line, and per byte of it, relative to reading one byte.
const LINE_COST: usize = 512;
const LINE_BYTE_COST: usize = 4;

impl Writer {
    /// The most bytes that a reader passes to [`Self::write`] between two pauses, and the least that a call costs.
    pub const SLICE_BYTES: usize = 2048;

    pub fn new(
        outputs: &Outputs,
        function: &Function,
        instance: &str,
        running: Arc<RunningInvocations>,
    ) -> Self {
        Self::with_log(InstanceLog::open(outputs, function, instance, running))
    }

    pub fn with_log(log: InstanceLog) -> Self {
        Self {
            pace: log.outputs.shared.paces.of(&log.space),
            log,
            stdout: Partial::default(),
            stderr: Partial::default(),
            extension: Partial::default(),
            tail: Vec::new(),
            window: Window {
                began: Instant::now(),
                bytes: 0,
                left_out: 0,
            },
        }
    }

    /// Where the node adds its own lines about the instance.
    pub fn log(&self) -> &InstanceLog {
        &self.log
    }

    /// Writes a chunk of any size, pausing as `logs.space_rate` requires.
    pub async fn write_paced(&mut self, stream: Stream, piece: &[u8], at_us: u64) {
        for slice in piece.chunks(Self::SLICE_BYTES) {
            self.write(stream, slice, Some(at_us)).wait().await;
        }
    }

    /// Counts output that was read and dropped.
    pub fn discard(&mut self, bytes: usize) -> Pause {
        self.pace.charge(bytes.max(Self::SLICE_BYTES))
    }

    /// Writes a slice of output. `at_us` is the time when the instance wrote it, if known.
    pub fn write(&mut self, stream: Stream, piece: &[u8], at_us: Option<u64>) -> Pause {
        let at_us = at_us.unwrap_or_else(now_us);
        // The mark does not count towards the limit of a line.
        let line_bytes_max = self.log.outputs.shared.line_bytes_max;
        let marked_bytes_max = line_bytes_max.saturating_add(call_mark::BYTES_MAX);
        let mut cost = piece.len().max(Self::SLICE_BYTES);
        self.append_tail(piece);
        self.renew_window();
        if self.is_left_by_earlier_call(stream, at_us) && !piece.starts_with(b"\n") {
            cost += self.end_line(stream);
        }
        let is_full = piece.len() >= Self::SLICE_BYTES;
        let piece = self.skip_unwanted_lines(stream, piece);
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            let (text, is_whole) = match part.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (part, false),
            };
            let partial = self.partial(stream);
            if partial.text.is_empty() {
                partial.at_us = at_us;
            }
            let room = marked_bytes_max - partial.text.len();
            partial.is_cut |= text.len() > room;
            partial
                .text
                .extend_from_slice(&text[..text.len().min(room)]);
            if is_whole {
                cost += self.end_line(stream);
            }
        }
        self.partial(stream).is_continued = is_full;
        self.pace.charge(cost)
    }

    /// Flushes unterminated lines. Call this when the instance has exited.
    pub fn flush(&mut self) {
        self.renew_window();
        for stream in [Stream::Stdout, Stream::Stderr, Stream::Extension] {
            if !self.partial(stream).text.is_empty() {
                self.end_line(stream);
            }
        }
        self.report_dropped_lines();
    }

    /// Returns the tail of the output, for error messages.
    pub fn tail(&self) -> String {
        let start = self.tail.len().saturating_sub(TAIL_BYTES_MAX);
        let mut unmarked = Vec::new();
        for line in self.tail[start..].split_inclusive(|byte| *byte == b'\n') {
            let mut line = line.to_vec();
            call_mark::remove(&mut line);
            unmarked.append(&mut line);
        }
        let text = String::from_utf8_lossy(&unmarked);
        let mut lines: Vec<&str> = text.lines().collect();
        if start > 0 && lines.len() > 1 {
            // The first line may be truncated.
            lines.remove(0);
        }
        lines.join("\n")
    }

    fn partial(&mut self, stream: Stream) -> &mut Partial {
        match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr | Stream::Hearth | Stream::Platform => &mut self.stderr,
            Stream::Extension => &mut self.extension,
        }
    }

    /// Whether a stream has an unterminated line from before the invocations that write at `at_us`.
    fn is_left_by_earlier_call(&mut self, stream: Stream, at_us: u64) -> bool {
        let partial = self.partial(stream);
        if partial.text.is_empty() || partial.is_continued {
            return false;
        }
        let began_us = partial.at_us;
        let earlier = self.log.invocations_at(began_us);
        let current = self.log.invocations_at(at_us);
        !current.is_empty() && !current.iter().any(|id| earlier.contains(id))
    }

    fn renew_window(&mut self) {
        if self.window.began.elapsed() >= WINDOW {
            self.report_dropped_lines();
            (self.window.began, self.window.bytes) = (Instant::now(), 0);
        }
    }

    fn is_window_full(&self) -> bool {
        self.window.bytes > self.log.outputs.shared.function_bytes_max
    }

    /// Only counts the lines that end in a piece, if they would be neither stored nor observed. Returns the rest.
    fn skip_unwanted_lines<'a>(&mut self, stream: Stream, piece: &'a [u8]) -> &'a [u8] {
        if !self.is_window_full()
            || self
                .log
                .observer
                .get()
                .is_some_and(|observer| observer.is_active())
        {
            return piece;
        }
        let Some(last) = piece.iter().rposition(|byte| *byte == b'\n') else {
            return piece;
        };
        self.window.left_out += piece.iter().filter(|byte| **byte == b'\n').count() as u64;
        *self.partial(stream) = Partial::default();
        &piece[last + 1..]
    }

    /// Returns the cost of the line.
    fn end_line(&mut self, stream: Stream) -> usize {
        let mut partial = std::mem::take(self.partial(stream));
        let marked = call_mark::remove(&mut partial.text);
        let line_bytes_max = self.log.outputs.shared.line_bytes_max;
        partial.is_cut |= partial.text.len() > line_bytes_max;
        partial.text.truncate(line_bytes_max);
        let mut text = String::from_utf8_lossy(&partial.text).into_owned();
        if text.ends_with('\r') {
            text.pop();
        }
        if partial.is_cut {
            text.push_str(" [cut]");
        }
        if let Some(observer) = self.log.observer.get() {
            observer.on_line(&text);
        }
        self.window.bytes += text.len() + LINE_BYTES;
        let bytes = if self.is_window_full() {
            self.window.left_out += 1;
            text.len()
        } else {
            let invocations = match marked {
                Some(id) => vec![id.to_string()],
                None => self.log.invocations_at(partial.at_us),
            };
            self.log.add(partial.at_us, stream, &invocations, &text)
        };
        LINE_COST + bytes * LINE_BYTE_COST
    }

    fn report_dropped_lines(&mut self) {
        let lines = std::mem::take(&mut self.window.left_out);
        if lines > 0 {
            let text = format!("{lines} lines were left out, the instance writes too fast");
            self.log.add(now_us(), Stream::Hearth, &[""; 0], &text);
        }
    }

    fn append_tail(&mut self, piece: &[u8]) {
        // One more byte shows that the beginning is missing.
        let kept = TAIL_BYTES_MAX + 1;
        self.tail
            .extend_from_slice(&piece[piece.len().saturating_sub(kept)..]);
        self.tail.drain(..self.tail.len().saturating_sub(kept));
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.flush();
    }
}
