//! Mounts the volumes of a container.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{MountFlags, OpenTreeFlags, UnmountFlags, mount, open_tree, unmount};

use super::mount::attach_tree;
use crate::error::Context;
use crate::volume::DATA_DIR;
use crate::{Error, VolumeDevice};

/// The data directory of each volume, as a detached mount.
pub(super) struct Volumes(Vec<(VolumeDevice, OwnedFd)>);

const FLAGS: MountFlags = MountFlags::NODEV.union(MountFlags::NOSUID);
/// A mount point in the directory of the container.
const STAGE: &str = "volume";

impl Volumes {
    /// Must be called before `pivot_root`, while the host's devices are still accessible.
    pub(super) fn open(devices: &[VolumeDevice]) -> Result<Self, Error> {
        let open = |device: &VolumeDevice| -> io::Result<_> {
            fs::create_dir_all(STAGE)?;
            mount(&device.path, STAGE, "ext4", FLAGS, c"")?;
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let tree = open_tree(CWD, Path::new(STAGE).join(DATA_DIR), flags)?;
            unmount(STAGE, UnmountFlags::DETACH)?;
            Ok((device.clone(), tree))
        };
        let opened: io::Result<_> = devices.iter().map(open).collect();
        opened.map(Self).context("opening a volume")
    }

    pub(super) fn attach(&self) -> Result<(), Error> {
        self.0
            .iter()
            .try_for_each(|(VolumeDevice { target, .. }, tree)| {
                attach_tree(tree, target, FLAGS).map_err(|error| {
                    Error::Invalid(format!("mounting the volume at {target}: {error}"))
                })
            })
    }

    /// Checks that no later mount hides a volume, which symbolic links in the image can cause. Data written there would
    /// be lost.
    pub(super) fn check_visible(self) -> Result<(), Error> {
        for (VolumeDevice { target, number, .. }, _) in self.0 {
            if !fs::metadata(&target).is_ok_and(|dir| dir.dev() == number) {
                return Err(Error::Invalid(format!(
                    "another mount hides the volume at {target}: choose a path that is not a symbolic link in the image"
                )));
            }
        }
        Ok(())
    }
}
