//! Runs the program `restic`, 0.14 or later, on one repository.

use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::process::{Output, Stdio};
use std::time::Duration;

use backups::Location;
use bytes::BytesMut;
use config::settings::Secret;
use futures_util::{StreamExt, TryStreamExt, stream};
use providers::DiskArchive;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::Error;

/// How long a copy may make no progress.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(600);
/// The time limit of a command that reports no progress, such as a prune.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(3600);
/// The only file of a snapshot.
const FILE: &str = "/volume.tar";
const CHUNK_BYTES: usize = 64 << 10;
const MESSAGE_CHARS_MAX: usize = 600;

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
    pub(crate) async fn run(&self, arguments: &[&str]) -> io::Result<Vec<u8>> {
        check(
            within(
                COMMAND_TIME_MAX,
                self.spawn(arguments, Stdio::null())?.wait_with_output(),
            )
            .await?,
        )
    }

    /// Stores an archive. Returns the ID of its snapshot, and its size.
    pub(crate) async fn save(
        &self,
        mut archive: DiskArchive,
        host: &str,
    ) -> io::Result<(String, u64)> {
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
        let ended = self
            .spawn(&arguments, OwnedFd::from(stdin).into())?
            .wait_with_output();
        let mut bytes = 0;
        let mut is_complete = false;
        let write = async {
            is_complete = loop {
                let Some(chunk) = within(STALL_MAX, archive.try_next()).await? else {
                    break input.shutdown().await.is_ok();
                };
                match within(STALL_MAX, input.write_all(&chunk)).await {
                    Ok(()) => bytes += chunk.len() as u64,
                    Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
                    // restic has exited, and its output explains why.
                    Err(_) => break false,
                }
            };
            within(STALL_MAX, std::future::pending()).await
        };
        let output = tokio::select! {
            output = ended => output,
            failed = write => failed,
        };
        let output = check(output?)?;
        let summary = output
            .split(|byte| *byte == b'\n')
            .find_map(|line| serde_json::from_slice::<Summary>(line).ok());
        match summary {
            Some(summary) if is_complete && summary.total_bytes_processed == bytes => {
                Ok((summary.snapshot_id, bytes))
            }
            _ => Err(io::Error::other(
                "restic did not confirm that it saved the entire archive",
            )),
        }
    }

    /// Streams an archive without changing the repository. restic verifies the content.
    pub(crate) fn read(&self, snapshot: &str, bytes: u64) -> io::Result<DiskArchive> {
        let mut child = self.spawn(&["dump", "--no-lock", "--", snapshot, FILE], Stdio::null())?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let chunks = stream::try_unfold(
            (child, stdout, 0),
            move |(child, mut stdout, offset)| async move {
                let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
                let len = within(STALL_MAX, stdout.read_buf(&mut chunk)).await? as u64;
                if len > 0 {
                    return Ok(Some((chunk.freeze(), (child, stdout, offset + len))));
                }
                check(within(STALL_MAX, child.wait_with_output()).await?)?;
                if offset != bytes {
                    return Err(io::Error::other(format!(
                        "the archive has {offset} bytes, expected {bytes}"
                    )));
                }
                Ok(None)
            },
        );
        Ok(chunks.boxed())
    }

    /// Removes all snapshots except `kept`, and frees their data.
    pub(crate) async fn retain(&self, kept: &[String], repack: Repack) -> io::Result<()> {
        let all: Vec<Snapshot> =
            serde_json::from_slice(&self.run(&["snapshots", "--json", "--no-lock"]).await?)?;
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

    fn spawn(&self, arguments: &[&str], stdin: Stdio) -> io::Result<Child> {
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
        command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => io::Error::other(
                "the program restic is missing: install it, for example with `apt install restic`",
            ),
            _ => io::Error::other(format!("starting restic: {error}")),
        })
    }
}

fn check(output: Output) -> io::Result<Vec<u8>> {
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let cause = &text[text.find("Fatal: ").unwrap_or(0)..];
    let cause = cause.split_whitespace().collect::<Vec<_>>().join(" ");
    Err(io::Error::other(format!(
        "restic failed ({}): {cause:.MESSAGE_CHARS_MAX$}",
        output.status
    )))
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let outcome = timeout(limit, work).await;
    outcome.map_err(|_| {
        io::Error::new(
            ErrorKind::TimedOut,
            format!("restic made no progress within {limit:?}"),
        )
    })?
}
