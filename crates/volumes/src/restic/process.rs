//! A running restic command. Its error output is read as it arrives, so that a timeout can still name the cause.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Split};
use tokio::process::{Child, ChildStderr, ChildStdout};
use tokio::time::timeout;

use super::STALL_MAX;
use super::diagnosis::Diagnosis;
use crate::Error;

const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct Process {
    child: Child,
    /// `None` once restic has closed it.
    stdout: Option<ChildStdout>,
    stderr: Option<Split<BufReader<ChildStderr>>>,
    diagnosis: Diagnosis,
}

impl Process {
    /// `child` must have pipes for its output.
    pub(super) fn new(mut child: Child) -> Self {
        Self {
            stdout: child.stdout.take(),
            stderr: child
                .stderr
                .take()
                .map(|pipe| BufReader::new(pipe).split(b'\n')),
            child,
            diagnosis: Diagnosis::default(),
        }
    }

    /// Waits for the command, and returns its output. Fails at the first sign of damage, because restic 0.14 would go on
    /// to retry each damaged file for about a minute.
    pub(super) async fn output(&mut self) -> Result<BytesMut, Error> {
        let mut output = BytesMut::new();
        while self.read(&mut output).await? {
            if let Some(damage) = self.diagnosis.damage() {
                return Err(damage);
            }
        }
        Ok(output)
    }

    /// Returns the next part of the output, or `None` once the command has succeeded.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<BytesMut>, Error> {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let fill = async {
            while chunk.is_empty() && self.read(&mut chunk).await? {}
            Ok::<_, Error>(())
        };
        let outcome = timeout(STALL_MAX, fill).await;
        outcome.map_err(|_| self.timed_out(STALL_MAX))??;
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    pub(super) fn timed_out(&self, limit: Duration) -> Error {
        let limit = protocol::time::format_duration(limit);
        self.diagnosis.failure(&format!("timed out after {limit}"))
    }

    /// Reads from whichever pipe is ready. Returns `false` once the command has succeeded.
    async fn read(&mut self, output: &mut BytesMut) -> Result<bool, Error> {
        let stdout = self.stdout.as_mut();
        let stderr = self.stderr.as_mut();
        output.reserve(1);
        tokio::select! {
            Some(len) = async { Some(stdout?.read_buf(output).await) } => {
                if len? == 0 {
                    self.stdout = None;
                }
            }
            Some(line) = async { Some(stderr?.next_segment().await) } => match line? {
                Some(line) => self.diagnosis.push(&String::from_utf8_lossy(&line)),
                None => self.stderr = None,
            },
            else => return self.wait().await.map(|()| false),
        }
        Ok(true)
    }

    async fn wait(&mut self) -> Result<(), Error> {
        let status = self.child.wait().await?;
        if status.success() {
            return Ok(());
        }
        Err(self.diagnosis.failure(&format!("failed ({status})")))
    }
}
