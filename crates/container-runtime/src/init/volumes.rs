//! Mounts the volumes of a container.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, lchown};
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
        // A volume must be mounted before those below it.
        let mut devices = devices.to_vec();
        devices.sort_by_key(|device| Path::new(&device.target).components().count());
        let opened: io::Result<_> = devices.iter().map(open).collect();
        opened.map(Self).context("opening a volume")
    }

    pub(super) fn attach(&self) -> Result<(), Error> {
        self.0
            .iter()
            .try_for_each(|(VolumeDevice { target, .. }, tree)| {
                let created = self.create_in_volume(Path::new(target));
                created
                    .and_then(|()| attach_tree(tree, target, FLAGS))
                    .map_err(|error| {
                        Error::Invalid(format!("mounting the volume at {target}: {error}"))
                    })
            })
    }

    /// Creates the missing directories of a path that lies in a volume, with the owner of their parent. They would
    /// otherwise belong to the machine's root, and the program could not write to them.
    fn create_in_volume(&self, path: &Path) -> io::Result<()> {
        let Some(parent) = path.parent().filter(|_| !path.exists()) else {
            return Ok(());
        };
        self.create_in_volume(parent)?;
        let is_in_volume =
            |dir: &fs::Metadata| self.0.iter().any(|(device, _)| device.number == dir.dev());
        if let Some(dir) = fs::metadata(parent).ok().filter(is_in_volume) {
            fs::create_dir_all(path)?;
            lchown(path, Some(dir.uid()), Some(dir.gid()))?;
        }
        Ok(())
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
