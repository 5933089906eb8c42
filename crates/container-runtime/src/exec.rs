//! The node's side of a command that runs inside a running container. `init/enter.rs` has the other side.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use crate::Cgroup;
use crate::init::User;

/// A running container that commands can enter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExecTarget {
    /// The process that has PID 1 inside the container.
    pub(crate) pid: i32,
    pub(crate) cgroup: Cgroup,
    pub(crate) user: Option<User>,
}

/// A command that is ready to run inside a container.
///
/// The caller spawns `command` with three pipes, and writes `request` to its standard input. The pipes then belong to the
/// command, whose user becomes their owner, and the process exits with its exit code. Closing standard error kills the command and its process group.
///
/// For a command with a terminal, standard input must be a Unix socket, on which [`receive_terminal`] is called.
#[expect(missing_debug_implementations, reason = "the request holds secrets")]
pub struct Exec {
    /// The process that enters the container.
    pub command: Command,
    /// The first bytes of its input.
    pub request: Vec<u8>,
}

/// Receives the master side of a command's terminal, in non-blocking mode. Returns `None` if the command did not start.
///
/// # Errors
/// Fails if the socket is non-blocking and nothing has arrived yet.
pub fn receive_terminal(socket: impl AsFd) -> io::Result<Option<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC;
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        flags,
    )?;
    let master = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    if let Some(master) = &master {
        rustix::io::ioctl_fionbio(master, true)?;
    }
    Ok(master)
}

pub(crate) fn send_terminal(socket: impl AsFd, master: &impl AsFd) -> io::Result<()> {
    let descriptors = [master.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(
        socket,
        &[IoSlice::new(&[0])],
        &mut control,
        SendFlags::empty(),
    )?;
    Ok(())
}
