//! Runs programs that start Chromium.
//!
//! Chromium aborts its requests whenever a network interface gains or loses an address, and other tests constantly
//! create containers and networks. No option disables this, but Chromium assumes a stable network if it cannot open a
//! netlink socket.

use std::time::Duration;

use anyhow::Context;
use nix::libc;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use tokio::process::Command;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::{Sandbox, program};

/// How long a program may take on a busy machine.
const ENDS: Duration = Duration::from_secs(220);

/// Runs a program of `clients/` with the nodes as its argument.
///
/// # Panics
/// When it fails, or takes too long.
pub async fn run(name: &str, sandbox: &Sandbox) -> String {
    let mut command = program::node(&program::path(name));
    command.arg(program::nodes(sandbox));
    printed_by(name, command).await
}

/// Runs a command to completion and returns all its output.
///
/// # Panics
/// If the command fails or times out.
pub async fn printed_by(name: &str, mut command: Command) -> String {
    // Otherwise a thread of Chromium adds this variable. That moves the environment, and crashes a thread that is reading it.
    command.env("FC_FONTATIONS", "1");
    let (ended, end) = oneshot::channel();
    let runtime = Handle::current();
    let owned_name = name.to_owned();
    // A filter stays with its thread, and with the processes that the thread starts.
    std::thread::spawn(move || {
        refuse_netlink().expect("install the seccomp filter");
        ended.send(runtime.block_on(program::output(&owned_name, command, ENDS)))
    });
    let output = end.await.expect("the program ends");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{name}: {printed}");
    printed
}

fn refuse_netlink() -> anyhow::Result<()> {
    let family = libc::AF_NETLINK.cast_unsigned().into();
    let is_netlink = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, family)?;
    let filter = SeccompFilter::new(
        [(libc::SYS_socket, vec![SeccompRule::new(vec![is_netlink])?])].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EAFNOSUPPORT.cast_unsigned()),
        std::env::consts::ARCH.try_into()?,
    )?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?).context("apply the filter")
}
