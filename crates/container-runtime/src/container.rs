//! A container as its node sees it: a directory, a cgroup and an init process.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::fs::{Mode, OFlags};
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Context, if_exists};
use crate::init::{UPPER, User};
use crate::{Cgroup, Error, ExecTarget, wait};

/// A container. Its descriptor becomes readable when it has exited. Dropping this kills and removes it, which blocks for
/// milliseconds.
#[derive(Debug)]
pub struct Container {
    /// The process that the node started: the init process, or the monitor if the program is PID 1.
    pub(crate) pid: Pid,
    pub(crate) pidfd: OwnedFd,
    /// The process that has PID 1 inside the container.
    pub(crate) first_pid: Pid,
    /// The user of the program; `None` before the start, or if an earlier version started it.
    pub(crate) user: Option<User>,
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) resources: Resources,
}

/// The resources that outlive a container's processes. They are removed on drop.
#[derive(Debug)]
pub(crate) struct Resources {
    pub(crate) id: String,
    /// Created first and removed last, so that the directories list all that a killed node left.
    pub(crate) dir: PathBuf,
    pub(crate) cgroup: Cgroup,
}

/// The non-blocking pipes of a container's output.
#[derive(Debug)]
pub struct Output {
    /// Standard output.
    pub stdout: OwnedFd,
    /// Standard error.
    pub stderr: OwnedFd,
}

/// A container's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit {
    /// The program's exit code, or 128 plus its signal.
    pub code: i32,
    /// Whether it failed after the kernel killed a process for lack of memory.
    pub is_out_of_memory: bool,
}

/// The saved state that lets a restarted node adopt a container.
#[derive(Serialize, Deserialize)]
struct State<L> {
    pid: u32,
    first_pid: Option<i32>,
    user: Option<User>,
    address: Option<Ipv4Addr>,
    labels: L,
}

const STATE_FILE: &str = "state.json";
pub(crate) const EXIT_FILE: &str = "exit";
const EXIT_KILLED: i32 = 128 + 9;
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

impl Container {
    /// The name of its directory and its cgroup.
    pub fn id(&self) -> &str {
        &self.resources.id
    }

    /// The container's address on the bridge, if any.
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.address
    }

    /// The directory that holds all files that the container writes. It is removed last.
    pub fn dir(&self) -> &Path {
        &self.resources.dir
    }

    /// The upper directory of its overlayfs.
    pub fn upper_dir(&self) -> PathBuf {
        self.dir().join(UPPER)
    }

    /// A path that leads to its root, from [`crate::Sandbox::mount`] until it exits.
    pub fn root_path(&self) -> PathBuf {
        format!("/proc/{}/root", self.first_pid.as_raw_pid()).into()
    }

    /// The container's cgroup.
    pub fn cgroup(&self) -> &Cgroup {
        &self.resources.cgroup
    }

    /// Identifies the container for [`crate::Runtime::exec`].
    pub fn exec_target(&self) -> ExecTarget {
        ExecTarget {
            pid: self.first_pid.as_raw_pid(),
            cgroup: self.cgroup().clone(),
            user: self.user.clone(),
        }
    }

    /// Saves the container with these labels, so that [`crate::Runtime::recover`] returns it instead of removing it.
    ///
    /// # Errors
    /// Fails if the disk is full.
    pub fn save(&self, labels: &impl Serialize) -> Result<(), Error> {
        let state = State {
            pid: self.pid.as_raw_pid().cast_unsigned(),
            first_pid: Some(self.first_pid.as_raw_pid()),
            user: self.user.clone(),
            address: self.address,
            labels,
        };
        let json = serde_json::to_vec(&state).context("encoding the container's state")?;
        // No fsync is needed, because containers do not survive a reboot.
        fs::write(self.resources.dir.join(STATE_FILE), json).context("saving the container's state")
    }

    /// Takes over a container that was saved and still runs, and removes any other.
    pub(crate) fn recover<L: DeserializeOwned>(resources: Resources) -> Option<(Self, Output, L)> {
        let json = fs::read(resources.dir.join(STATE_FILE)).ok()?;
        let state: State<L> = serde_json::from_slice(&json).ok()?;
        let pid = Pid::from_raw(state.pid.try_into().ok()?)?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        // The PID may have been reused.
        if !resources.cgroup.contains(pid) {
            return None;
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe =
            |fd: u8| rustix::fs::open(format!("/proc/{}/fd/{fd}", state.pid), flags, Mode::empty());
        let output = Output {
            stdout: pipe(1).ok()?,
            stderr: pipe(2).ok()?,
        };
        let container = Self {
            pid,
            pidfd,
            first_pid: state.first_pid.and_then(Pid::from_raw).unwrap_or(pid),
            user: state.user,
            address: state.address,
            resources,
        };
        Some((container, output, state.labels))
    }

    /// Asks the program to exit, with a signal such as `SIGQUIT`, `QUIT` or `3`. Any other text stands for `SIGTERM`.
    pub fn terminate(&self, signal: &str) {
        self.signal(parse_signal(signal).unwrap_or(Signal::TERM));
    }

    /// Kills all its processes.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Whether it has exited.
    pub fn has_exited(&self) -> bool {
        wait::for_event(&self.pidfd, PollFlags::IN, Duration::ZERO).is_ok()
    }

    /// Returns the exit status of a container that has exited.
    pub fn exit(&self) -> Exit {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let code = match waitid(WaitId::PidFd(self.pidfd.as_fd()), options) {
            Ok(status) => status.and_then(|status| status.exit_status()),
            // The container is the child of an earlier node process.
            Err(_) => fs::read_to_string(self.resources.dir.join(EXIT_FILE))
                .ok()
                .and_then(|text| text.parse().ok()),
        };
        let code = code.unwrap_or(EXIT_KILLED);
        Exit {
            code,
            is_out_of_memory: code != 0 && self.cgroup().has_oom_kill(),
        }
    }

    fn signal(&self, signal: Signal) {
        // Both fail only if the container is gone.
        let _ = pidfd_send_signal(&self.pidfd, signal);
        let _ = self.cgroup().thaw();
    }
}

