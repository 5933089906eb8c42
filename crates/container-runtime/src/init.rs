//! The first process of a container. It builds the container around itself in the steps that the node requests, drops its
//! privileges, starts the program, forwards signals to it and reaps orphans. When it exits, the kernel kills all other processes,
//! and frees the container's mounts and namespaces.
//!
//! Once the program runs, a much smaller binary takes over the waiting: see `reaper.rs`.
//!
//! The same entry point has two other roles: `monitor.rs` and `enter.rs`.

mod command;
mod directories;
mod enter;
mod extensions;
mod kernel_mounts;
mod monitor;
mod mount;
mod privileges;
mod reaper;
mod root;
mod user;
mod user_namespace;
mod volumes;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, RawFd};
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use rustix::fs::Mode;
use rustix::process::{WaitOptions, getpid, setsid, umask, wait};
use rustix::thread::{CapabilitySet, CpuSet, sched_setaffinity};
use serde::de::DeserializeOwned;
use support::terminal::TerminalSize;

pub use self::command::missing_program;
use self::kernel_mounts::KernelMounts;
pub(crate) use self::mount::{enter_namespace, open_read_only};
pub(crate) use self::privileges::parse_capabilities;
use self::reaper::Reaper;
pub(crate) use self::root::UPPER;
pub(crate) use self::user::User;
pub use self::user::resolve_owner;
use self::volumes::Volumes;
use crate::channel::{self, IdsMapped, Mount, Prepare, Reply, Start, StepError};
use crate::container::EXIT_FILE;
use crate::error::Context;
use crate::{Error, FirstProcess, Program};

/// The exit code of shells for a program that cannot be run.
pub const EXIT_CANNOT_RUN: u8 = 126;
/// The exit code of shells for a program that is missing.
pub const EXIT_NOT_FOUND: u8 = 127;

/// The values of the second argument, which selects the role of the process.
pub(crate) const INIT_ROLE: &str = "init";
pub(crate) const MONITOR_ROLE: &str = "monitor";
pub(crate) const EXEC_ROLE: &str = "exec";

