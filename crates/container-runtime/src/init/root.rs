//! The root file system of a container: the layers of its image below a writable one.

use std::env::set_current_dir;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, unmount};

use super::kernel_mounts::MOUNT_POINTS;
use super::mount::{self, DATA, READ_ONLY_DATA};
use super::volumes::Volumes;
use crate::channel::{Mount, Prepare};
use crate::error::Context;
use crate::id_map::ROOT_ID;
use crate::network::resolver::RESOLV_CONF_COPY;
use crate::{Error, Program, WritablePaths};

/// Subdirectories of the container's directory: the root mount point, the writable layer, and the overlayfs work
/// directory.
pub(super) const ROOT: &str = "root";
pub(crate) const UPPER: &str = "upper";
const WORK: &str = "work";
/// A link to `/proc/self/fd` beside them.
const DESCRIPTORS: &str = "fd";

/// Creates the writable layer in the working directory. Its entries hide those of the image, symbolic links included.
pub(super) fn create_writable_layer(request: &Prepare) -> io::Result<()> {
    [ROOT, UPPER, WORK].iter().try_for_each(fs::create_dir)?;
    symlink("/proc/self/fd", DESCRIPTORS)?;
    let upper = Path::new(UPPER);
    for name in MOUNT_POINTS.into_iter().chain(["etc"]) {
        fs::create_dir(upper.join(name))?;
    }
    fs::write(
        upper.join("etc/hostname"),
        format!("{}\n", request.hostname),
    )?;
    fs::write(upper.join("etc/hosts"), &request.hosts)?;
    fs::write(upper.join("etc/resolv.conf"), &request.resolv_conf)?;
    fs::write(RESOLV_CONF_COPY, &request.resolv_conf)?;
    symlink("/proc/mounts", upper.join("etc/mtab"))
}

/// Gives the writable layer to the root of a user namespace.
pub(super) fn shift_writable_layer() -> io::Result<()> {
    lchown(UPPER, Some(ROOT_ID), Some(ROOT_ID))?;
    shift_directory(&Path::new(UPPER).join("etc"))
}

/// Gives a directory and its entries to the root of a user namespace.
pub(super) fn shift_directory(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        lchown(entry?.path(), Some(ROOT_ID), Some(ROOT_ID))?;
    }
    lchown(dir, Some(ROOT_ID), Some(ROOT_ID))
}

/// Mounts the layers, lowest first, and makes them the root. The machine's files are out of reach afterwards.
pub(super) fn enter(request: &Mount) -> Result<(), Error> {
    inherit_etc(&request.layers).context("setting the owner and mode of /etc")?;
    if let Err(error) = mount_overlay(request) {
        return match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::NODEV) => Err(Error::Unsupported(format!(
                "overlayfs cannot be mounted in node.data_dir ({error}): it needs Linux 5.10 or later, and a file system \
                 such as ext4, XFS or Btrfs, not NFS or another overlay"
            ))),
            _ => Err(error).context("mounting the layers of the image"),
        };
    }
    set_current_dir(ROOT).context("entering the root")?;
    // This stacks the old root on the new one, which then needs no directory for it: see pivot_root(2).
    rustix::process::pivot_root(".", ".").context("changing the root")?;
    unmount(".", UnmountFlags::DETACH).context("detaching the machine's root")?;
    set_current_dir("/").context("entering the root")
}

/// Gives `/etc` of the writable layer, which was created before the image was known, the owner and mode of the image's.
fn inherit_etc(layers: &[PathBuf]) -> io::Result<()> {
    let mut highest_first = layers.iter().rev();
    let found = highest_first.find_map(|layer| fs::symlink_metadata(layer.join("etc")).ok());
    let Some(of_image) = found.filter(fs::Metadata::is_dir) else {
        return Ok(());
    };
    let etc = Path::new(UPPER).join("etc");
    chown(&etc, Some(of_image.uid()), Some(of_image.gid()))?;
    fs::set_permissions(etc, of_image.permissions())
}

