//! The control group of a container: limits, freezing and reclaiming memory, with cgroup v2 or v1.

mod connections;
mod mounts;
mod usage;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::error::if_exists;
use crate::{Limits, wait};

/// A control group. All methods block, most for microseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cgroup {
    /// cgroup v1: one directory per controller.
    V1(BTreeMap<String, PathBuf>),
    /// cgroup v2: a single directory.
    V2(PathBuf),
}

/// The parent of all instances. It is beside the node's own cgroup, so that a service manager does not kill them with the node.
pub(crate) const PARENT: &str = "hearth";
/// The parent of all build steps. It is not below [`PARENT`], so that its low weight also protects the node itself.
pub(crate) const BUILD_PARENT: &str = "hearth-builds";
/// Takes the processes of the root cgroup when the node itself runs in a container. Docker in Docker uses the same name.
const LEAF: &str = "init";
const CONTROLLERS: &str = "+cpu +memory +pids";
/// The kernel's default period of a CPU quota, and its smallest quota, in microseconds.
const CPU_PERIOD_US: f64 = 100_000.0;
const CPU_QUOTA_US_MIN: f64 = 1_000.0;
/// A process that is blocked on disk I/O cannot be frozen or killed until the I/O completes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(1);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Processes that start while others are moved to [`LEAF`] need another round.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cgroup {
    /// The cgroup of a process.
    ///
    /// # Errors
    /// When the process is gone, or its cgroup is not mounted here.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        let membership = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        mounts::below(Self::root()?, &membership)
            .ok_or_else(|| io::Error::other(format!("the cgroup of process {pid} is not mounted")))
    }

    /// Whether the paths that freezing and reclaiming use contain this text, such as a container's id.
    pub fn is_named(&self, part: &str) -> bool {
        let dirs = ["freezer", "memory"].map(|controller| self.file(controller));
        dirs.iter().all(|dir| dir.to_string_lossy().contains(part))
    }

    /// The last part of the cgroup's path, which for a container is its ID.
    pub fn name(&self) -> Option<&str> {
        let dir = match self {
            Self::V1(dirs) => dirs.values().next()?,
            Self::V2(dir) => dir,
        };
        dir.file_name()?.to_str()
    }

    /// The file that reports peak memory usage. On cgroup v2, it requires Linux 5.19.
    pub fn memory_peak_file(&self) -> PathBuf {
        self.file(match self {
            Self::V1(_) => "memory.max_usage_in_bytes",
            Self::V2(_) => "memory.peak",
        })
    }

    /// Freezes all processes and waits until they are frozen.
    ///
    /// # Errors
    /// Fails if freezing is not permitted or times out, in which case the processes keep running.
    pub fn freeze(&self) -> io::Result<()> {
        let (control, value) = match self {
            Self::V1(_) => ("freezer.state", "FROZEN"),
            Self::V2(_) => ("cgroup.freeze", "1"),
        };
        let outcome = wait::until(FREEZE_TIMEOUT, || {
            // Version 1 tries only once for each write.
            self.write(control, value)?;
            self.is_frozen()
        });
        outcome.or_else(|error| self.thaw().and(Err(error)))
    }

    /// Lets frozen processes run again.
    ///
    /// # Errors
    /// When that is not permitted, or the cgroup is gone.
    pub fn thaw(&self) -> io::Result<()> {
        let (file, value) = self.thaw_control();
        write(&file, value)
    }

    /// Whether this process may freeze it.
    pub fn can_freeze(&self) -> bool {
        OpenOptions::new()
            .write(true)
            .open(self.thaw_control().0)
            .is_ok()
    }

    /// Returns `true` if the cgroup contains a process, or if that cannot be determined.
    pub fn is_populated(&self) -> bool {
        self.dirs()
            .iter()
            .any(|dir| match fs::read(dir.join("cgroup.procs")) {
                Ok(list) => !list.is_empty(),
                // `ENODEV` means that the cgroup is being removed.
                Err(error) => !matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::NOENT | Errno::NODEV)
                ),
            })
    }

    pub(crate) fn is_frozen(&self) -> io::Result<bool> {
        Ok(match self {
            Self::V1(_) => self.read("freezer.state")?.contains("FROZEN"),
            Self::V2(_) => self.read("cgroup.events")?.contains("frozen 1"),
        })
    }

    /// The file and the value that thaw it.
    pub(crate) fn thaw_control(&self) -> (PathBuf, &'static str) {
        match self {
            Self::V1(_) => (self.file("freezer.state"), "THAWED"),
            Self::V2(_) => (self.file("cgroup.freeze"), "0"),
        }
    }

    /// Drops cached files, and moves other memory to swap if the machine has any. Returns the bytes that are still in use.
    ///
    /// # Errors
    /// When that is not permitted, or with cgroup v2 before Linux 5.19.
    pub fn reclaim_memory(&self) -> io::Result<u64> {
        let usage = match self {
            Self::V1(_) => {
                self.write("memory.force_empty", "1")?;
                self.read("memory.usage_in_bytes")?
            }
            Self::V2(_) => {
                let usage = self.read("memory.current")?;
                if_exists(self.write("memory.swap.max", "max"))?;
                let reclaimed = self.write("memory.reclaim", usage);
                if_exists(self.write("memory.swap.max", "0"))?;
                match reclaimed {
                    // EAGAIN only says that some memory remains.
                    Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                    _ => self.read("memory.current")?,
                }
            }
        };
        usage.trim().parse().map_err(io::Error::other)
    }

    fn root() -> io::Result<Self> {
        let mounts = fs::read("/proc/self/mounts")?;
        mounts::root(&String::from_utf8_lossy(&mounts)).ok_or_else(|| {
            io::Error::other("expected a mount of cgroup v2, or of the v1 controllers cpu, freezer, memory and pids")
        })
    }

    /// Creates a parent of containers if it is missing.
    pub(crate) fn create_parent(name: &str) -> io::Result<Self> {
        let root = Self::root()?;
        let parent = root.child(name);
        parent.create()?;
        match &parent {
            Self::V2(_) => {
                root.enable_controllers()?;
                parent.write("cgroup.subtree_control", CONTROLLERS)?;
            }
            Self::V1(dirs) => {
                // A new cpuset contains no CPUs until they are copied from its parent.
                if let Some(dir) = dirs.get("cpuset") {
                    for name in ["cpuset.cpus", "cpuset.mems"] {
                        parent.write(name, root.read(name)?)?;
                    }
                    write(&dir.join("cgroup.clone_children"), "1")?;
                }
            }
        }
        Ok(parent)
    }

    /// Enables the controllers for the children of a cgroup v2 root. Only the host's root cgroup may do so while it
    /// contains processes, so inside a container they are first moved to a child.
    fn enable_controllers(&self) -> io::Result<()> {
        let enable = || self.write("cgroup.subtree_control", CONTROLLERS);
        let is_busy = |error: &io::Error| error.kind() == ErrorKind::ResourceBusy;
        let leaf = self.child(LEAF);
        let outcome = wait::until(MOVE_TIMEOUT, || match enable() {
            Err(error) if is_busy(&error) => {
                leaf.create()?;
                for pid in self.dirs().into_iter().flat_map(|dir| processes(dir)) {
                    // The process may have exited. If it stays, the next round fails again.
                    let _ = leaf.write("cgroup.procs", pid.as_raw_pid());
                }
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        });
        match outcome {
            // Try once more to return the kernel's error, which is more useful than a timeout.
            Err(error) if error.kind() == ErrorKind::TimedOut => enable(),
            outcome => outcome,
        }
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        let mut child = self.clone();
        match &mut child {
            Self::V1(dirs) => dirs.values_mut().for_each(|dir| dir.push(name)),
            Self::V2(dir) => dir.push(name),
        }
        child
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        self.dirs().into_iter().try_for_each(|dir| {
            fs::create_dir_all(dir)?;
            // Programs of any user read their limits there, whatever the node's umask is.
            fs::set_permissions(dir, Permissions::from_mode(0o755))
        })
    }

    /// Moves the calling process, which has one thread, into the cgroup.
    pub(crate) fn join(&self) -> io::Result<()> {
        // Moving only the calling thread avoids a global lock that takes milliseconds.
        let name = match self {
            Self::V1(_) => "tasks",
            Self::V2(_) => "cgroup.procs",
        };
        let mut dirs = self.dirs().into_iter();
        dirs.try_for_each(|dir| write(&dir.join(name), "0"))
    }

    pub(crate) fn set_limits(&self, limits: Limits) -> io::Result<()> {
        let quota_us = (limits.cpus * CPU_PERIOD_US).max(CPU_QUOTA_US_MIN).round();
        self.write("pids.max", limits.pids_max)?;
        // The files about swap exist only if the kernel accounts for it.
        match self {
            Self::V1(_) => {
                match self.write("cpu.cfs_quota_us", quota_us) {
                    // cgroup v1 rejects a quota above the parent's. The parent's quota applies in that case.
                    Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                    written => written?,
                }
                self.write("memory.limit_in_bytes", limits.memory_bytes)?;
                if_exists(self.write("memory.memsw.limit_in_bytes", limits.memory_bytes))
            }
            Self::V2(_) => {
                self.write("cpu.max", quota_us)?;
                self.write("memory.max", limits.memory_bytes)?;
                if_exists(self.write("memory.swap.max", 0))
            }
        }
    }

    /// Sets a tenth of the default CPU weight, and the lowest I/O weight. With the lowest CPU weight, a busy machine could
    /// not build the release that relieves it.
    pub(crate) fn lower_weights(&self) -> io::Result<()> {
        match self {
            Self::V1(_) => self.write("cpu.shares", 102),
            Self::V2(_) => {
                // These files exist only if the machine has enabled the `io` controller.
                if_exists(self.write("io.weight", 1))?;
                if_exists(self.write("io.bfq.weight", 1))?;
                self.write("cpu.weight", 10)
            }
        }
    }

    /// Whether the kernel has refused to create a process or thread because of [`Limits::pids_max`].
    pub fn has_hit_pids_limit(&self) -> bool {
        let is_refusal = |line: &str| line.starts_with("max ") && line != "max 0";
        let events = self.read("pids.events");
        events.is_ok_and(|events| events.lines().any(is_refusal))
    }

    /// Whether the kernel killed a process for lack of memory.
    pub fn has_oom_kill(&self) -> bool {
        let events = self.read(match self {
            Self::V1(_) => "memory.oom_control",
            Self::V2(_) => "memory.events",
        });
        let is_kill = |line: &str| line.starts_with("oom_kill ") && line != "oom_kill 0";
        events.is_ok_and(|events| events.lines().any(is_kill))
    }

    pub(crate) fn processes(&self) -> Vec<Pid> {
        let first = self.dirs().into_iter().next();
        first.map(|dir| processes(dir)).unwrap_or_default()
    }

    pub(crate) fn contains(&self, pid: Pid) -> bool {
        self.dirs().iter().all(|dir| processes(dir).contains(&pid))
    }

    /// Kills all processes and removes the cgroup. Succeeds if it is gone.
    pub(crate) fn remove(&self) -> io::Result<()> {
        for dir in self.dirs() {
            wait::until(REMOVE_TIMEOUT, || match if_exists(fs::remove_dir(dir)) {
                Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                    for pid in processes(dir) {
                        // Fails only if the process has exited meanwhile.
                        let _ = kill_process(pid, Signal::KILL);
                    }
                    // With version 1, a frozen process does not die.
                    if_exists(self.thaw()).map(|()| false)
                }
                outcome => outcome.map(|()| true),
            })?;
        }
        Ok(())
    }

    fn dirs(&self) -> Vec<&PathBuf> {
        match self {
            Self::V1(dirs) => dirs.values().collect(),
            Self::V2(dir) => vec![dir],
        }
    }

    /// Returns the path of a control file. The prefix of `name` selects the controller.
    fn file(&self, name: &str) -> PathBuf {
        let dir = match self {
            Self::V1(dirs) => name.split('.').next().and_then(|first| dirs.get(first)),
            Self::V2(dir) => Some(dir),
        };
        dir.map(|dir| dir.join(name)).unwrap_or_default()
    }

    fn read(&self, name: &str) -> io::Result<String> {
        fs::read_to_string(self.file(name))
    }

    fn write(&self, name: &str, value: impl ToString) -> io::Result<()> {
        write(&self.file(name), &value.to_string())
    }
}

fn processes(dir: &Path) -> Vec<Pid> {
    let list = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    let pids = list.lines().filter_map(|line| line.parse().ok());
    pids.filter_map(Pid::from_raw).collect()
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    let written = file.and_then(|mut file| file.write_all(value.as_bytes()));
    written.map_err(|error| {
        let text = format!("writing {value:?} to {}: {error}", path.display());
        io::Error::new(error.kind(), text)
    })
}
