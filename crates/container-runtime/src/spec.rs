//! The specification of a container: its program, mounts and resource limits.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The program of a container. `Debug` shows nothing, since its arguments and variables may hold secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Program {
    /// The program's name or path, followed by its arguments.
    pub args: Vec<String>,
    /// `NAME=VALUE`; the last one of a name counts. `PATH`, `HOME` and `HOSTNAME` have defaults.
    pub env: Vec<String>,
    /// Created if it is missing; `/` if empty.
    pub working_dir: String,
    /// `USER` or `USER:GROUP`, as names or numbers; root if empty.
    pub user: String,
    /// An entry to add to `/etc/passwd`, unless its user ID is already listed.
    pub passwd_entry: Option<String>,
    /// The capabilities that it keeps, such as `NET_RAW`, or `ALL`.
    pub capabilities: Vec<String>,
    /// Whether it reads the container's standard input rather than `/dev/null`.
    pub reads_stdin: bool,
    /// The rows and columns of its terminal. The container's standard input then has [`support::terminal::frames`].
    pub terminal: Option<(u16, u16)>,
    /// The directories that the image declares as volumes. Missing ones are created.
    pub volumes: Vec<String>,
    /// Whether every user can write to `/tmp`, whatever the image has there.
    pub needs_tmp: bool,
    /// Makes the root file system read-only.
    pub read_only_root: Option<WritablePaths>,
    /// The size of `/dev/shm` in MiB, if it is not the default.
    pub shm_mb: Option<u32>,
    /// The directory of `secret_files`, which is in memory and read-only.
    pub secrets_dir: String,
    /// The name and content of each secret file.
    pub secret_files: Vec<(String, Vec<u8>)>,
    /// The names of the secret files that are also mounted at another path, each with that path.
    #[serde(default)]
    pub secret_mounts: Vec<(String, String)>,
    /// With the address of a Lambda Runtime API, the programs in `/opt/extensions` are started first.
    pub extensions_api: Option<std::net::SocketAddr>,
    /// Whether the container exits when [`crate::Started::stdin`] closes. The program then gets no standard input.
    pub exits_with_node: bool,
    /// Exits with 0 once the program is found, instead of running it.
    pub is_dry_run: bool,
}

/// What runs as PID 1 of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirstProcess {
    /// The init process, which is the program's parent.
    Init,
    /// The program itself. It cannot have a terminal or Lambda extensions.
    Program,
}

/// The paths that stay writable under a read-only root, in addition to volumes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WritablePaths {
    /// The size of `/tmp`, which is in memory.
    pub tmp_bytes: u64,
}

/// A directory of the machine that is mounted read-only over the image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOnlyDir {
    /// The absolute path on the host.
    pub source: PathBuf,
    /// The mount point in the container, created if missing.
    pub target: String,
}

/// The file system of a volume, which is mounted over the image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VolumeDevice {
    /// The path of its block device.
    pub path: PathBuf,
    /// The number of that device.
    pub number: u64,
    /// The mount point in the container, created if missing.
    pub target: String,
}

/// The limits of a container.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The memory limit, including in-memory files. Swap does not extend it.
    pub memory_bytes: u64,
    /// The number of CPUs, which may be fractional.
    pub cpus: f64,
    /// The maximum number of processes and threads.
    pub pids_max: u64,
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").finish_non_exhaustive()
    }
}
