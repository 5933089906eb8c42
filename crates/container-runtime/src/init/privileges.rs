//! Reduces the privileges of the init process to those of its program.

use std::io;
use std::os::fd::AsFd;

use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::user::User;
use crate::Error;
use crate::error::Context;

/// Capabilities that stay in the bounding set. Linux refuses to run a file with a capability outside that set, and
/// images grant these two to web servers and `ping`. `no_new_privs` prevents the program from gaining them. All others
/// are dropped, since entry points read the set to decide what to try.
pub(super) const TOLERATED: CapabilitySet =
    CapabilitySet::NET_BIND_SERVICE.union(CapabilitySet::NET_RAW);

/// Reads names such as `NET_RAW`, `CAP_NET_RAW` and `ALL`.
pub(crate) fn parse_capabilities(names: &[String]) -> Result<CapabilitySet, Error> {
    let own = thread::capabilities(None).context("reading the node's capabilities")?;
    let parse = |name: &String| {
        let invalid = |why| Error::Invalid(format!("sandbox.capabilities has {name:?}, {why}"));
        match CapabilitySet::from_name(name.trim_prefix("CAP_")) {
            Some(capability) if own.permitted.contains(capability) => Ok(capability),
            Some(_) => Err(invalid("which the node itself does not have")),
            None if name == "ALL" => Ok(own.permitted),
            None => Err(invalid("expected names such as NET_BIND_SERVICE")),
        }
    };
    names.iter().map(parse).collect()
}

pub(super) fn drop_to(user: &User, kept: CapabilitySet) -> io::Result<()> {
    let uid = Uid::from_raw(user.uid);
    let gid = Gid::from_raw(user.gid);
    chown_pipes(uid, None)?;
    let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
    let bounding = kept | TOLERATED;
    for capability in all.filter(|capability| !bounding.contains(*capability)) {
        match thread::remove_capability_from_bounding_set(capability) {
            // The kernel has no further capabilities.
            Err(Errno::INVAL) => break,
            outcome => outcome?,
        }
    }
    let groups: Vec<_> = user.groups.iter().copied().map(Gid::from_raw).collect();
    thread::set_keep_capabilities(true)?;
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    // Signals must reach a program that changes its user. The bounding set keeps this capability from the program.
    let own = kept | CapabilitySet::KILL;
    let sets = CapabilitySets {
        effective: own,
        permitted: own,
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, sets)?;
    // Hides the open files and the binary of this process, which are the machine's, from the program.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Only the owner of a pipe can open it as `/dev/stdout`.
pub(super) fn chown_pipes(uid: Uid, gid: Option<Gid>) -> io::Result<()> {
    for pipe in [
        io::stdin().as_fd(),
        io::stdout().as_fd(),
        io::stderr().as_fd(),
    ] {
        rustix::fs::fchown(pipe, Some(uid), gid)?;
    }
    Ok(())
}
