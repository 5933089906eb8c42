//! A node or the etcd of a development cluster: a restartable process with a log file and a PID file.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStdout;

use super::process::GuardedProcess;
use super::readiness::READY_LINE;
use super::table::Urls;
use crate::shutdown::DEV_VARIABLE;

/// How many lines of the log are shown after a failure.
const LOG_TAIL_LINES: usize = 5;
/// Like a shell, the guard exits with this plus the number of the signal that killed its command.
const SIGNAL_EXIT_BASE: i32 = 128;
/// The signals with which users end a node.
const STOP_SIGNALS: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGKILL];

pub(super) struct Server {
    pub(super) name: String,
    pub(super) kind: Kind,
    command: Vec<OsString>,
    log_file: PathBuf,
    running: Option<Running>,
    /// Whether the node may have served calls since it last exited cleanly.
    may_have_instances: bool,
}

pub(super) enum Kind {
    Etcd { url: String },
    Node { urls: Urls, cluster_size: u16 },
}

pub(super) enum Event {
    Ready,
    /// The process is gone.
    Exited {
        /// Tells the user why.
        reason: String,
        /// Whether it ended by itself with an error or a crash, and not because someone stopped or killed it.
        has_failed: bool,
    },
}

struct Running {
    process: GuardedProcess,
    process_id: u32,
    output: Lines<BufReader<ChildStdout>>,
    is_ready: bool,
    _pid_file: PidFile,
}

impl Server {
    /// Prepares a server with its files in `dir`, and clears the log of the previous `hearth dev`.
    pub(super) fn new(
        name: &str,
        kind: Kind,
        command: Vec<OsString>,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let log_file = dir.join(format!("{name}.log"));
        File::create(&log_file).with_context(|| format!("cannot write {}", log_file.display()))?;
        Ok(Self {
            name: name.to_owned(),
            kind,
            command,
            log_file,
            running: None,
            may_have_instances: false,
        })
    }

    pub(super) fn is_node(&self) -> bool {
        matches!(self.kind, Kind::Node { .. })
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_running_node(&self) -> bool {
        self.is_node() && self.is_running()
    }

    pub(super) fn is_starting(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| !running.is_ready)
    }

    /// Whether this is a node that exited without stopping its instances.
    pub(super) fn needs_cleanup(&self) -> bool {
        self.may_have_instances && !self.is_running()
    }

    pub(super) fn process_id(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.process_id)
    }

    /// Starts the process, unless it is running.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        let variables = match &self.kind {
            Kind::Etcd { .. } => Vec::new(),
            Kind::Node { cluster_size, .. } => {
                vec![(DEV_VARIABLE, cluster_size.to_string().into())]
            }
        };
        let failure = || format!("cannot start {}", self.name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log_file);
        let log = log.with_context(failure)?;
        let (process, output) = GuardedProcess::start_logged(self.command.clone(), variables, log)
            .with_context(failure)?;
        let process_id = process.read_process_id().await.with_context(failure)?;
        self.running = Some(Running {
            process,
            process_id,
            output: BufReader::new(output).lines(),
            // Only nodes report their readiness.
            is_ready: !self.is_node(),
            _pid_file: PidFile::create(self.log_file.with_extension("pid"), process_id)?,
        });
        Ok(())
    }

    /// Waits until the process becomes ready or exits. Never resolves if it is not running.
    ///
    /// # Cancel safety
    /// No event is lost.
    pub(super) async fn next_event(&mut self) -> Event {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let code = loop {
            tokio::select! {
                Ok(Some(line)) = running.output.next_line() => if line == READY_LINE {
                    running.is_ready = true;
                    self.may_have_instances = true;
                    return Event::Ready;
                },
                status = running.process.wait() => break status.ok().and_then(|status| status.code()),
            }
        };
        self.running = None;
        let was_killed = code
            .and_then(exit_signal)
            .is_some_and(|signal| STOP_SIGNALS.contains(&signal));
        // A node already serves calls while it waits for its peers.
        self.may_have_instances |= was_killed && self.is_node();
        self.may_have_instances &= code != Some(0);
        Event::Exited {
            reason: self.describe_exit(code),
            has_failed: !was_killed && code != Some(0),
        }
    }

    pub(super) async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.process.stop().await;
        }
    }

    fn describe_exit(&self, code: Option<i32>) -> String {
        let name = &self.name;
        let Some(code) = code.filter(|code| *code != 0) else {
            return format!("{name} has stopped.");
        };
        if let Some(signal) = exit_signal(code) {
            return format!("{name} was killed by {signal}.");
        }
        let log = fs::read_to_string(&self.log_file).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        format!(
            "{name} exited with code {code}. The last lines of {} are:\n  {}",
            self.log_file.display(),
            lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n  ")
        )
    }
}

/// The signal that an exit code of the guard stands for.
fn exit_signal(code: i32) -> Option<Signal> {
    Signal::try_from(code - SIGNAL_EXIT_BASE).ok()
}

/// A file with a process ID. It is removed on drop, because the system may give that ID to another process.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    pub(super) fn create(path: PathBuf, process_id: u32) -> anyhow::Result<Self> {
        fs::write(&path, format!("{process_id}\n"))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
