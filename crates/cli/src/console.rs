//! The input and output of a command: the streams of the process, or buffers in tests.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

use support::input::{self, TEXT_BYTES_MAX};

use crate::failure::Failure;

mod stream;

pub(crate) use stream::{Escaped, Stream};

/// The largest payload that a record can allow (`limits.bodyBytes`). A larger file must be a mistake.
const PAYLOAD_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// A command's standard streams.
pub(crate) struct Console<'a> {
    /// Results.
    pub(crate) out: &'a mut dyn Stream,
    /// Messages, and details about the result.
    pub(crate) err: &'a mut dyn Stream,
    /// Standard input, for files named `-`.
    pub(crate) input: &'a mut (dyn Read + Send),
    /// Whether `out` is a terminal, where JSON is printed with indentation.
    pub(crate) is_terminal: bool,
    /// Whether `err` is a terminal. If so, it is the process's real stderr.
    pub(crate) is_watched: bool,
}

impl Console<'_> {
    /// Prints JSON text: with indentation on a terminal, otherwise unchanged.
    pub(crate) fn json(&mut self, text: &str) -> io::Result<()> {
        if self.is_terminal {
            self.text(&crate::json::pretty(text))
        } else {
            self.text(text)
        }
    }

    /// Prints text, and a line break if the text does not end with one. Empty text prints nothing.
    pub(crate) fn text(&mut self, text: &str) -> io::Result<()> {
        self.out.write_all(text.as_bytes())?;
        if !text.is_empty() && !text.ends_with('\n') {
            self.out.write_all(b"\n")?;
        }
        self.out.flush()
    }

    /// Reads a small text file, or standard input for `-`: a manifest, a record, a password. UTF-16 and text with a byte order mark,
    /// as some editors write them, are converted to plain UTF-8.
    ///
    /// # Errors
    /// Like [`Console::read_bytes`], and when the text has another encoding.
    pub(crate) fn read(&mut self, path: &Path) -> Result<Vec<u8>, Failure> {
        self.read_text(path).map(String::into_bytes)
    }

    /// Like [`Console::read`], as a string.
    pub(crate) fn read_text(&mut self, path: &Path) -> Result<String, Failure> {
        self.read_text_within(path, TEXT_BYTES_MAX)
    }

    /// Like [`Console::read_text`], for text that may be as large as any payload.
    pub(crate) fn read_large(&mut self, path: &Path) -> Result<String, Failure> {
        self.read_text_within(path, PAYLOAD_BYTES_MAX)
    }

    /// Like [`Console::read_text`], with this limit.
    pub(crate) fn read_text_within(
        &mut self,
        path: &Path,
        bytes_max: u64,
    ) -> Result<String, Failure> {
        input::decode(&self.read_bytes(path, bytes_max)?).map_err(|error| unreadable(path, &error))
    }

    /// Reads a whole file, or standard input for `-`, without conversion. It may block, because no request is in flight.
    ///
    /// # Errors
    /// When the file cannot be read, or is too large.
    pub(crate) fn read_bytes(&mut self, path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
        let read = if path == Path::new("-") {
            input::read_stream(&mut *self.input, bytes_max)
        } else {
            input::read_bytes(path, bytes_max)
        };
        read.map_err(|error| unreadable(path, &error))
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot read {}: {error}", shown(path)))
}

/// The name of an input in messages.
pub(crate) fn shown(path: &Path) -> Cow<'_, str> {
    if path == Path::new("-") {
        "standard input".into()
    } else {
        path.to_string_lossy()
    }
}

/// Runs `body` with the streams of the process.
pub(crate) async fn with_process_streams<T>(body: impl AsyncFnOnce(Console<'_>) -> T) -> T {
    let mut out = io::stdout();
    let mut err = io::stderr();
    let mut input = io::stdin();
    let is_terminal = out.is_terminal();
    let is_watched = err.is_terminal();
    body(Console {
        out: &mut out,
        err: &mut err,
        input: &mut input,
        is_terminal,
        is_watched,
    })
    .await
}

#[cfg(test)]
mod tests;
