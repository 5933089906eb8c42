//! The output streams of a command, and the one that keeps foreign text from controlling a terminal.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use support::printable;

/// Standard output or standard error.
pub(crate) trait Stream: Write + Send {
    /// Writes bytes unchanged, even to a terminal.
    fn write_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    /// Prepares for a secret: if the shell redirects the stream to a new file, only its owner can read that.
    fn make_private(&self) {}
}

/// A stream that shows control characters as text.
pub(crate) struct Escaped<'a>(pub(crate) &'a mut dyn Stream);

impl Write for Escaped<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        printable::Writer(&mut *self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Stream for Escaped<'_> {
    fn write_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_raw(bytes)
    }
}

impl Stream for io::Stdout {
    fn make_private(&self) {
        // The file may belong to another user. A secret that is shown only once must be printed even so.
        let _ = restrict_if_new(self);
    }
}

impl Stream for io::Stderr {}

#[cfg(test)]
impl Stream for Vec<u8> {}

#[cfg(test)]
impl Stream for io::Sink {}

/// A file with content is left as it is: it may be a log that others need.
pub(super) fn restrict_if_new(stream: impl AsFd) -> io::Result<()> {
    let file = File::from(stream.as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() == 0 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}
