//! Creates a node's containers, and recovers the ones left by an earlier run.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{XattrFlags, setxattr};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use rustix::process::{Pid, PidfdFlags, pidfd_open, setpriority_process};
use rustix::thread::CapabilitySet;
use serde::de::DeserializeOwned;

use crate::cgroup::{BUILD_PARENT, PARENT};
use crate::channel::{self, Enter, Monitor, Prepare, Start};
use crate::container::Resources;
use crate::error::Context;
use crate::network::{self, resolver};
use crate::seccomp::Profile;
use crate::{
    Bridge, Cgroup, Container, Error, Exec, ExecTarget, FirstProcess, Output, Program, Sandbox,
    Started, init,
};

/// Creates the containers of one node.
#[derive(Debug)]
pub struct Runtime {
    /// Has a directory for each container.
    dir: PathBuf,
    parent_cgroup: Cgroup,
    build_cgroup: Cgroup,
    /// The binary of init processes, on a read-only mount, so that no container can write to it through `/proc/self/exe`. It also
    /// stays the same when an upgrade replaces the file.
    init_binary: File,
    init_argument: OsString,
    profile: Arc<Profile>,
}

/// The capabilities needed to create containers and unpack images.
const REQUIRED_CAPABILITIES: [&str; 13] = [
    "SYS_ADMIN",
    "NET_ADMIN",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_PTRACE",
];
/// The hexadecimal digits of an id, and how many of them are the host name.
const ID_LEN: usize = 32;
const HOSTNAME_LEN: usize = 12;
/// Precedes the digits in the id of a build step's container.
const BUILD_PREFIX: &str = "build-";
/// The I/O scheduler derives a process's priority from its nice value.
const BUILD_NICE: i32 = 19;

impl Runtime {
    /// Opens the directory of a node's containers. `init_binary` must call [`init::main`] when it gets `init_argument`.
    ///
    /// # Errors
    /// When this process lacks the rights, or the machine lacks cgroups.
    pub fn open(dir: &Path, init_binary: &Path, init_argument: &str) -> Result<Self, Error> {
        check_rights()?;
        let init_binary = on_own_thread(|| init::open_read_only(init_binary))?;
        let parent_cgroup = Cgroup::create_parent(PARENT).context("creating a cgroup")?;
        let build_cgroup = Cgroup::create_parent(BUILD_PARENT).context("creating a cgroup")?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        Ok(Self {
            dir: created
                .and_then(|()| dir.canonicalize())
                .context(format_args!("creating {}", dir.display()))?,
            parent_cgroup,
            build_cgroup,
            init_binary,
            init_argument: init_argument.into(),
            profile: Arc::new(Profile::compile()?),
        })
    }