/// Runs the init process. The caller must have one thread and no open files that it still needs.
pub fn main() -> ExitCode {
    let role = std::env::args_os().nth(2).unwrap_or_default();
    let code = match role.to_str() {
        Some(INIT_ROLE) if getpid().is_init() => serve(),
        Some(MONITOR_ROLE) if getpid().is_init() => monitor::serve(),
        Some(EXEC_ROLE) => enter::serve(),
        _ => {
            let _ = writeln!(io::stderr(), "hearth: only a node can start this command");
            None
        }
    };
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Returns the program's exit code; `None` if a step failed, or the node closed the pipe before the start.
fn serve() -> Option<u8> {
    let prepared = handle(prepare)?;
    let (has_user_namespace, volumes) = handle(|request: Mount| {
        let volumes = Volumes::open(&request.volumes)?;
        directories::enter_root(&request)?;
        Ok((request.has_user_namespace, volumes))
    })?;
    let finish = |start: Start, user: User| {
        let (command, program) = confine(start, &user)?;
        Ok((command, program, user))
    };
    let (mut command, program, user) = if has_user_namespace {
        let (start, user) = handle(|start: Start| {
            let user = complete_files(&start.program, prepared.mounts, volumes)?;
            user_namespace::enter(&user)?;
            Ok((start, user))
        })?;
        handle(|IdsMapped| finish(start, user))?
    } else {
        handle(|start: Start| {
            let user = complete_files(&start.program, prepared.mounts, volumes)?;
            finish(start, user)
        })?
    };
    channel::send(io::stdout().as_fd(), &user).ok()?;
    let outcome = match prepared.first_process {
        _ if program.is_dry_run => Ok(0),
        FirstProcess::Init => run(&mut command, program, prepared.reaper, &prepared.adoption),
        FirstProcess::Program => Err(command::replace_self(&mut command, program.reads_stdin)),
    };
    let code = outcome.unwrap_or_else(|error| report_not_run(&command, &error));
    prepared.adoption.record_exit(code);
    Some(code)
}

fn handle<R: DeserializeOwned, T>(step: impl FnOnce(R) -> Result<T, Error>) -> Option<T> {
    let outcome = step(channel::receive(io::stdin().as_fd()).ok()?);
    let reply: Reply = outcome.as_ref().map(drop).map_err(StepError::from);
    channel::send(io::stdout().as_fd(), &reply).ok()?;
    outcome.ok()
}

struct Prepared {
    mounts: KernelMounts,
    first_process: FirstProcess,
    adoption: AdoptionFiles,
    reaper: Option<Reaper>,
}

/// The open files that let a container outlive its node.
struct AdoptionFiles {
    exit_file: File,
    /// Readers of the output pipes. Without them, a write would kill the program while no node runs.
    readers: [File; 2],
}

impl AdoptionFiles {
    /// Opens the files of the container that has this directory.
    fn open(dir: &Path) -> Result<Self, Error> {
        let reader =
            |fd: RawFd| File::open(format!("/proc/self/fd/{fd}")).context("opening a pipe");
        Ok(Self {
            exit_file: File::create(dir.join(EXIT_FILE))
                .context("creating the file for the exit code")?,
            readers: [reader(1)?, reader(2)?],
        })
    }

    /// Records the exit code for a node that adopted the container, since only a parent process can read it directly.
    fn record_exit(mut self, code: u8) {
        let _ = write!(self.exit_file, "{code}");
    }
}

fn prepare(request: Prepare) -> Result<Prepared, Error> {
    detach_from_node().context("detaching from the node")?;
    request.cgroup.join().context("joining the cgroup")?;
    let namespaces =
        CloneFlags::CLONE_NEWCGROUP | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(namespaces).context("creating namespaces")?;
    mount::enter_namespace()?;
    rustix::system::sethostname(request.hostname.as_bytes()).context("setting the host name")?;
    std::env::set_current_dir(&request.dir).context("entering the container's directory")?;
    root::create_writable_layer(&request).context("creating the writable layer")?;
    let prepared = Prepared {
        mounts: KernelMounts::prepare(&request.cgroup)?,
        first_process: request.first_process,
        adoption: AdoptionFiles::open(&request.dir)?,
        reaper: Reaper::load(),
    };
    request.allowed_calls.load()?;
    Ok(prepared)
}

/// Resets inherited process state: open files, terminal, umask, CPU affinity and protection from the OOM killer.
fn detach_from_node() -> io::Result<()> {
    let number = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
    let open: Vec<RawFd> = fs::read_dir("/proc/self/fd")?.filter_map(number).collect();
    for fd in open.into_iter().filter(|fd| *fd > 2) {
        // The descriptor of the listing is closed already.
        let _ = nix::unistd::close(fd);
    }
    setsid()?;
    umask(Mode::from_raw_mode(0o022));
    rustix::thread::set_name(c"hearth-init")?;
    let mut all = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|cpu| all.set(cpu));
    sched_setaffinity(None, &all)?;
    // Only lowering the score can fail, and a higher one does no harm.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    Ok(())
}

/// Completes the file system, and finds the program's user in it.
fn complete_files(
    program: &Program,
    mounts: KernelMounts,
    volumes: Volumes,
) -> Result<User, Error> {
    // The image chooses these paths and their symbolic links, so they are used while /proc, /sys and /dev are still missing.
    if let Some(entry) = &program.passwd_entry {
        // A numeric user ID works without an entry, so ignore errors.
        let _ = user::add_entry("/etc/passwd", entry);
    }
    let user = User::look_up(&program.user)?;
    root::complete(program, &volumes)?;
    mounts.attach()?;
    if let Some(size_mb) = program.shm_mb {
        kernel_mounts::resize_shm(size_mb).context("resizing /dev/shm")?;
    }
    volumes.check_visible()?;
    Ok(user)
}