fn mount_overlay(request: &Mount) -> io::Result<()> {
    let layers = &request.layers;
    // overlayfs takes the highest layer first, and refuses one that is repeated.
    let mut lower = Vec::new();
    for (index, layer) in layers.iter().enumerate().rev() {
        if !layers[index + 1..].contains(layer) {
            lower.push(File::open(layer)?);
        }
    }
    // Mount options must fit in 4 KiB, and layer paths may contain option separators, so refer to layers by
    // descriptor.
    let path = |layer: &File| format!("{DESCRIPTORS}/{}", layer.as_raw_fd());
    let paths = lower.iter().map(path).collect::<Vec<_>>().join(":");
    // Without `volatile`, the end of each container would flush the whole disk.
    let mut options =
        format!("lowerdir={paths},upperdir={UPPER},workdir={WORK},index=off,volatile");
    if request.has_user_namespace {
        options.push_str(",metacopy=on");
    }
    mount::file_system("overlay", ROOT, MountFlags::NODEV, &options)
}

/// Adds what depends on the program.
pub(super) fn complete(program: &Program, volumes: &Volumes) -> Result<(), Error> {
    let dir = Path::new("/").join(&program.working_dir);
    if let Some(writable) = &program.read_only_root {
        mount_writable(writable, &program.volumes)
            .context("mounting /tmp and the volumes of the image")?;
    } else {
        // The image may have a file in such a place. Its program can still run, and reports the path if it needs it.
        if program.needs_tmp {
            let _ = open_tmp_to_all();
        }
        for volume in &program.volumes {
            let _ = fs::create_dir_all(volume);
        }
    }
    volumes.attach()?;
    fs::create_dir_all(&dir).context(format_args!(
        "creating the working directory {}",
        dir.display()
    ))?;
    if !program.secret_files.is_empty() {
        mount_secrets(program).context(format_args!("writing {}", program.secrets_dir))?;
    }
    // A secret file inside a volume leaves an empty file there, as its mount point.
    for (name, path) in &program.secret_mounts {
        let source = Path::new(&program.secrets_dir).join(name);
        mount_file(&source, Path::new(path))
            .context(format_args!("mounting the secret file {path}"))?;
    }
    if program.read_only_root.is_some() {
        mount::set_flags("/", MountFlags::RDONLY | MountFlags::NODEV)
            .context("making the root read-only")?;
    }
    set_current_dir(&dir).context("entering the working directory")
}

fn open_tmp_to_all() -> io::Result<()> {
    fs::create_dir_all("/tmp")?;
    if fs::metadata("/tmp")?.mode() & 0o777 != 0o777 {
        fs::set_permissions("/tmp", Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

fn mount_writable(writable: &WritablePaths, volumes: &[String]) -> io::Result<()> {
    // Programs may run from there, because libraries unpack native code to it.
    let options = format!("mode=1777,size={}", writable.tmp_bytes);
    mount::file_system(
        "tmpfs",
        "/tmp",
        MountFlags::NODEV | MountFlags::NOSUID,
        &options,
    )?;
    for volume in volumes {
        fs::create_dir_all(volume)?;
        if fs::canonicalize(volume)? != Path::new("/") {
            mount_bind(volume, volume)?;
        }
    }
    Ok(())
}

fn mount_file(source: &Path, target: &Path) -> io::Result<()> {
    if !target.exists() {
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        fs::File::create(target)?;
    }
    mount::bind(source, target, READ_ONLY_DATA)
}

fn mount_secrets(program: &Program) -> io::Result<()> {
    let dir = &program.secrets_dir;
    mount::file_system("tmpfs", dir, DATA, "mode=755")?;
    for (name, content) in &program.secret_files {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o444);
        options
            .open(Path::new(dir).join(name))?
            .write_all(content)?;
    }
    mount::set_flags(dir, READ_ONLY_DATA)
}