    /// The directory of all containers.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the saved containers of an earlier run that still run, and removes all others. To be called before any is prepared.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn recover<L: DeserializeOwned>(&self) -> Result<Vec<(Container, Output, L)>, Error> {
        let entries = fs::read_dir(&self.dir).context("listing containers")?;
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let ids = names.filter(|name| {
            let digits = name.trim_prefix(BUILD_PREFIX);
            digits.len() == ID_LEN && u128::from_str_radix(digits, 16).is_ok()
        });
        Ok(ids
            .filter_map(|id| Container::recover(self.resources(id)))
            .collect())
    }

    /// Checks that containers work by creating and removing one with an empty image.
    ///
    /// # Errors
    /// Returns the reason why containers cannot run on this machine.
    pub fn check(&self) -> Result<(), Error> {
        let mut sandbox = self.prepare(None)?;
        let layer = sandbox.container().resources.dir.join("empty");
        fs::create_dir(&layer).context("creating a layer")?;
        sandbox.mount(&[layer], &[], false)
    }

    /// Like [`Runtime::check`], for a container with a user namespace.
    ///
    /// # Errors
    /// Returns the reason why such containers cannot run on this machine.
    pub fn check_user_namespace(&self) -> Result<(), Error> {
        let mut sandbox = self.prepare(None)?;
        let layers = ["empty", "shifted"].map(|name| sandbox.container().dir().join(name));
        layers
            .iter()
            .try_for_each(fs::create_dir)
            .context("creating a layer")?;
        // Without such attributes, overlayfs mounts but ignores `metacopy=on`.
        setxattr(&layers[1], "trusted.hearth", b"", XattrFlags::empty())
            .context("setting a trusted extended attribute in node.data_dir")?;
        sandbox.mount(&layers, &[], true)?;
        sandbox.request_start(Program::default())
    }

    /// Performs the image-independent setup, which is most of the work of a start. Without a bridge, the container has
    /// only a loopback interface.
    ///
    /// # Errors
    /// Fails if the kernel rejects a step.
    pub fn prepare(&self, bridge: Option<&Bridge>) -> Result<Sandbox, Error> {
        self.prepare_with(bridge, None, FirstProcess::Init)
    }

    /// Like [`Runtime::prepare`], with the settings that cannot be changed later. The default host name is the beginning
    /// of the container's ID.
    ///
    /// # Errors
    /// Fails if the kernel rejects a step.
    pub fn prepare_with(
        &self,
        bridge: Option<&Bridge>,
        hostname: Option<&str>,
        first_process: FirstProcess,
    ) -> Result<Sandbox, Error> {
        self.prepare_as("", bridge, hostname, first_process)
    }

    /// Like [`Runtime::prepare`], for a build step. It yields CPU time and disk bandwidth to everything else, and is killed
    /// first if the machine runs out of memory.
    ///
    /// # Errors
    /// Fails if the kernel rejects a step.
    pub fn prepare_build(&self, bridge: Option<&Bridge>) -> Result<Sandbox, Error> {
        let sandbox = self.prepare_as(BUILD_PREFIX, bridge, None, FirstProcess::Init)?;
        let pid = sandbox.container().first_pid;
        self.build_cgroup
            .lower_weights()
            .and_then(|()| fs::write(format!("/proc/{}/oom_score_adj", pid.as_raw_pid()), "1000"))
            .and_then(|()| setpriority_process(Some(pid), BUILD_NICE).map_err(io::Error::from))
            .context("lowering the priority of a build")?;
        Ok(sandbox)
    }

    fn prepare_as(
        &self,
        id_prefix: &str,
        bridge: Option<&Bridge>,
        hostname: Option<&str>,
        first_process: FirstProcess,
    ) -> Result<Sandbox, Error> {
        let resources = self.resources(format!("{id_prefix}{:0ID_LEN$x}", rand::random::<u128>()));
        fs::create_dir(&resources.dir).context("creating the container's directory")?;
        resources.cgroup.create().context("creating a cgroup")?;
        let handles = on_own_thread(|| {
            let address = network::enter_namespace(bridge)?;
            unshare(CloneFlags::CLONE_NEWPID).map_err(Error::namespaces)?;
            let mut handles = self
                .spawn_init(resources, first_process)
                .context("starting the init process")?;
            handles.container.address = address;
            Ok(handles)
        })?;
        let mut sandbox = Sandbox {
            handles,
            profile: Arc::clone(&self.profile),
            has_user_namespace: false,
            volumes: Vec::new(),
        };
        if first_process == FirstProcess::Program {
            sandbox.handles.container.first_pid = start_monitored_init(&sandbox)?;
        }
        let container = sandbox.container();
        let hostname = hostname.unwrap_or_else(|| &container.id()[..HOSTNAME_LEN]);
        sandbox.request(&Prepare {
            dir: container.resources.dir.clone(),
            cgroup: container.cgroup().clone(),
            hostname: hostname.to_owned(),
            hosts: resolver::hosts(hostname, container.address),
            resolv_conf: resolver::resolv_conf().unwrap_or_default(),
            allowed_calls: self.profile.allowed.clone(),
            first_process,
        })?;
        Ok(sandbox)
    }

    /// Prepares a command that runs inside a running container. Of `program`, only the arguments, variables, working
    /// directory, user, capabilities and terminal apply. This call does not block.
    ///
    /// # Errors
    /// Fails if a capability is unknown.
    pub fn exec(&self, target: ExecTarget, program: Program) -> Result<Exec, Error> {
        let request = channel::encode(&Enter {
            target,
            allowed_calls: self.profile.allowed.clone(),
            start: Start::new(program, &self.profile)?,
        });
        Ok(Exec {
            command: self.own_command(init::EXEC_ROLE),
            request: request.context("encoding the command")?,
        })
    }

    /// The command that runs [`init::main`] in a role.
    fn own_command(&self, role: &str) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.init_binary.as_raw_fd()));
        command
            .arg0("hearth")
            .args([self.init_argument.as_os_str(), role.as_ref()])
            .env_clear()
            // Otherwise the allocator takes two huge pages, 4 MiB, for a few kilobytes.
            .env("MIMALLOC_ARENA_EAGER_COMMIT", "0");
        command
    }

    /// The process inherits the namespaces of the calling thread, so nothing has to run between `fork` and `exec`.
    fn spawn_init(&self, resources: Resources, first_process: FirstProcess) -> io::Result<Started> {
        let stdin = io::pipe()?;
        let stdout = io::pipe()?;
        let stderr = io::pipe()?;
        let non_blocking = |fd: OwnedFd| rustix::io::ioctl_fionbio(&fd, true).map(|()| fd);
        let output = Output {
            stdout: non_blocking(stdout.0.into())?,
            stderr: non_blocking(stderr.0.into())?,
        };
        let requests = non_blocking(stdin.1.into())?;
        let role = match first_process {
            FirstProcess::Init => init::INIT_ROLE,
            FirstProcess::Program => init::MONITOR_ROLE,
        };
        let mut child = self
            .own_command(role)
            .arg(&resources.id)
            .stdin(stdin.0)
            .stdout(stdout.1)
            .stderr(stderr.1)
            .spawn()?;
        let pid = Pid::from_child(&child);
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).inspect_err(|_| {
            let _ = child.kill().and_then(|()| child.wait());
        })?;
        let family = AddressFamily::NETLINK;
        let protocol = Some(netlink::SOCK_DIAG);
        Ok(Started {
            container: Container {
                pid,
                pidfd,
                first_pid: pid,
                user: None,
                address: None,
                resources,
            },
            stdin: requests,
            output,
            socket_diagnostics: socket_with(
                family,
                SocketType::DGRAM,
                SocketFlags::CLOEXEC,
                protocol,
            )
            .ok(),
        })
    }

    fn resources(&self, id: String) -> Resources {
        let parent = if id.starts_with(BUILD_PREFIX) {
            &self.build_cgroup
        } else {
            &self.parent_cgroup
        };
        Resources {
            dir: self.dir.join(&id),
            cgroup: parent.child(&id),
            id,
        }
    }
}

