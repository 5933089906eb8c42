//! The parent of a container whose program is PID 1. It does from outside the container what the init process otherwise does
//! inside: it keeps the output pipes open, forwards signals and records the exit code.
//!
//! The container's PID namespace is nested in the monitor's, so killing the monitor kills the container.

use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::{AdoptionFiles, INIT_ROLE, Reaper, detach_from_node, handle, supervise_with};
use crate::Error;
use crate::channel::Monitor;
use crate::error::Context;

/// Starts the init process, which later replaces itself with the program. Returns the program's exit code.
pub(super) fn serve() -> Option<u8> {
    let (adoption, init) = handle(|request: Monitor| {
        detach_from_node().context("detaching from the node")?;
        request.cgroup.join().context("joining the cgroup")?;
        let adoption = AdoptionFiles::open(&request.dir)?;
        unshare(CloneFlags::CLONE_NEWPID).map_err(Error::namespaces)?;
        let init = Command::new("/proc/self/exe")
            .arg0("hearth")
            .args(std::env::args_os().nth(1))
            .arg(INIT_ROLE)
            .spawn();
        Ok((adoption, init.context("starting the init process")?))
    })?;
    let code = supervise_with(Reaper::load(), init.id(), &adoption).ok()?;
    adoption.record_exit(code);
    Some(code)
}
