//! Runs the program `restic`, 0.14 or later, on one repository.

mod diagnosis;
mod process;

use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use backups::Location;
use bytes::BytesMut;
use config::settings::Secret;
use futures_util::{StreamExt, TryStreamExt, stream};
use providers::DiskArchive;
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use self::diagnosis::outdated_version;
use self::process::Process;
use crate::Error;

/// How long a copy may make no progress.
pub(crate) const STALL_MAX: Duration = Duration::from_mins(10);
/// The time limit of a command that reports no progress, such as a prune.
const COMMAND_TIME_MAX: Duration = Duration::from_hours(1);
/// A check may have to read the entire repository.
const CHECK_TIME_MAX: Duration = Duration::from_hours(12);
const VERSION_TIME_MAX: Duration = Duration::from_secs(10);
/// The only file of a snapshot.
const FILE: &str = "/volume.tar";

pub(crate) struct Restic {
    /// Options are passed in the environment, because other users can read a command line.
    variables: Vec<(&'static str, String)>,
}

/// Whether pruning may rewrite partly used pack files, which needs free space in the destination.
#[derive(Clone, Copy)]
pub(crate) enum Repack {
    Allowed,
    Never,
}

#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    total_bytes_processed: u64,
}

#[derive(Deserialize)]
struct Snapshot {
    id: String,
}

impl Restic {
    pub(crate) async fn new(repository: &Location, password: &Secret) -> Result<Self, Error> {
        let mut variables = repository.restic_variables().await?;
        variables.push(("RESTIC_PASSWORD", password.expose().to_owned()));
        Ok(Self { variables })
    }

    /// Runs a command, and returns its output.
    pub(crate) async fn run(&self, arguments: &[&str]) -> Result<BytesMut, Error> {
        match self.run_within(COMMAND_TIME_MAX, arguments).await {
            Err(error @ Error::Storage(_)) => Err(self.blame_version(error).await),
            outcome => outcome,
        }
    }

    /// Checks the repository's structure, and reads one of its `parts`, counted from 1.
    pub(crate) async fn check(&self, part: u32, parts: u32) -> Result<(), Error> {
        // No lock is needed, because the caller is the only writer. An interrupted check would leave one behind.
        let subset = format!("--read-data-subset={part}/{parts}");
        self.run_within(CHECK_TIME_MAX, &["check", "--no-lock", &subset])
            .await
            .map(drop)
    }

    /// Stores an archive. Returns the ID of its snapshot, and its size.
    pub(crate) async fn save(
        &self,
        mut archive: DiskArchive,
        host: &str,
    ) -> Result<(String, u64), Error> {
        // With a pipe, restic would store a truncated archive if this process died. Closing a socket that has an
        // unread byte gives restic an error instead of EOF.
        let (input, mut stdin) = std::os::unix::net::UnixStream::pair()?;
        stdin.write_all(&[0])?;
        input.set_nonblocking(true)?;
        let mut input = UnixStream::from_std(input)?;
        let arguments = [
            "backup",
            "--json",
            "--stdin",
            "--stdin-filename",
            &FILE[1..],
            "--host",
            host,
        ];
        let mut process = self.spawn(&arguments, OwnedFd::from(stdin).into())?;
        let mut bytes = 0;
        let mut is_complete = false;
        // Finishes only if the archive fails or restic stalls.
        let write = async {
            is_complete = loop {
                let chunk = timeout(STALL_MAX, archive.try_next()).await;
                let chunk = chunk.map_err(|_| io::Error::other("reading the volume timed out"))?;
                let Some(chunk) = chunk? else {
                    break input.shutdown().await.is_ok();
                };
                match timeout(STALL_MAX, input.write_all(&chunk)).await {
                    Ok(Ok(())) => bytes += chunk.len() as u64,
                    // restic has exited, and its output explains why.
                    Ok(Err(_)) => break false,
                    Err(_) => return Ok(()),
                }
            };
            sleep(STALL_MAX).await;
            io::Result::Ok(())
        };
        let output = tokio::select! {
            output = process.output() => output?,
            stalled = write => {
                stalled?;
                return Err(process.timed_out(STALL_MAX));
            }
        };
        let summary = output[..]
            .split(|byte| *byte == b'\n')
            .find_map(|line| serde_json::from_slice::<Summary>(line).ok());
        match summary {
            Some(summary) if is_complete && summary.total_bytes_processed == bytes => {
                Ok((summary.snapshot_id, bytes))
            }
            _ => Err(Error::Storage(
                "restic did not confirm that it saved the entire archive".to_owned(),
            )),
        }
    }

