//! Reads the archive of a volume.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, mkfifoat};
use tar::{Archive, Entry, EntryType};

use super::attributes::Attributes;
use super::changes;
use super::listing::set_access;
use super::tree::{Owners, Tree};

/// Visits each entry but devices, with its path and the target of a link. Paths, also those of hard links, begin with `.` and have
/// no `..`. Fails if the archive lacks its end.
pub fn read_archive<R: Read>(
    input: R,
    mut visit: impl FnMut(&mut Entry<'_, R>, &Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let mut archive = Archive::new(input);
    archive.set_overwrite(false);
    archive.set_preserve_mtime(false);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = relative(&entry.path()?)?;
        let mut target = entry.link_name()?.unwrap_or_default().into_owned();
        match entry.header().entry_type() {
            EntryType::Char | EntryType::Block | EntryType::XGlobalHeader => continue,
            EntryType::Directory => {}
            _ if path == Path::new(".") => return Err(ErrorKind::NotADirectory.into()),
            EntryType::Link => target = relative(&target)?,
            _ => {}
        }
        visit(&mut entry, &path, &target).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("at {path:?}: {}", support::root_cause(&error)),
            )
        })?;
    }
    // The first of the two empty blocks was read.
    if io::copy(&mut archive.into_inner(), &mut io::sink())? < 512 {
        return Err(io::Error::other("the archive is truncated"));
    }
    Ok(())
}

/// Unpacks an archive with up to `bytes_max` of content, or the stream of a move, into an empty tree and flushes it. No
/// container may be using the tree.
pub fn unpack(mut input: impl Read, tree: &Tree, owners: Owners, bytes_max: u64) -> io::Result<()> {
    let mut start = Vec::new();
    input
        .by_ref()
        .take(changes::MAGIC.len() as u64)
        .read_to_end(&mut start)?;
    if start != changes::MAGIC {
        unpack_entries(start.as_slice().chain(input), tree, owners, bytes_max, None)?;
        return tree.sync();
    }
    let staging = relative(Path::new(&changes::receive(&mut input, tree)?))?;
    unpack_entries(input, tree, owners, bytes_max, Some(&staging))?;
    let root = Attributes::of_file(&tree.path(), &tree.path().metadata()?)?;
    fs::remove_dir_all(tree.locate(&staging)?.1)?;
    root.apply(&tree.path(), owners)?;
    tree.sync()
}

/// A link into the directory `staging` is the first name of a file, and so has its attributes.
fn unpack_entries(
    input: impl Read,
    tree: &Tree,
    owners: Owners,
    mut bytes_max: u64,
    staging: Option<&Path>,
) -> io::Result<()> {
    // The directories above the current entry. Each gets its attributes after its last entry, because new entries would change
    // its time and inherit its default ACL.
    let mut open_dirs: Vec<(PathBuf, Attributes)> = Vec::new();
    let close = |(dir, attributes): (PathBuf, Attributes)| {
        attributes.apply(&tree.dir(&dir)?.path(), owners)
    };
    read_archive(input, |entry, path, target| {
        while let Some(dir) = open_dirs.pop_if(|(dir, _)| !path.starts_with(dir)) {
            close(dir)?;
        }
        let header = entry.header().clone();
        let attributes = Attributes::of_entry(entry)?;
        let (_parent, located) = tree.locate(path)?;
        match header.entry_type() {
            EntryType::Directory => {
                if path != Path::new(".") {
                    fs::create_dir(&located)?;
                }
            }
            EntryType::Link => {
                let (_parent, original) = tree.locate(target)?;
                fs::hard_link(original, &located)?;
                if staging.is_none_or(|staging| !target.starts_with(staging)) {
                    return Ok(());
                }
            }
            EntryType::Symlink => symlink(target, &located)?,
            EntryType::Fifo => mkfifoat(CWD, &located, Mode::empty())?,
            kind => {
                let bytes = if kind.is_gnu_sparse() {
                    header.entry_size()?
                } else {
                    entry.size()
                };
                bytes_max = bytes_max.checked_sub(bytes).ok_or(ErrorKind::StorageFull)?;
                entry.unpack(&located)?;
            }
        }
        if header.entry_type().is_dir() {
            open_dirs.push((path.to_owned(), attributes));
        } else {
            attributes.apply(&located, owners)?;
        }
        let id = |id: u64| u32::try_from(id).map_err(io::Error::other);
        set_access(
            &located,
            owners,
            (id(header.uid()?)?, id(header.gid()?)?),
            header.mode()?,
        )
    })?;
    open_dirs.into_iter().try_for_each(close)
}

fn relative(path: &Path) -> io::Result<PathBuf> {
    let mut relative = PathBuf::from(".");
    for part in path.components() {
        match part {
            Component::Normal(name) => relative.push(name),
            Component::ParentDir => {
                return Err(io::Error::other(format!(
                    "the archive has the path {path:?}, expected one without \"..\""
                )));
            }
            _ => {}
        }
    }
    Ok(relative)
}
