//! The kinds of mounts that a container is built from.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::CWD;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, mount, mount_bind, mount_change,
    mount_remount, move_mount,
};

use crate::Error;
use crate::error::Context;

/// The flags of a mount that holds neither devices nor programs.
pub(super) const DATA: MountFlags = MountFlags::NODEV
    .union(MountFlags::NOEXEC)
    .union(MountFlags::NOSUID);
pub(super) const READ_ONLY_DATA: MountFlags = DATA.union(MountFlags::RDONLY);

/// Moves the calling thread to a new mount namespace. Its mounts do not reach the machine, and it keeps no disk busy that the
/// machine unmounts.
pub(crate) fn enter_namespace() -> Result<(), Error> {
    unshare(CloneFlags::CLONE_NEWNS).map_err(Error::namespaces)?;
    let propagation = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", propagation).context("separating the mounts from those of the machine")
}

/// Opens a file through a read-only mount that nothing else sees. The calling thread must exit afterwards.
pub(crate) fn open_read_only(path: &Path) -> Result<File, Error> {
    enter_namespace()?;
    bind(path, path, MountFlags::RDONLY)
        .and_then(|()| File::open(path))
        .context(format_args!("opening {}", path.display()))
}

/// Mounts a new file system, and creates its mount point if that is missing.
pub(super) fn file_system(
    kind: &str,
    target: &str,
    flags: MountFlags,
    options: &str,
) -> io::Result<()> {
    if !Path::new(target).is_dir() {
        fs::create_dir_all(target)?;
    }
    Ok(mount(
        kind,
        target,
        kind,
        flags,
        CString::new(options)?.as_c_str(),
    )?)
}

pub(super) fn bind(
    source: impl AsRef<Path>,
    target: impl AsRef<Path>,
    flags: MountFlags,
) -> io::Result<()> {
    mount_bind(source.as_ref(), target.as_ref())?;
    set_flags(target, flags)
}

/// Replaces the flags of one mount; other mounts of its file system keep theirs.
pub(super) fn set_flags(target: impl AsRef<Path>, flags: MountFlags) -> io::Result<()> {
    Ok(mount_remount(
        target.as_ref(),
        MountFlags::BIND | flags,
        "",
    )?)
}

/// Attaches a detached mount, and creates its mount point if that is missing.
pub(super) fn attach_tree(tree: &OwnedFd, target: &str, flags: MountFlags) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let target = fs::canonicalize(target)?;
    // A mount on the root is not found by its path, so it would stay writable.
    if target.parent().is_none() {
        return Err(io::Error::other(
            "this path is a symbolic link to / in the image",
        ));
    }
    move_mount(
        tree,
        "",
        CWD,
        &target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?;
    set_flags(target, flags)
}
