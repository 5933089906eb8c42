//! Reads the standard output and the standard error of a program.

use tokio::io::{AsyncRead, AsyncReadExt};

use super::Stream;
use crate::Error;

const READ_BYTES: usize = 16 * 1024;

/// Passes on each piece as it arrives, until both pipes have ended.
///
/// # Errors
/// The first error of `consume`.
pub(crate) async fn read_pipes(
    mut stdout: impl AsyncRead + Unpin,
    mut stderr: impl AsyncRead + Unpin,
    mut consume: impl FnMut(Stream, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut out, mut err) = (vec![0; READ_BYTES], vec![0; READ_BYTES]);
    let (mut has_out, mut has_err) = (true, true);
    while has_out || has_err {
        tokio::select! {
            read = stdout.read(&mut out), if has_out => match read {
                Ok(0) | Err(_) => has_out = false,
                Ok(bytes) => consume(Stream::Stdout, &out[..bytes])?,
            },
            read = stderr.read(&mut err), if has_err => match read {
                Ok(0) | Err(_) => has_err = false,
                Ok(bytes) => consume(Stream::Stderr, &err[..bytes])?,
            },
        }
    }
    Ok(())
}
