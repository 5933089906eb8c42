//! An ext4 file system in a file, the *image*, on a loop device.
//!
//! The node's mount is in no namespace, and each container mounts the device itself. The kernel frees the device with the last of
//! them, so a killed node leaves nothing to clean up.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::fs::{
    FallocateFlags, IFlags, fallocate, fstatvfs, ioctl_getflags, ioctl_setflags, major, minor,
};
use rustix::mount::{UnmountFlags, unmount};

use super::DATA_DIR;
use super::tree::Tree;
use crate::error::Context;
use crate::runtime::on_own_thread;
use crate::{VolumeDevice, init, wait};

/// A mounted image. Functions with a `lock` pass that file to the programs that they run, which may outlive the node.
#[derive(Debug)]
pub struct FileSystem {
    root: Tree,
    image: PathBuf,
    image_inode: u64,
    device: PathBuf,
    device_number: u64,
}

/// A file next to the data that occupies all disk space beyond the volume's size.
const BALLAST: &str = "ballast";
const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
/// Where the superblock has the number of blocks.
const BLOCK_COUNT_OFFSET: u64 = 1028;
/// An image exceeds its volume's size by `1 / OVERHEAD_PART` plus `OVERHEAD_MB`, for inodes (3%), the journal (2%) and
/// ext4's reserve (2%).
const OVERHEAD_PART: u64 = 12;
const OVERHEAD_MB: u64 = 8;
/// The unmount of the last container writes its cached files first.
const DETACH_TIMEOUT: Duration = Duration::from_secs(30);
/// Zeroing inode tables would punch holes into the image and release reserved disk space.
const MOUNT_OPTIONS: &str = "loop,nodev,nosuid,noatime,noinit_itable";
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

impl FileSystem {
    /// Checks that this machine supports volumes. The error names the missing requirement.
    pub fn check_machine() -> io::Result<()> {
        if !Path::new("/dev/loop-control").exists() {
            return Err(io::Error::other(
                "/dev/loop-control is missing: volumes of the native runtime need loop devices",
            ));
        }
        ["mkfs.ext4", "losetup"]
            .into_iter()
            .try_for_each(|name| find(name).map(drop))
    }

    /// Returns the image size needed for a volume of `size_mb`.
    pub fn image_bytes(size_mb: u32) -> u64 {
        let size_mb = u64::from(size_mb);
        (size_mb + size_mb / OVERHEAD_PART + OVERHEAD_MB) * MIB
    }

    /// Returns the size in bytes of the largest volume whose image fits in `room_bytes`.
    pub fn size_within(room_bytes: u64) -> u64 {
        room_bytes.saturating_sub(OVERHEAD_MB * MIB) / (OVERHEAD_PART + 1) * OVERHEAD_PART
    }

    /// Writes and mounts a new image. [`FileSystem::limit`] must follow once it has its content.
    pub fn create(image: &Path, size_mb: u32, lock: &File) -> io::Result<Self> {
        let file = File::create_new(image)?;
        // With copy-on-write, each overwrite needs new disk space, so Btrfs would not honour the reservation. Other file
        // systems reject or ignore the flag.
        let _ = disable_copy_on_write(&file);
        reserve(&file, size_mb)?;
        let options = format!(
            "-q -F -m 0 -b {BLOCK_BYTES} -i 8192 -I 256 -e remount-ro -J size={} -E nodiscard,lazy_itable_init=1,lazy_journal_init=1",
            (size_mb / 64).clamp(4, 256)
        );
        run("mkfs.ext4", &options, &[image], lock)?;
        // Formatting may have punched holes into the image.
        reserve(&file, size_mb)?;
        let mounted = Self::attach(image, lock)?;
        fs::create_dir(mounted.root.path().join(DATA_DIR))?;
        Ok(mounted)
    }

    /// Mounts an image, through the loop device that it has already, if any.
    pub fn mount(image: &Path, is_in_use: bool, lock: &File) -> io::Result<Self> {
        if !image.try_exists()? {
            return Err(io::Error::other(format!("{} is missing", image.display())));
        }
        if !is_attached(image, lock)? {
            if is_in_use {
                // A second device would destroy the file system.
                return Err(io::Error::other(
                    "the volume is in use by a container, but its loop device was not found",
                ));
            }
            repair(image, "-p", lock)?;
        }
        // The kernel may be freeing the device just now.
        Self::attach(image, lock).or_else(|_| Self::attach(image, lock))
    }