    /// Streams an archive without changing the repository. restic verifies the content.
    pub(crate) fn read(&self, snapshot: &str, bytes: u64) -> io::Result<DiskArchive> {
        let process = self.spawn(&["dump", "--no-lock", "--", snapshot, FILE], Stdio::null())?;
        let chunks = stream::try_unfold((process, 0), move |(mut process, offset)| async move {
            match process.next_chunk().await.map_err(io::Error::other)? {
                Some(chunk) => {
                    let end = offset + chunk.len() as u64;
                    Ok(Some((chunk.freeze(), (process, end))))
                }
                None if offset == bytes => Ok(None),
                None => Err(io::Error::other(format!(
                    "the archive has {offset} bytes, expected {bytes}"
                ))),
            }
        });
        Ok(chunks.boxed())
    }

    /// Removes all snapshots except `kept`, and frees their data.
    pub(crate) async fn retain(&self, kept: &[String], repack: Repack) -> Result<(), Error> {
        let json = self.run(&["snapshots", "--json", "--no-lock"]).await?;
        let all: Vec<Snapshot> = serde_json::from_slice(&json).map_err(io::Error::from)?;
        let others: Vec<&str> = all
            .iter()
            .map(|snapshot| snapshot.id.as_str())
            .filter(|id| !kept.iter().any(|kept| id.starts_with(kept)))
            .collect();
        if !others.is_empty() {
            let command: &[&str] = match repack {
                Repack::Allowed => &["forget", "--prune"],
                Repack::Never => &["forget", "--prune", "--max-repack-size=0"],
            };
            self.run(&[command, &others[..]].concat()).await?;
        }
        Ok(())
    }

    async fn run_within(&self, limit: Duration, arguments: &[&str]) -> Result<BytesMut, Error> {
        let mut process = self.spawn(arguments, Stdio::null())?;
        let outcome = timeout(limit, process.output()).await;
        outcome.map_err(|_| process.timed_out(limit))?
    }

    /// Adds restic's version to an error if it is too old.
    async fn blame_version(&self, error: Error) -> Error {
        let output = self.run_within(VERSION_TIME_MAX, &["version"]).await;
        match outdated_version(&String::from_utf8_lossy(&output.unwrap_or_default())) {
            Some(version) => Error::Storage(format!(
                "restic has version {version}, expected 0.14 or later: {error}"
            )),
            None => error,
        }
    }

    fn spawn(&self, arguments: &[&str], stdin: Stdio) -> io::Result<Process> {
        let mut command = Command::new("restic");
        // These would take precedence over the variables below, or mix with them.
        for name in [
            "RESTIC_REPOSITORY_FILE",
            "RESTIC_PASSWORD_FILE",
            "RESTIC_PASSWORD_COMMAND",
            "AWS_SESSION_TOKEN",
        ] {
            command.env_remove(name);
        }
        command
            .envs(self.variables.iter().cloned())
            .args(["--quiet", "--no-cache"])
            .args(arguments);
        command
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command.spawn().map(Process::new).map_err(|error| match error.kind() {
            ErrorKind::NotFound => io::Error::other(
                "the program restic is missing: install it, for example with `apt install restic`",
            ),
            _ => io::Error::other(format!("starting restic: {error}")),
        })
    }
}
