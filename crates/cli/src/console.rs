//! The input and output of a command: the streams of the process, or buffers in tests.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

use crate::failure::Failure;

/// The largest payload that a record can allow (`limits.bodyBytes`). A larger file must be a mistake.
const INPUT_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The streams of one run of the command.
pub(crate) struct Console<'a> {
    /// Results.
    pub(crate) out: &'a mut (dyn Write + Send),
    /// Messages, and details about the result.
    pub(crate) err: &'a mut (dyn Write + Send),
    /// Standard input, for files named `-`.
    pub(crate) input: &'a mut (dyn Read + Send),
    /// Whether `out` is a terminal, where JSON is printed with indentation.
    pub(crate) is_terminal: bool,
    /// Whether `err` is a terminal, and so the standard error of the process.
    pub(crate) is_watched: bool,
}

impl Console<'_> {
    /// Prints JSON text: with indentation on a terminal, otherwise unchanged.
    ///
    /// # Errors
    /// When the write fails.
    pub(crate) fn json(&mut self, text: &str) -> io::Result<()> {
        if self.is_terminal {
            self.text(&crate::json::pretty(text))
        } else {
            self.text(text)
        }
    }

    /// Prints text, and a line break if the text does not end with one. Empty text prints nothing.
    ///
    /// # Errors
    /// When the write fails.
    pub(crate) fn text(&mut self, text: &str) -> io::Result<()> {
        self.out.write_all(text.as_bytes())?;
        if !text.is_empty() && !text.ends_with('\n') {
            self.out.write_all(b"\n")?;
        }
        self.out.flush()
    }

    /// Reads a whole text file, or standard input for `-`: a record, a JSON payload, a password. UTF-16 and text with a byte order mark,
    /// as some editors write them, are converted to plain UTF-8.
    ///
    /// # Errors
    /// Like [`Console::read_bytes`], and when the text has another encoding.
    pub(crate) fn read(&mut self, path: &Path) -> Result<Vec<u8>, Failure> {
        self.read_text_within(path, INPUT_BYTES_MAX)
    }

    /// Like [`Console::read`], with a smaller limit.
    pub(crate) fn read_text_within(
        &mut self,
        path: &Path,
        bytes_max: u64,
    ) -> Result<Vec<u8>, Failure> {
        let bytes = self.read_within(path, bytes_max)?;
        let decoded = protocol::text::decode(&bytes).map(|text| match text {
            Cow::Borrowed(text) if text.len() == bytes.len() => None,
            text => Some(text.into_owned()),
        });
        match decoded {
            Ok(text) => Ok(text.unwrap_or(bytes)),
            Err(error) => {
                let shown = shown(path);
                Err(Failure::usage(format!("cannot read {shown}: {error}")))
            }
        }
    }

    /// Reads a whole file, or standard input for `-`, without conversion. It may block, because no request is in flight.
    ///
    /// # Errors
    /// When the file cannot be read, or is larger than any payload may be.
    pub(crate) fn read_bytes(&mut self, path: &Path) -> Result<Vec<u8>, Failure> {
        self.read_within(path, INPUT_BYTES_MAX)
    }

    fn read_within(&mut self, path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let read = if path == Path::new("-") {
            (&mut *self.input)
                .take(bytes_max + 1)
                .read_to_end(&mut bytes)
        } else {
            File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        };
        let shown = shown(path);
        match read {
            Err(error) => Err(Failure::usage(format!("cannot read {shown}: {error}"))),
            Ok(_) if bytes.len() as u64 > bytes_max => Err(Failure::usage(format!(
                "{shown} is larger than {bytes_max} bytes"
            ))),
            Ok(_) => Ok(bytes),
        }
    }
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
    let (mut out, mut err, mut input) = (io::stdout(), io::stderr(), io::stdin());
    let (is_terminal, is_watched) = (out.is_terminal(), err.is_terminal());
    body(Console {
        out: &mut out,
        err: &mut err,
        input: &mut input,
        is_terminal,
        is_watched,
    })
    .await
}