impl AsFd for Container {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.kill();
        // Removing the cgroup reports a process that does not die.
        let _ = wait::for_event(&self.pidfd, PollFlags::IN, KILL_TIMEOUT);
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let _ = waitid(WaitId::PidFd(self.pidfd.as_fd()), options);
    }
}

impl Drop for Resources {
    fn drop(&mut self) {
        let removed = self.cgroup.remove();
        if let Err(error) = removed.and_then(|()| if_exists(remove_tree(&self.dir))) {
            tracing::error!(container = self.id, %error, "container not removed; the node's next start tries again");
        }
    }
}

/// Removes a directory that no process uses any more. A function may have nested directories deeply enough to overflow the stack
/// of `fs::remove_dir_all`, so this moves each one to the top before it empties it.
fn remove_tree(top: &Path) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let path = entry.path();
            if !entry.file_type()?.is_dir() {
                fs::remove_file(path)?;
            } else if dir == top {
                pending.push(path);
            } else if fs::remove_dir(&path).is_err() {
                let moved = top.join(entry.ino().to_string());
                #[expect(clippy::disallowed_methods, reason = "the tree is being removed")]
                fs::rename(path, &moved)?;
                pending.push(moved);
            }
        }
        if dir != top {
            fs::remove_dir(dir)?;
        }
    }
    fs::remove_dir(top)
}

fn parse_signal(text: &str) -> Option<Signal> {
    let name = format!("SIG{}", text.to_uppercase().trim_start_matches("SIG"));
    let named = name.parse::<nix::sys::signal::Signal>().ok();
    Signal::from_named_raw(
        named
            .map(|signal| signal as i32)
            .or_else(|| text.parse().ok())?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signals_are_read_as_images_write_them() {
        for text in ["SIGQUIT", "QUIT", "quit", "3"] {
            assert_eq!(parse_signal(text), Some(Signal::QUIT), "{text}");
        }
        assert_eq!(parse_signal(""), None);
    }

    #[test]
    fn deep_tree_is_removed_without_following_links() {
        let outside = tempfile::tempdir().unwrap();
        let top = outside.path().join("top");
        let kept = outside.path().join("kept");
        fs::write(&kept, "").unwrap();
        fs::create_dir(&top).unwrap();
        let mut dir = OwnedFd::from(fs::File::open(&top).unwrap());
        for _ in 0..5_000 {
            rustix::fs::mkdirat(&dir, "d", Mode::RWXU).unwrap();
            dir = rustix::fs::openat(&dir, "d", OFlags::RDONLY, Mode::empty()).unwrap();
        }
        rustix::fs::symlinkat(outside.path(), dir, "link").unwrap();
        let small_stack = std::thread::Builder::new().stack_size(64 << 10);
        small_stack
            .spawn(move || remove_tree(&top))
            .unwrap()
            .join()
            .unwrap()
            .unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
        assert!(kept.exists());
    }
}