    /// Enlarges an image once all its mounts are gone.
    pub fn grow(image: &Path, size_mb: u32, lock: &File) -> io::Result<()> {
        wait::until(DETACH_TIMEOUT, || Ok(!is_attached(image, lock)?))?;
        repair(image, "-f -p", lock)?;
        let file = File::options().read(true).write(true).open(image)?;
        let mut blocks = [0; 4];
        file.read_exact_at(&mut blocks, BLOCK_COUNT_OFFSET)?;
        if let Err(error) = reserve(&file, size_mb) {
            file.set_len(u64::from(u32::from_le_bytes(blocks)) * BLOCK_BYTES)?;
            return Err(error);
        }
        run("resize2fs", "-f", &[image], lock)?;
        reserve(&file, size_mb)
    }

    /// Limits the capacity to exactly `size_mb` of content, and flushes all files.
    pub fn limit(&self, size_mb: u32) -> io::Result<()> {
        let ballast = File::create(self.root.path().join(BALLAST))?;
        self.root.sync()?;
        let wanted = (u64::from(size_mb) * MIB).saturating_sub(self.used_bytes()?);
        let free = fstatvfs(&self.root.0)?.f_bavail * BLOCK_BYTES;
        if free > wanted {
            match fallocate(&ballast, FallocateFlags::empty(), 0, free - wanted) {
                // On a full volume, there is no space for the ballast file's own index.
                Err(error) if error.kind() == ErrorKind::StorageFull => {}
                outcome => outcome?,
            }
        }
        self.root.sync()
    }

    /// Whether its image is still in place, and no error has made it read-only.
    pub fn is_intact(&self) -> bool {
        self.has_image() && self.open_for_writing().is_ok()
    }

    /// Whether its image is still in place. Otherwise the data lasts only until the last unmount.
    pub fn has_image(&self) -> bool {
        self.image
            .metadata()
            .is_ok_and(|image| image.ino() == self.image_inode)
    }

    /// Whether it rejects writes, as ext4 does after an error.
    pub fn is_read_only(&self) -> bool {
        self.open_for_writing()
            .is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem)
    }

    fn open_for_writing(&self) -> io::Result<File> {
        File::options()
            .write(true)
            .open(self.root.path().join(BALLAST))
    }

    /// Returns the disk space used by the volume's files.
    pub fn used_bytes(&self) -> io::Result<u64> {
        let usage = fstatvfs(&self.root.0)?;
        let ballast = self
            .root
            .path()
            .join(BALLAST)
            .metadata()
            .map_or(0, |file| file.len());
        Ok(((usage.f_blocks - usage.f_bfree) * BLOCK_BYTES).saturating_sub(ballast))
    }

    /// Returns the number of used inodes, and the total.
    pub fn inodes(&self) -> io::Result<(u64, u64)> {
        let usage = fstatvfs(&self.root.0)?;
        Ok((usage.f_files.saturating_sub(usage.f_ffree), usage.f_files))
    }

    /// Opens the directory that is mounted in containers.
    pub fn data(&self) -> io::Result<Tree> {
        self.root.dir(Path::new(DATA_DIR))
    }

    /// Copies content and attributes into the empty data directory. No container may be using `source`.
    pub fn copy_from(&self, source: &Tree, lock: &File) -> io::Result<()> {
        let target = self.root.path().join(DATA_DIR);
        run("cp", "-a -T", &[&source.path(), &target], lock).map(drop)
    }

    /// Flushes the file system and makes a reflink copy of its image. Fails immediately unless the host file system
    /// supports reflinks, as XFS and Btrfs do.
    pub fn clone_image(&self, to: &Path) -> io::Result<()> {
        self.root.sync()?;
        let image = File::open(&self.image)?;
        let clone = File::create_new(to)?;
        // Btrfs clones only between files that agree on this flag.
        if ioctl_getflags(&image).is_ok_and(|flags| flags.contains(IFlags::NOCOW)) {
            disable_copy_on_write(&clone)?;
        }
        Ok(rustix::fs::ioctl_ficlone(clone, image)?)
    }

    /// Describes the device for a container to mount at `target`. Valid only while this file system is mounted.
    pub fn device(&self, target: &str) -> VolumeDevice {
        VolumeDevice {
            path: self.device.clone(),
            number: self.device_number,
            target: target.to_owned(),
        }
    }

    fn attach(image: &Path, lock: &File) -> io::Result<Self> {
        let dir = support::files::parent(image);
        let mounted = on_own_thread(|| {
            init::enter_namespace()?;
            // BusyBox, whose mount would attach the image twice, refuses long options.
            let options = format!("--no-mtab --types ext4 --options {MOUNT_OPTIONS}");
            run("mount", &options, &[image, dir], lock).context("mounting the volume")?;
            let root = Tree::open(dir).context("opening the volume's root directory")?;
            unmount(dir, UnmountFlags::DETACH).context("detaching the volume's mount")?;
            Ok(root)
        });
        let root = mounted.map_err(io::Error::other)?;
        let device_number = root.path().metadata()?.dev();
        let link = fs::read_link(format!(
            "/sys/dev/block/{}:{}",
            major(device_number),
            minor(device_number)
        ))?;
        let device = Path::new("/dev").join(link.file_name().unwrap_or_default());
        // Otherwise each page is cached twice. Not every file system can do it.
        let _ = run("losetup", "--direct-io=on", &[&device], lock);
        Ok(Self {
            root,
            image: image.to_owned(),
            image_inode: image.metadata()?.ino(),
            device,
            device_number,
        })
    }
}

