//! Moves the init process into a user namespace. It does so last, so that the container's root has no power over its other namespaces.

use std::io;

use nix::sched::{CloneFlags, unshare};
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread;

use super::privileges::chown_pipes;
use super::user::User;
use crate::Error;
use crate::error::Context;
use crate::id_map::{ID_COUNT, ROOT_ID};

/// Switches to the host IDs of the container's root user while retaining all capabilities. New files then belong to
/// that user, and the kernel's per-user limits are not shared with the host's root.
pub(super) fn assume_root_ids() -> io::Result<()> {
    let uid = Uid::from_raw(ROOT_ID);
    let gid = Gid::from_raw(ROOT_ID);
    chown_pipes(uid, Some(gid))?;
    let capabilities = thread::capabilities(None)?;
    thread::set_keep_capabilities(true)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    thread::set_capabilities(None, capabilities)?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Creates the namespace for a program of this user. The node must map its IDs next.
pub(super) fn enter(user: &User) -> Result<(), Error> {
    let mut ids = std::iter::once(&user.uid).chain(&user.groups);
    if let Some(id) = ids.find(|id| **id >= ID_COUNT) {
        return Err(Error::Invalid(format!(
            "the container's user or group has the ID {id}, expected less than {ID_COUNT}: change sandbox.user \
             or the image's USER, or ask an admin to set sandbox.userNamespace to false"
        )));
    }
    match unshare(CloneFlags::CLONE_NEWUSER) {
        Err(nix::Error::ENOSPC) => Err(Error::Unsupported(
            "the sysctl user.max_user_namespaces allows no further user namespace".into(),
        )),
        outcome => outcome.context("creating a user namespace"),
    }
}
