//! The failure of a command: a message for people and an exit code for scripts.

use std::fmt;
use std::io::{self, Write};
use std::process::ExitCode;

use protocol::reason::{FieldPath, Reason};

/// The exit codes, for the help.
pub const EXIT_CODES: &str = "\
Exit codes:
  0   Success
  1   The API rejected the request, or the function failed
  64  Invalid usage or input; no request was sent
  69  The API cannot be reached or did not respond
  77  Not authorised: the token is missing, invalid or lacks permission";

/// Why the command exits with a code other than 0.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    /// The kind of failure, which gives the exit code.
    pub(crate) exit: Exit,
    /// The error message. If it is empty, nothing is printed.
    pub(crate) message: String,
    /// What the user can try.
    pub(crate) hints: Vec<String>,
    /// The API's error body, if it is JSON.
    pub(crate) body: Option<String>,
    /// Whether the credential itself was rejected (401), rather than lacking a permission.
    pub(crate) is_unauthenticated: bool,
    /// The reason that the API sent. Test it with [`Failure::has_reason`].
    pub(crate) reason: Option<Reason>,
    /// The field that the API sent. Read it with [`Failure::field`].
    pub(crate) field: Option<FieldPath>,
}

/// The kinds of failure that scripts can distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The reader closed our output, which counts as success.
    OutputClosed,
    /// The API rejected the request, or the function failed.
    Failed,
    /// Invalid usage or input; `EX_USAGE` of sysexits.h.
    Usage,
    /// The API cannot be reached; `EX_UNAVAILABLE`.
    Unreachable,
    /// The credential is missing or invalid, or has no permission; `EX_NOPERM`.
    Unauthorised,
    /// Stopped by SIGINT, in subcommands whose help lists this code. Shells use the same code.
    Interrupted,
    /// The exit code of the command that `hearth run` ran.
    Command(u8),
}

impl Exit {
    /// The process's exit code.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::Failed => 1,
            Self::Usage => 64,
            Self::Unreachable => 69,
            Self::Unauthorised => 77,
            Self::Interrupted => 130,
            Self::Command(code) => code,
        }
    }
}

impl Failure {
    /// Creates a failure without hints and without a body.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
            hints: Vec::new(),
            body: None,
            is_unauthenticated: false,
            reason: None,
            field: None,
        }
    }

    /// Creates a failure for invalid usage or input.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Whether the API's error has this reason.
    pub(crate) fn has_reason(&self, reason: Reason) -> bool {
        self.reason == Some(reason)
    }

    /// The field that the API's error is about.
    pub(crate) fn field(&self) -> Option<&str> {
        self.field.as_ref().map(FieldPath::as_str)
    }

    /// Adds a hint on what the user can try.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hearth: {}", self.message)?;
        for hint in &self.hints {
            write!(f, "\nhint: {hint}")?;
        }
        Ok(())
    }
}

impl From<manifest::Error> for Failure {
    fn from(error: manifest::Error) -> Self {
        Self {
            hints: error.hints,
            ..Self::usage(error.message)
        }
    }
}

impl From<io::Error> for Failure {
    /// Converts errors from writing our own output. Input and network errors are converted where they occur.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::OutputClosed, ""),
            _ => Self::new(Exit::Failed, format!("cannot write the output: {error}")),
        }
    }
}

/// Prints clap's message and returns the exit code: 0 for help and version, 64 for errors.
pub fn usage_error(error: &clap::Error) -> ExitCode {
    // If the reader has closed the stream, nobody can read the message.
    let _ = match crate::suggestions::for_unknown_command(error) {
        Some(failure) => writeln!(io::stderr(), "{failure}"),
        None => error.print(),
    };
    usage_exit(error.kind()).into()
}

fn usage_exit(kind: clap::error::ErrorKind) -> u8 {
    use clap::error::ErrorKind;
    match kind {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => 0,
        _ => Exit::Usage.code(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;

    #[test]
    fn clap_errors_exit_64_and_help_exits_0() {
        let check = |line: &str, expected: u8| {
            let error = parse(line).expect_err(line);
            assert_eq!(usage_exit(error.kind()), expected, "{line}");
        };
        check("--help", 0);
        check("function register --help", 0);
        check("function", 64);
        check("no-such-command", 64);
        check("function get", 64);
        check("function get a/b", 64);
        check("function get ..", 64);
        check("--space ab cluster", 64);
        check("--api localhost:4001 cluster", 64);
        check("--timeout 0s cluster", 64);
    }

    #[test]
    fn every_exit_code_is_documented() {
        for exit in [
            Exit::Failed,
            Exit::Usage,
            Exit::Unreachable,
            Exit::Unauthorised,
        ] {
            assert!(
                EXIT_CODES.contains(&format!("\n  {:<4}", exit.code())),
                "{exit:?}"
            );
        }
    }
}