/// Asks a monitor to start the init process, and returns its PID.
fn start_monitored_init(sandbox: &Sandbox) -> Result<Pid, Error> {
    let container = sandbox.container();
    sandbox.request(&Monitor {
        dir: container.dir().to_owned(),
        cgroup: container.cgroup().clone(),
    })?;
    let mut processes = container.cgroup().processes().into_iter();
    processes
        .find(|pid| *pid != container.pid)
        .ok_or_else(|| Error::Init("the container's init process has exited".into()))
}

/// Runs a function that changes the namespaces of its thread.
pub(crate) fn on_own_thread<T: Send>(
    work: impl FnOnce() -> Result<T, Error> + Send,
) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work);
        let outcome = thread.context("starting a thread")?.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn check_rights() -> Result<(), Error> {
    let own = rustix::thread::capabilities(None).context("reading the node's capabilities")?;
    let has = |name: &str| {
        CapabilitySet::from_name(name).is_some_and(|capability| own.effective.contains(capability))
    };
    let lack = match REQUIRED_CAPABILITIES.into_iter().find(|name| !has(name)) {
        _ if !rustix::process::geteuid().is_root() => "does not run as root".to_owned(),
        Some(name) => format!("lacks CAP_{name}"),
        None => return Ok(()),
    };
    Err(Error::Unsupported(format!(
        "the node {lack}, so it has no right to create the namespaces and mounts of containers"
    )))
}