/// Takes effect only while the file is empty.
fn disable_copy_on_write(file: &File) -> io::Result<()> {
    Ok(ioctl_setflags(file, ioctl_getflags(file)? | IFlags::NOCOW)?)
}

fn reserve(image: &File, size_mb: u32) -> io::Result<()> {
    fallocate(
        image,
        FallocateFlags::empty(),
        0,
        FileSystem::image_bytes(size_mb),
    )
    .map_err(|error| io::Error::other(format!("reserving disk space in node.data_dir: {error}")))?;
    image.sync_all()
}

fn is_attached(image: &Path, lock: &File) -> io::Result<bool> {
    Ok(!run("losetup", "--associated", &[image], lock)?
        .stdout
        .is_empty())
}

fn repair(image: &Path, options: &str, lock: &File) -> io::Result<()> {
    let output = output_of("e2fsck", options, &[image], lock)?;
    match output.status.code() {
        // Exit codes 1 to 3 mean that all errors were corrected.
        Some(0..=3) => Ok(()),
        _ => Err(failure("e2fsck", &output)),
    }
}

fn run(name: &str, options: &str, paths: &[&Path], lock: &File) -> io::Result<Output> {
    let output = output_of(name, options, paths, lock)?;
    if output.status.success() {
        Ok(output)
    } else {
        Err(failure(name, &output))
    }
}

fn output_of(name: &str, options: &str, paths: &[&Path], lock: &File) -> io::Result<Output> {
    let mut command = Command::new(find(name)?);
    command.args(options.split(' ')).args(paths).env_clear();
    // Ctrl-C must not interrupt a change of the file system.
    command.stdin(lock.try_clone()?).process_group(0).output()
}

fn failure(name: &str, output: &Output) -> io::Error {
    let text = String::from_utf8_lossy(if output.stderr.is_empty() {
        &output.stdout
    } else {
        &output.stderr
    });
    let kind = if text.contains("No space left") {
        ErrorKind::StorageFull
    } else {
        ErrorKind::Other
    };
    let lines: Vec<_> = text.trim().lines().take(3).collect();
    io::Error::new(kind, format!("{name} failed: {}", lines.join(" ")))
}

fn find(name: &str) -> io::Result<PathBuf> {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let dirs = [OsStr::new(SYSTEM_PATH), &own]
        .into_iter()
        .flat_map(std::env::split_paths);
    dirs.map(|dir| dir.join(name)).find(|path| path.is_file()).ok_or_else(|| {
        io::Error::other(format!("{name} was not found: volumes of the native runtime need the packages e2fsprogs and mount"))
    })
}