/// Drops privileges, and finds the program.
fn confine(start: Start, user: &User) -> Result<(Command, Program), Error> {
    let capabilities = CapabilitySet::from_bits_retain(start.capabilities);
    privileges::drop_to(user, capabilities).context("dropping privileges")?;
    start.refused_calls.load()?;
    let command = command::build(&start.program, user)?;
    Ok((command, start.program))
}

fn run(
    command: &mut Command,
    program: Program,
    mut reaper: Option<Reaper>,
    adoption: &AdoptionFiles,
) -> io::Result<u8> {
    let reads_stdin = program.reads_stdin;
    let terminal = program.terminal;
    let extensions_api = program.extensions_api;
    let exits_with_node = program.exits_with_node;
    // `program` contains secret values.
    drop(program);
    if let Some(api) = extensions_api
        && extensions::start(api, command)? > 0
    {
        // Threads of this process forward the output of the extensions.
        reaper = None;
    }
    match terminal {
        Some((rows, columns)) => run_in_terminal(command, TerminalSize { rows, columns }),
        None if exits_with_node => supervise_while_node_runs(command::spawn(command, false)?.id()),
        None => supervise_with(reaper, command::spawn(command, reads_stdin)?.id(), adoption),
    }
}

/// Prints why a program could not be run, and returns the exit code that a shell has for that.
fn report_not_run(command: &Command, error: &io::Error) -> u8 {
    let why = command::describe_failure(command, error);
    let _ = writeln!(io::stderr(), "{why}");
    match error.kind() {
        ErrorKind::NotFound => EXIT_NOT_FOUND,
        _ => EXIT_CANNOT_RUN,
    }
}

fn run_in_terminal(command: &mut Command, size: TerminalSize) -> io::Result<u8> {
    let (child, terminal) = command::spawn_in_terminal(command, size)?;
    // The threads of the relay must not take the signals.
    SigSet::all().thread_block()?;
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let output = io::stdout().as_fd().try_clone_to_owned()?;
    let _relay = terminal.relay(&child, input.into(), output.into())?;
    supervise(child.id())
}

/// Like [`supervise`], but exits when standard input closes, which also happens if the node is killed.
fn supervise_while_node_runs(program: u32) -> io::Result<u8> {
    // The new thread must not take the signals.
    SigSet::all().thread_block()?;
    std::thread::Builder::new().spawn::<_, ()>(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    })?;
    supervise(program)
}

/// Leaves the program to the reaper, and supervises it in this process if the reaper cannot run.
fn supervise_with(
    reaper: Option<Reaper>,
    program: u32,
    adoption: &AdoptionFiles,
) -> io::Result<u8> {
    if let Some(reaper) = reaper {
        let Err(_) = reaper.exec(program, adoption);
    }
    supervise(program)
}

/// Blocks the signals that are forwarded. Call this after the program has started, because it would inherit the mask.
fn block_signals() -> io::Result<SigSet> {
    let signals: SigSet = Signal::iterator().collect();
    signals.thread_block()?;
    Ok(signals)
}

/// Forwards signals and reaps processes until the program exits. Returns its exit code, or 128 plus its signal.
fn supervise(program: u32) -> io::Result<u8> {
    let program = nix::unistd::Pid::from_raw(program.cast_signed());
    let signals = block_signals()?;
    loop {
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid.as_raw_pid() == program.as_raw() {
                let signal = status.terminating_signal().map(|signal| 128 + signal);
                let code = signal.or_else(|| status.exit_status());
                return Ok(code
                    .and_then(|code| code.try_into().ok())
                    .unwrap_or(u8::MAX));
            }
        }
        match signals.wait()? {
            Signal::SIGCHLD => {}
            signal => kill(program, signal)?,
        }
    }
}
