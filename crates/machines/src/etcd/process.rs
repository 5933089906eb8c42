//! Runs this machine's etcd process, which exits with the node even after `kill -9`.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::program::{Program, clear_environment};
use crate::Error;
use crate::layout::Layout;
use crate::roster::Machine;

/// The hidden subcommand that makes the node's binary exec etcd.
pub const ETCD_COMMAND: &str = "__etcd";

/// The largest size that etcd recommends.
pub(crate) const QUOTA_BYTES: u64 = 8 << 30;

/// The number of Raft log entries between snapshots. A lower value uses less memory.
pub(crate) const SNAPSHOT_ENTRIES: u64 = 2000;

/// A leader first hands over its role, which takes seconds if the other member is gone.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How many of etcd's last log lines are reported when it exits.
const LAST_LINES: usize = 3;

/// Where a member gets its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Use the local data directory, or start a new cluster if it is empty.
    Own,
    /// Use the local data directory, and drop all other members.
    Alone,
    /// Join these members, given as names and peer URLs. The list includes the new member.
    Members(Vec<(String, String)>),
}

/// The configuration shared by every start of etcd.
#[derive(Debug)]
pub(crate) struct Launcher {
    pub(crate) program: Program,
    pub(crate) layout: Layout,
    pub(crate) machine: Machine,
    pub(crate) listen: IpAddr,
    pub(crate) cluster_uid: String,
}

/// A member that was started.
#[derive(Debug)]
pub(crate) struct Process {
    pid: Pid,
    /// The exit reason, once the process has exited.
    exit: watch::Receiver<Option<String>>,
}

impl Launcher {
    pub(crate) async fn start(&self, origin: &Origin) -> Result<Process, Error> {
        // An upgrade may have replaced the binary at its original path.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg(ETCD_COMMAND)
            .arg(std::process::id().to_string())
            .arg(&self.program.path)
            .args(self.arguments(origin));
        clear_environment(&mut command);
        // A separate process group keeps etcd running while the node drains after Ctrl-C.
        command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let (started, pid) = oneshot::channel();
        let (exited, exit) = watch::channel(None);
        // The kernel kills the child when the spawning thread exits, so use a dedicated thread.
        let thread =
            std::thread::Builder::new()
                .name("etcd".to_owned())
                .spawn(move || match command.spawn() {
                    Ok(child) => {
                        let _ = started.send(Ok(child.id()));
                        exited.send_replace(Some(follow(child)));
                    }
                    Err(error) => drop(started.send(Err(error))),
                });
        let pid = match thread {
            Ok(_) => pid
                .await
                .unwrap_or_else(|error| Err(std::io::Error::other(error))),
            Err(error) => Err(error),
        };
        let pid = pid.map_err(|error| Error::file("run", &self.program.path, error))?;
        Ok(Process {
            pid: Pid::from_raw(pid.cast_signed()),
            exit,
        })
    }

    fn arguments(&self, origin: &Origin) -> Vec<String> {
        let Self {
            layout, machine, ..
        } = self;
        let listen = |port| format!("https://{}", SocketAddr::new(self.listen, port));
        let (members, state) = match origin {
            Origin::Members(members) => (members.clone(), "existing"),
            Origin::Own | Origin::Alone => {
                (vec![(machine.name.clone(), machine.etcd_peer_url())], "new")
            }
        };
        let members: Vec<_> = members
            .iter()
            .map(|(name, url)| format!("{name}={url}"))
            .collect();
        let experimental = if self.program.version < (3, 6) {
            "experimental-"
        } else {
            ""
        };
        let mut arguments = vec![
            format!("--name={}", machine.name),
            format!("--data-dir={}", layout.etcd.display()),
            format!("--listen-client-urls={}", listen(machine.etcd_client_port)),
            format!("--listen-peer-urls={}", listen(machine.etcd_peer_port)),
            format!("--advertise-client-urls={}", machine.etcd_client_url()),
            format!("--initial-advertise-peer-urls={}", machine.etcd_peer_url()),
            format!("--initial-cluster={}", members.join(",")),
            format!("--initial-cluster-state={state}"),
            format!("--initial-cluster-token={}", self.cluster_uid),
            format!("--force-new-cluster={}", *origin == Origin::Alone),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            format!("--snapshot-count={SNAPSHOT_ENTRIES}"),
            // A machine with several addresses, or behind NAT, may connect from an address that is not in its
            // certificate.
            format!("--{experimental}peer-skip-client-san-verification=true"),
        ];
        // The queue in etcd compacts far sooner.
        let fixed = [
            "--auto-compaction-retention=1h",
            "--max-txn-ops=2048",
            "--pre-vote=true",
            "--logger=zap",
            "--log-level=warn",
        ];
        arguments.extend(fixed.map(str::to_owned));
        for side in ["", "peer-"] {
            arguments.extend([
                format!("--{side}client-cert-auth=true"),
                format!("--{side}cert-file={}", layout.certificate.display()),
                format!("--{side}key-file={}", layout.key.display()),
                format!("--{side}trusted-ca-file={}", layout.trust.display()),
            ]);
        }
        arguments
    }
}

impl Process {
    /// Returns the exit reason, or `None` while the process is running.
    pub(crate) fn exit(&self) -> Option<String> {
        self.exit.borrow().clone()
    }

    pub(crate) async fn stop(mut self) {
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            if self.exit().is_none() && kill(self.pid, signal).is_ok() {
                let _ = timeout(STOP_TIMEOUT, self.exit.wait_for(Option::is_some)).await;
            }
        }
    }
}

/// Forwards etcd's log to the node's log until etcd exits, and returns the exit reason.
fn follow(mut child: Child) -> String {
    let mut last = VecDeque::new();
    let lines = child
        .stderr
        .take()
        .into_iter()
        .flat_map(|log| BufReader::new(log).split(b'\n').map_while(Result::ok));
    for line in lines {
        let line = String::from_utf8_lossy(&line).into_owned();
        tracing::debug!(target: "etcd", "{line}");
        // The stack of a panic follows its message.
        let is_message = line.starts_with('{') || line.starts_with("panic") || last.is_empty();
        if is_message {
            last.push_back(line);
        }
        if last.len() > LAST_LINES {
            last.pop_front();
        }
    }
    let status = child
        .wait()
        .map_or_else(|error| error.to_string(), |status| status.to_string());
    format!("{status}: {}", Vec::from(last).join(" "))
}

/// Execs a command that the kernel kills when its parent exits. `arguments` holds the parent's PID, followed by the
/// command.
pub fn exec_etcd(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let (Some(parent), Some(program)) = (arguments.next(), arguments.next()) else {
        return ExitCode::FAILURE;
    };
    // The parent may have died before the death signal was set.
    if nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).is_err() || parent != *getppid().to_string()
    {
        return ExitCode::FAILURE;
    }
    let error = Command::new(&program).args(arguments).exec();
    let _ = writeln!(
        std::io::stderr(),
        "cannot run {}: {error}",
        program.display()
    );
    ExitCode::FAILURE
}
