//! One-off instances, which run outside a function's pool, and the line protocol of `POST …/run` and `POST …/exec`. See
//! docs/adr/0075.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

/// The longest line of a command's request or response.
pub const LINE_BYTES_MAX: usize = 128 * 1024;

/// How long a command may run.
pub const DURATION_MAX: Duration = Duration::from_hours(24);

/// What a call does instead of invoking its function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OneOff {
    /// Runs a command in a new instance. The request streams [`RunInput`] lines, and the response streams [`RunOutput`] lines.
    Command(RunCommand),
    /// Checks that a `stdio` program exists, without running it. Nodes of version 0.2 also send this for other functions, whose
    /// instance must then become healthy. The payload is a JSON array of new [`crate::SecretRecord`]s to start with.
    CheckSecrets,
    /// Like [`OneOff::Command`], inside an instance that is already running.
    Exec(ExecCommand),
}

/// The first line of a request to run a command in a new instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunCommand {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Allocates a terminal of this size, which merges stdout and stderr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
    /// Mounts the function's volumes. The function's instance is stopped until the command exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub volumes: bool,
}

/// The first line of a request to run a command inside a running instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExecCommand {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Allocates a terminal of this size, which merges stdout and stderr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
    /// The ID of the instance to enter, or a unique prefix of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The name of the node whose instance to enter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The first line of a request for a connection to a private port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConnectRequest {
    /// The private port of the function.
    pub port: u16,
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TerminalSize {
    /// The height.
    pub rows: u16,
    /// The width.
    pub columns: u16,
}

/// A subsequent line of the request. The end of the request closes the command's stdin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunInput {
    /// Bytes for standard input.
    Stdin(#[serde(serialize_with = "to_base64", deserialize_with = "from_base64")] Bytes),
    /// The terminal's new size.
    Resize(TerminalSize),
}

/// A line of the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutput {
    /// Bytes of standard output.
    Stdout(#[serde(serialize_with = "to_base64", deserialize_with = "from_base64")] Bytes),
    /// Bytes of standard error.
    Stderr(#[serde(serialize_with = "to_base64", deserialize_with = "from_base64")] Bytes),
    /// The last line, if the command exited.
    Exit(CommandExit),
    /// The last line, if the command could not run to completion.
    Error(String),
}

/// A command's exit status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandExit {
    /// The exit code, or 128 plus the signal number.
    pub code: i64,
    /// The limit that the command was killed for exceeding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Splits a stream into lines of JSON. Empty lines only keep a connection open.
#[derive(Debug, Default)]
pub struct JsonLines {
    buffer: BytesMut,
    /// The bytes of the buffer that are known to have no line break.
    searched: usize,
}

impl JsonLines {
    /// Adds the next piece of the stream.
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    /// Takes the next value; `None` if no line is complete.
    ///
    /// # Errors
    /// Fails if the line is too long or is not a valid `T`.
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<Option<T>, String> {
        loop {
            let end = self.buffer[self.searched..]
                .iter()
                .position(|byte| *byte == b'\n');
            self.searched = end.map_or(self.buffer.len(), |end| self.searched + end);
            if self.searched > LINE_BYTES_MAX {
                return Err(format!("a line has more than {LINE_BYTES_MAX} bytes"));
            }
            if end.is_none() {
                return Ok(None);
            }
            let line = self.buffer.split_to(std::mem::take(&mut self.searched) + 1);
            if !line.trim_ascii().is_empty() {
                return serde_json::from_slice(&line)
                    .map(Some)
                    .map_err(|error| error.to_string());
            }
        }
    }

    /// The bytes that were not taken.
    pub fn into_rest(self) -> Bytes {
        self.buffer.freeze()
    }
}

/// Encodes a value as a line of JSON.
///
/// # Panics
/// Panics if serialization fails, which cannot happen for the types of this module.
pub fn json_line(value: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).expect("lines have maps with string keys only");
    line.push(b'\n');
    line.into()
}

pub(crate) fn to_base64<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

pub(crate) fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(deserializer)?);
    bytes
        .map(Bytes::from)
        .map_err(|_| serde::de::Error::custom("expected padded base64"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lines_survive_any_split(inputs in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6), size in 1..50usize) {
            let sent: Vec<_> = inputs.into_iter().map(|bytes| RunInput::Stdin(bytes.into())).collect();
            let wire: Vec<u8> = sent.iter().flat_map(|input| [&json_line(input)[..], b"\r\n"].concat()).collect();
            let mut lines = JsonLines::default();
            let mut read = Vec::new();
            for piece in wire.chunks(size) {
                lines.push(piece);
                read.extend(std::iter::from_fn(|| lines.take::<RunInput>().unwrap()));
            }
            prop_assert_eq!(read, sent);
        }
    }

    #[test]
    fn endless_line_is_refused() {
        let mut lines = JsonLines::default();
        lines.push(&vec![b' '; LINE_BYTES_MAX + 1]);
        assert!(lines.take::<RunInput>().unwrap_err().contains("more than"));
    }
}
