//! Populates a new engine volume.

use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use container::init::resolve_owner;
use container::volume::{Attributes, Owners, Unpacker, append_header, pad, read_archive, unpack};
use futures_util::{StreamExt, stream};
use protocol::Function;
use providers::DiskArchive;
use tar::{EntryType, Header};

use super::helper::{DISK_DIR, Helper};
use super::named;
use crate::containers::volumes::store::DiskLock;
use crate::containers::volumes::stream::{ArchiveReader, written_by};
use crate::docker::{Docker, image, now_seconds};

const TEXT_BYTES_MAX: u64 = 4 << 20;
const END_OF_ARCHIVE: [u8; 1024] = [0; 1024];

pub(super) async fn from_image(
    docker: &Docker,
    lock: &DiskLock,
    size_mb: u32,
    function: &Function,
    path: &str,
) -> io::Result<()> {
    let helper = open_image(docker, function).await?;
    let mut archive = helper.download(&format!("{path}/.")).await?;
    let archive = match archive.next().await {
        Some(Err(error)) if error.kind() == ErrorKind::NotFound => {
            empty_directory(docker, &helper, function).await?
        }
        first => stream::iter(first).chain(archive).boxed(),
    };
    from_archive(docker, lock, size_mb, archive).await
}

/// Creates a container through which the files of a function's image can be read.
pub(super) async fn open_image(docker: &Docker, function: &Function) -> io::Result<Helper> {
    let (image, _) = Box::pin(image::ensure(docker, function))
        .await
        .map_err(io::Error::other)?;
    Helper::create(docker, &image, Vec::new()).await
}

pub(super) async fn from_archive(
    docker: &Docker,
    lock: &DiskLock,
    size_mb: u32,
    archive: DiskArchive,
) -> io::Result<()> {
    let store = &docker.shared.disks;
    let input = ArchiveReader::new(archive);
    let bytes_max = u64::from(size_mb) << 20;
    if let Some(tree) = named::locate(docker, &lock.disk).await? {
        return store
            .with_lock(lock, move |_| {
                unpack(input, &tree, Owners::Plain, bytes_max)
            })
            .await;
    }
    let helper = Helper::of_disk(docker, &lock.disk).await?;
    helper
        .upload(written_by(&store.tasks, move |out| {
            rewrite(input, out, bytes_max)
        }))
        .await
}

/// Validates an archive and moves its entries under [`DISK_DIR`], because the engine ignores the owner and mode of `.`.
/// Also expands sparse files, which the engine does not support.
fn rewrite(input: ArchiveReader, out: &mut dyn Write, mut bytes_max: u64) -> io::Result<()> {
    let moved = |path: &Path| -> PathBuf { Path::new(DISK_DIR).join(path).components().collect() };
    // The directories above the current entry. The engine would follow a link in their place.
    let mut parents = vec![PathBuf::new(), PathBuf::from(".")];
    read_archive(input, |entry, path, target| {
        parents.retain(|dir| path.starts_with(dir) && path != dir);
        if parents.last().map(PathBuf::as_path) != path.parent() {
            return Err(io::Error::other(
                "the entry does not follow its parent directory in the archive",
            ));
        }
        Attributes::of_entry(entry)?.append(out, Unpacker::Engine)?;
        let old = entry.header();
        let size = entry.size();
        let kind = old.entry_type();
        parents.extend(kind.is_dir().then(|| path.to_owned()));
        bytes_max = bytes_max.checked_sub(size).ok_or(ErrorKind::StorageFull)?;
        let mut header = new_header(old.uid()?, old.gid()?, old.mode()?, old.mtime()?);
        header.set_entry_type(if kind.is_gnu_sparse() {
            EntryType::Regular
        } else {
            kind
        });
        header.set_size(size);
        let target = if kind.is_hard_link() {
            moved(target)
        } else {
            target.to_owned()
        };
        append_header(out, header, &moved(path), &target)?;
        io::copy(entry, out)?;
        pad(out, size)
    })?;
    out.write_all(&END_OF_ARCHIVE)
}

/// The user and group IDs with which a function's program starts.
pub(super) async fn user_in(
    docker: &Docker,
    image: &Helper,
    function: &Function,
) -> io::Result<(u32, u32)> {
    let config = docker.shared.engine.inspect(&image.name).await?.config;
    let user = function
        .user()
        .map(str::to_owned)
        .or_else(|| config?.user)
        .unwrap_or_default();
    let passwd = image.download("/etc/passwd").await?;
    let groups = image.download("/etc/group").await?;
    let resolved = docker
        .shared
        .setup
        .tasks
        .spawn_blocking(move || resolve_owner(&user, &read_text(passwd), &read_text(groups)));
    resolved.await?.map_err(io::Error::other)
}

/// The archive of a directory that belongs to the user of a function.
async fn empty_directory(
    docker: &Docker,
    image: &Helper,
    function: &Function,
) -> io::Result<DiskArchive> {
    let (uid, gid) = user_in(docker, image, function).await?;
    Ok(written_by(&docker.shared.setup.tasks, move |out| {
        let mut header = new_header(uid.into(), gid.into(), 0o755, now_seconds());
        header.set_entry_type(EntryType::Directory);
        append_header(out, header, Path::new("./"), Path::new(""))?;
        out.write_all(&END_OF_ARCHIVE)
    }))
}

/// The content of the archive of a file; empty if the image lacks it.
fn read_text(archive: DiskArchive) -> String {
    let input = ArchiveReader::new(archive).take(TEXT_BYTES_MAX);
    let mut bytes = Vec::new();
    let _ = read_archive(input, |entry, _, _| entry.read_to_end(&mut bytes).map(drop));
    String::from_utf8_lossy(&bytes).into_owned()
}

fn new_header(uid: u64, gid: u64, mode: u32, mtime: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_uid(uid);
    header.set_gid(gid);
    header.set_mode(mode);
    header.set_mtime(mtime);
    header.set_size(0);
    header
}
