//! Freezes a container for a snapshot, and thaws it even if the node is killed.

use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::Cgroup;

/// A frozen container. Dropping this thaws it.
#[derive(Debug)]
pub struct Pause {
    cgroup: Cgroup,
    /// A shell that thaws the container when its stdin closes. If it could not be spawned, the node's next start thaws
    /// the container.
    watchdog: Option<Child>,
}

/// A process freezes only after its `fsync`, which can take longer than one attempt.
const ATTEMPTS_MAX: usize = 10;

impl Pause {
    /// Freezes all processes of a cgroup.
    pub fn begin(cgroup: Cgroup) -> io::Result<Self> {
        let (file, value) = cgroup.thaw_control();
        let watchdog = Command::new("/bin/sh")
            .args([
                "-c",
                r#"read -r line; echo "$1" >"$2""#,
                "hearth-thaw",
                value,
            ])
            .arg(file)
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        let pause = Self {
            cgroup,
            watchdog: watchdog.ok(),
        };
        for _ in 0..ATTEMPTS_MAX {
            match pause.cgroup.freeze() {
                Err(error) if error.kind() == ErrorKind::TimedOut => {}
                outcome => return outcome.map(|()| pause),
            }
        }
        Err(io::Error::other(
            "the instance cannot be paused: a process is blocked on disk I/O",
        ))
    }

    /// Thaws the container. Fails if something else, such as a stop, already thawed it.
    pub fn end(self) -> io::Result<()> {
        if self.cgroup.is_frozen().unwrap_or(false) {
            return Ok(());
        }
        Err(io::Error::other(
            "the instance was stopped during the copy; try again",
        ))
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // Fails only if the container is gone.
        let _ = self.cgroup.thaw();
        if let Some(watchdog) = &mut self.watchdog {
            let _ = watchdog.kill().and_then(|()| watchdog.wait());
        }
    }
}
