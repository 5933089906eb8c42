//! The processes that `hearth dev` starts.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use tokio::process::{Child, ChildStdout, Command};

use super::GUARD;

/// How long a node or etcd may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// A child process that runs under the instance guard, so it stops when this process exits, even after `kill -9`.
#[derive(Debug)]
pub(super) struct GuardedProcess {
    child: Child,
    link: UnixStream,
}

impl GuardedProcess {
    /// Starts a command with additional environment variables.
    ///
    /// # Errors
    /// Fails if the guard cannot be started.
    pub(super) fn start_with(
        command: Vec<OsString>,
        variables: Vec<(&str, OsString)>,
    ) -> anyhow::Result<Self> {
        Self::spawn(command, variables, Stdio::inherit(), Stdio::inherit())
    }

    /// Like [`GuardedProcess::start_with`], but discards the command's standard error.
    pub(super) fn start_quiet(
        command: Vec<OsString>,
        variables: Vec<(&str, OsString)>,
    ) -> anyhow::Result<Self> {
        Self::spawn(command, variables, Stdio::inherit(), Stdio::null())
    }

    /// Like [`GuardedProcess::start_with`], but writes the command's standard error to `log`, and returns its standard output.
    pub(super) fn start_logged(
        command: Vec<OsString>,
        variables: Vec<(&str, OsString)>,
        log: File,
    ) -> anyhow::Result<(Self, ChildStdout)> {
        let mut process = Self::spawn(command, variables, Stdio::piped(), log.into())?;
        let output = process.child.stdout.take().expect("the output is a pipe");
        Ok((process, output))
    }

    fn spawn(
        command: Vec<OsString>,
        variables: Vec<(&str, OsString)>,
        stdout: Stdio,
        stderr: Stdio,
    ) -> anyhow::Result<Self> {
        let (link, guard_link) = UnixStream::pair()?;
        let program =
            std::env::current_exe().context("cannot find the path of the hearth binary")?;
        let child = Command::new(program)
            .arg(GUARD)
            .arg("--")
            .args(command)
            .envs(variables)
            .stdin(Stdio::from(OwnedFd::from(guard_link)))
            .stdout(stdout)
            .stderr(stderr)
            // Use a separate process group, so that Ctrl-C reaches only this process, which stops its children in
            // order.
            .process_group(0)
            .spawn()?;
        Ok(Self { child, link })
    }

    /// Reads the command's process ID from the guard's first report. Must be called only once.
    ///
    /// # Errors
    /// Fails if the guard could not run the command.
    pub(super) async fn read_process_id(&self) -> anyhow::Result<u32> {
        let mut reports = BufReader::new(self.link.try_clone()?).lines();
        let report = tokio::task::spawn_blocking(move || reports.next()).await?;
        let report = report.context("its guard has exited")??;
        providers_local::process::guard::started_process_id(&report).context(report)
    }

    /// Waits until the command exits.
    ///
    /// # Errors
    /// Fails if the OS cannot report the exit status.
    pub(super) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Sends SIGTERM to the command, and kills it after [`STOP_TIMEOUT`].
    pub(super) async fn stop(self) {
        use std::io::Write;
        let Self {
            mut child,
            mut link,
        } = self;
        // This byte makes the guard forward SIGTERM. The write fails only if the guard has exited.
        let _ = link.write_all(&[providers_local::process::guard::TERMINATE]);
        if tokio::time::timeout(STOP_TIMEOUT, child.wait())
            .await
            .is_err()
        {
            // When the link closes, the guard kills the remaining processes.
            drop(link);
            let _ = child.wait().await;
        }
    }
}

/// Returns the client URL and the command line for an etcd that stores its data under `base`.
///
/// # Errors
/// Fails if no port is free.
pub(super) fn etcd_command(etcd: &Path, base: &Path) -> anyhow::Result<(String, Vec<OsString>)> {
    let client = free_port()?;
    let peer = free_port()?;
    let client = format!("http://127.0.0.1:{client}");
    let peer = format!("http://127.0.0.1:{peer}");
    let texts = [
        "--data-dir".into(),
        base.join("etcd").into_os_string(),
        "--listen-client-urls".into(),
        client.clone().into(),
        "--advertise-client-urls".into(),
        client.clone().into(),
        "--listen-peer-urls".into(),
        peer.clone().into(),
        "--initial-advertise-peer-urls".into(),
        peer.clone().into(),
        "--initial-cluster".into(),
        format!("default={peer}").into(),
        "--force-new-cluster".into(),
        // etcd keeps the writes since its last snapshot in memory: by default 100,000.
        "--snapshot-count=10000".into(),
        "--log-level".into(),
        "error".into(),
    ];
    let command = std::iter::once(etcd.as_os_str().to_owned())
        .chain(texts)
        .collect();
    Ok((client, command))
}

fn free_port() -> anyhow::Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}

/// Finds a program on `PATH`.
pub(super) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}
