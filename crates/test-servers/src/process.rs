//! Child processes with a log and signals.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use parking_lot::Mutex;

use crate::wait::eventually;

/// A child process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    child: Mutex<Child>,
}

impl Process {
    /// Starts a command, its output appended to `log`.
    ///
    /// # Panics
    /// When the command cannot be started.
    pub fn spawn(name: &str, mut command: Command, log: &Path) -> Self {
        disable_aws_metadata(&mut command);
        let mut output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("open the log of a process");
        let _ = writeln!(output, "--- {command:?}");
        let errors = output
            .try_clone()
            .expect("share the log between stdout and stderr");
        let child = command
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .unwrap_or_else(|error| panic!("start {name} ({command:?}): {error}"));
        Self {
            name: name.to_owned(),
            log: log.to_owned(),
            child: Mutex::new(child),
        }
    }

    /// The process id.
    pub fn id(&self) -> i32 {
        let child = self.child.lock();
        i32::try_from(child.id()).expect("Linux keeps process ids below 2^22")
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(&self, signal: Signal) {
        // After a process was waited for, its id may belong to another one.
        if self.status().is_none() {
            let _ = kill(Pid::from_raw(self.id()), signal);
        }
    }

    /// Sends SIGSTOP, and waits until all its threads have stopped.
    pub fn stop(&self) {
        self.signal(Signal::SIGSTOP);
        // `WNOWAIT` leaves the state to the next call, and the exit status to `Child`.
        let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        if self.status().is_none() {
            waitid(Id::Pid(Pid::from_raw(self.id())), flags).expect("wait for a child of ours");
        }
    }

    /// Kills it with SIGKILL, and waits until it has ended.
    pub fn kill9(&self) {
        let mut child = self.child.lock();
        let _ = child.kill();
        let _ = child.wait();
    }

    /// Sends SIGTERM, and blocks until it has ended or `bound` has passed.
    pub fn terminate(&self, bound: Duration) {
        self.signal(Signal::SIGTERM);
        let until = tokio::time::Instant::now() + bound;
        while self.status().is_none() && tokio::time::Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The exit status, if it has ended.
    pub fn status(&self) -> Option<ExitStatus> {
        self.child
            .lock()
            .try_wait()
            .expect("wait for a child of ours")
    }

    /// Panics with its log if it has ended.
    pub(crate) fn assert_running(&self) {
        let name = &self.name;
        assert!(self.status().is_none(), "{name} ended:\n{}", self.log());
    }

    /// Waits until it has ended.
    ///
    /// # Panics
    /// When it has not within `bound`.
    pub async fn exited(&self, bound: Duration) -> ExitStatus {
        eventually(&format!("{} ends", self.name), bound, || async {
            self.status().ok_or("it still runs")
        })
        .await
    }

    /// The complete log.
    pub fn log(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill9();
    }
}

/// Keeps a program from asking this machine's metadata service for AWS credentials, unless the test gives it a server of its own.
pub fn disable_aws_metadata(command: &mut Command) {
    let has_own_server = command.get_envs().any(|(name, value)| {
        name == "AWS_EC2_METADATA_SERVICE_ENDPOINT" && value.is_some_and(|url| !url.is_empty())
    });
    if !has_own_server {
        command.env("AWS_EC2_METADATA_DISABLED", "true");
    }
}
