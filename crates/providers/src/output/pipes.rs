//! Reads the standard output and the standard error of a program.

use tokio::io::{AsyncRead, AsyncReadExt};

use super::Stream;

const READ_BYTES: usize = 16 * 1024;

/// A program's stdout and stderr pipes. A closed pipe is `None`.
#[derive(Debug)]
pub struct Pipes<O, E> {
    stdout: Option<O>,
    stderr: Option<E>,
    out: Vec<u8>,
    err: Vec<u8>,
}

impl<O: AsyncRead + Unpin, E: AsyncRead + Unpin> Pipes<O, E> {
    pub fn new(stdout: O, stderr: E) -> Self {
        Self {
            stdout: Some(stdout),
            stderr: Some(stderr),
            out: vec![0; READ_BYTES],
            err: vec![0; READ_BYTES],
        }
    }

    /// Reads the next chunk from either pipe. Returns `None` once both are closed.
    pub async fn next(&mut self) -> Option<(Stream, &[u8])> {
        loop {
            let (stream, bytes) = tokio::select! {
                Some(bytes) = read(&mut self.stdout, &mut self.out) => (Stream::Stdout, bytes),
                Some(bytes) = read(&mut self.stderr, &mut self.err) => (Stream::Stderr, bytes),
                else => return None,
            };
            match (stream, bytes) {
                (_, 0) => {}
                (Stream::Stdout, _) => return Some((stream, &self.out[..bytes])),
                _ => return Some((stream, &self.err[..bytes])),
            }
        }
    }
}

/// Reads from a pipe, and drops it at its end.
async fn read(pipe: &mut Option<impl AsyncRead + Unpin>, buffer: &mut [u8]) -> Option<usize> {
    let bytes = pipe.as_mut()?.read(buffer).await.unwrap_or(0);
    if bytes == 0 {
        *pipe = None;
    }
    Some(bytes)
}
