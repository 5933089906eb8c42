//! The parent of a command that runs inside a running container. See docs/adr/0075.
//!
//! This process joins the container and takes on its restrictions, and only then starts the command. It stays outside the
//! container's PID namespace, so the container can neither inspect nor signal it.

use std::fs;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::SigSet;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use support::terminal::TerminalSize;

use super::{
    EXIT_CANNOT_RUN, EXIT_NOT_FOUND, User, command, confine, detach_from_node, missing_program,
    report_not_run, user_namespace,
};
use crate::channel::{self, Enter};
use crate::error::Context;
use crate::exec::send_terminal;
use crate::{Error, ExecTarget, Program};

/// All namespaces of a container except the user namespace, in which this process would lack the right to join these.
const NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWCGROUP
    .union(CloneFlags::CLONE_NEWIPC)
    .union(CloneFlags::CLONE_NEWNET)
    .union(CloneFlags::CLONE_NEWNS)
    .union(CloneFlags::CLONE_NEWPID)
    .union(CloneFlags::CLONE_NEWUTS);

/// Runs the command that the node requests, and returns its exit code.
pub(super) fn serve() -> Option<u8> {
    let request = channel::receive(io::stdin().as_fd()).ok()?;
    Some(match enter(request) {
        Ok((mut command, program)) => {
            run(&mut command, &program).unwrap_or_else(|error| report_not_run(&command, &error))
        }
        Err(error) => {
            let message = error.to_string();
            let missing = missing_program(&message);
            let _ = writeln!(io::stderr(), "{}", missing.unwrap_or(&message));
            missing.map_or(EXIT_CANNOT_RUN, |_| EXIT_NOT_FOUND)
        }
    })
}

fn enter(request: Enter) -> Result<(Command, Program), Error> {
    detach_from_node().context("detaching from the node")?;
    join(&request.target).context("entering the container")?;
    request.allowed_calls.load()?;
    let program = &request.start.program;
    // The container may have changed its `/etc/passwd` since the start.
    let saved = request.target.user;
    let user = saved.map_or_else(|| User::look_up(&program.user), Ok)?;
    std::env::set_current_dir(Path::new("/").join(&program.working_dir))
        .context("entering the working directory")?;
    confine(request.start, &user)
}

/// Joins the container's cgroup and namespaces. No descriptor of the machine's files stays open.
fn join(target: &ExecTarget) -> io::Result<()> {
    let pid = Pid::from_raw(target.pid).ok_or(Errno::SRCH)?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    // The PID may have been reused.
    if !target.cgroup.contains(pid) {
        return Err(Errno::SRCH.into());
    }
    let inode = |path: &str| fs::metadata(path).map(|namespace| namespace.ino());
    let has_user_namespace =
        inode(&format!("/proc/{}/ns/user", target.pid))? != inode("/proc/self/ns/user")?;
    target.cgroup.join()?;
    setns(&pidfd, NAMESPACES)?;
    if has_user_namespace {
        user_namespace::assume_root_ids()?;
        setns(&pidfd, CloneFlags::CLONE_NEWUSER)?;
    }
    Ok(())
}

fn run(command: &mut Command, program: &Program) -> io::Result<u8> {
    let (mut child, terminal) = match program.terminal {
        Some((rows, columns)) => {
            let size = TerminalSize { rows, columns };
            let (child, terminal) = command::spawn_in_terminal(command, size)?;
            (child, Some(terminal))
        }
        None => (command::spawn(command, true)?, None),
    };
    let watch = || {
        // The hangup of the terminal must not end this process before the command.
        SigSet::all().thread_block()?;
        // The node relays the terminal, since a process whose children are in another PID namespace cannot start threads.
        if let Some(terminal) = terminal {
            send_terminal(io::stdin(), &terminal.into_master(&child))?;
        }
        wait_while_node_reads(&child)
    };
    if !watch().unwrap_or(false) {
        // The command is not reaped yet, so its ID is still its own. It may have left its group.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        child.kill()?;
    }
    let status = child.wait()?;
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    Ok(code
        .and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX))
}

/// Waits until the command exits or the node closes its end of standard error, and returns whether the command has exited.
fn wait_while_node_reads(child: &Child) -> io::Result<bool> {
    let exit = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let stderr = io::stderr();
    let mut events = [
        PollFd::new(&exit, PollFlags::IN),
        // A pipe without a reader reports an error.
        PollFd::new(&stderr, PollFlags::empty()),
    ];
    retry_on_intr(|| poll(&mut events, None))?;
    Ok(events[1].revents().is_empty())
}
