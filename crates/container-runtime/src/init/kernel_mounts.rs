//! `/dev`, `/proc` and `/sys` of a container. They are the same for every image, so they are built ahead and attached at the start.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::mount::{
    MountFlags, MoveMountFlags, OpenTreeFlags, mount_bind, mount_remount, move_mount, open_tree,
};

use super::mount::{self, DATA, READ_ONLY_DATA};
use super::root::{ROOT, shift_directory};
use crate::error::{Context, if_exists};
use crate::{Cgroup, Error, id_map};

/// Detached trees of mounts, in the order of [`MOUNT_POINTS`].
pub(super) struct KernelMounts(Vec<OwnedFd>);

pub(super) const MOUNT_POINTS: [&str; 3] = ["dev", "proc", "sys"];

/// The devices of the OCI runtime specification, with major and minor number.
const DEVICES: [(&str, u32, u32); 6] = [
    ("dev/null", 1, 3),
    ("dev/zero", 1, 5),
    ("dev/full", 1, 7),
    ("dev/random", 1, 8),
    ("dev/urandom", 1, 9),
    ("dev/tty", 5, 0),
];
const LINKS: [(&str, &str); 5] = [
    ("dev/fd", "/proc/self/fd"),
    ("dev/stdin", "/proc/self/fd/0"),
    ("dev/stdout", "/proc/self/fd/1"),
    ("dev/stderr", "/proc/self/fd/2"),
    ("dev/ptmx", "pts/ptmx"),
];
/// Paths through which root changes the machine without any capability.
const READ_ONLY: [&str; 5] = [
    "proc/bus",
    "proc/fs",
    "proc/irq",
    "proc/sys",
    "proc/sysrq-trigger",
];
/// Paths that reveal the machine's memory, hardware or activity.
const MASKED: [&str; 12] = [
    "proc/acpi",
    "proc/asound",
    "proc/interrupts",
    "proc/kcore",
    "proc/keys",
    "proc/latency_stats",
    "proc/sched_debug",
    "proc/scsi",
    "proc/timer_list",
    "proc/timer_stats",
    "sys/devices/virtual/powercap",
    "sys/firmware",
];
/// An empty read-only directory, which covers masked ones.
const EMPTY: &str = "empty";
const WITH_DEVICES: MountFlags = MountFlags::NOSUID.union(MountFlags::NOEXEC);
/// The group `tty`, which owns pseudo-terminals.
const TTY_GID: u32 = 5;

impl KernelMounts {
    /// Builds the trees in a scratch file system at the future root.
    pub(super) fn prepare(cgroup: &Cgroup) -> Result<Self, Error> {
        mount::file_system("tmpfs", ROOT, DATA, "")
            .and_then(|()| std::env::set_current_dir(ROOT))
            .context("mounting a tmpfs")?;
        mount_dev().context("mounting /dev")?;
        mount::file_system("proc", "proc", DATA, "").context("mounting /proc")?;
        mount::file_system("sysfs", "sys", READ_ONLY_DATA, "").context("mounting /sys")?;
        mount_cgroup(cgroup).context("mounting /sys/fs/cgroup")?;
        restrict_paths().context("masking paths in /proc and /sys")?;
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_RECURSIVE;
        let trees = MOUNT_POINTS.iter().map(|name| open_tree(CWD, *name, flags));
        let trees = trees
            .collect::<Result<_, _>>()
            .context("detaching mounts")?;
        std::env::set_current_dir("..").context("leaving the tmpfs")?;
        Ok(Self(trees))
    }

    pub(super) fn attach(self) -> Result<(), Error> {
        for (tree, name) in self.0.iter().zip(MOUNT_POINTS) {
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            move_mount(tree, "", CWD, format!("/{name}"), flags)
                .context(format_args!("attaching /{name}"))?;
        }
        Ok(())
    }
}

/// Each device is a mount of its own, and every mount that can hold new files is `nodev`. So a container opens no other device,
/// not even with `CAP_MKNOD`, under both versions of cgroups.
fn mount_dev() -> io::Result<()> {
    mount::file_system("tmpfs", "dev", MountFlags::NOSUID, "mode=755,size=64m")?;
    for (path, major, minor) in DEVICES {
        mknodat(
            CWD,
            path,
            FileType::CharacterDevice,
            Mode::empty(),
            makedev(major, minor),
        )?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        mount_bind(path, path)?;
    }
    mount::set_flags("dev", MountFlags::NOSUID | MountFlags::NODEV)?;
    for (path, target) in LINKS {
        symlink(target, path)?;
    }
    let terminals = terminal_options(TTY_GID);
    mount::file_system("devpts", "dev/pts", WITH_DEVICES, &terminals)?;
    mount::file_system("mqueue", "dev/mqueue", DATA, "")?;
    mount::file_system("tmpfs", "dev/shm", DATA, "mode=1777,size=64m")
}

/// Changes the size of the attached `/dev/shm`.
pub(super) fn resize_shm(size_mb: u32) -> io::Result<()> {
    Ok(mount_remount("/dev/shm", DATA, format!("size={size_mb}m"))?)
}

/// Gives the prepared `/dev` to the root of a user namespace, while the scratch file system still has it.
pub(super) fn shift_dev() -> io::Result<()> {
    let dev = Path::new(ROOT).join("dev");
    let terminals = terminal_options(id_map::to_machine(TTY_GID));
    mount_remount(dev.join("pts"), WITH_DEVICES, terminals)?;
    shift_directory(&dev)
}

fn terminal_options(gid: u32) -> String {
    format!("newinstance,ptmxmode=0666,mode=0620,gid={gid}")
}

/// Language runtimes read their limits here.
fn mount_cgroup(cgroup: &Cgroup) -> io::Result<()> {
    let target = "sys/fs/cgroup";
    match cgroup {
        Cgroup::V2(dir) => mount::bind(dir, target, READ_ONLY_DATA),
        Cgroup::V1(dirs) => {
            mount::file_system("tmpfs", target, DATA, "mode=755")?;
            for (controller, dir) in dirs {
                let target = Path::new(target).join(controller);
                fs::create_dir(&target)?;
                mount::bind(dir, target, READ_ONLY_DATA)?;
            }
            mount::set_flags(target, READ_ONLY_DATA)
        }
    }
}

fn restrict_paths() -> io::Result<()> {
    for path in READ_ONLY {
        if_exists(mount::bind(path, path, READ_ONLY_DATA))?;
    }
    fs::create_dir(EMPTY)?;
    for path in MASKED {
        if Path::new(path).is_dir() {
            mount::bind(EMPTY, path, READ_ONLY_DATA)?;
        } else {
            if_exists(mount_bind("dev/null", path))?;
        }
    }
    Ok(())
}
