//! Output streams, including a wrapper that stops untrusted text from controlling the terminal.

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

    /// Call before printing a secret. If the stream is redirected to a new file, makes it readable only by its owner.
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

#[cfg(any(test, feature = "test-util"))]
impl Stream for Vec<u8> {}

#[cfg(test)]
impl Stream for io::Sink {}

/// Leaves a non-empty file alone, because it may be a log that others need to read.
pub(super) fn restrict_if_new(stream: impl AsFd) -> io::Result<()> {
    let file = File::from(stream.as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() == 0 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}
