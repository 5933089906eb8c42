//! Restores the owner and mode of implied directories, which appear in a layer's paths but have no tar entry. They must
//! inherit both from the layers below.
//!
//! overlayfs shows the topmost copy of a directory. That copy cannot be changed, because images with different lower
//! layers share it. Instead, a correction layer that contains only directories is added to the image.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};

use super::OPAQUE_ATTRIBUTE;
use crate::Error;
use crate::budget::Budget;

/// Builds the correction layer's archive for `layers`, given highest first. Returns `None` if no correction is needed.
pub(crate) fn correction(layers: &[PathBuf], budget: &Budget) -> Result<Option<Vec<u8>>, Error> {
    let mut directories = Vec::new();
    find_corrections(layers, Path::new(""), &mut directories, budget)?;
    if directories.is_empty() {
        return Ok(None);
    }
    let mut archive = tar::Builder::new(Vec::new());
    for (path, metadata) in directories {
        let (uid, gid, mode) = owner_and_mode(&metadata);
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Directory);
        header.set_size(0);
        header.set_uid(uid.into());
        header.set_gid(gid.into());
        header.set_mode(mode);
        header.set_mtime(metadata.mtime().max(0).cast_unsigned());
        archive.append_data(&mut header, path, io::empty())?;
    }
    Ok(Some(archive.into_inner()?))
}

/// Adds the directories below `inside` that overlayfs would show wrongly, each after its parents. `parents` are the copies of
/// `inside` that overlayfs merges, highest first. No link is followed.
fn find_corrections(
    parents: &[PathBuf],
    inside: &Path,
    found: &mut Vec<(PathBuf, Metadata)>,
    budget: &Budget,
) -> Result<(), Error> {
    let mut names = BTreeSet::new();
    // Entries that exist only in the lowest layer have nothing to inherit.
    for parent in parents.iter().rev().skip(1) {
        for entry in fs::read_dir(parent)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.insert(entry.file_name());
            }
        }
    }
    for name in names {
        let path = inside.join(&name);
        budget.spend(path.as_os_str().len() as u64)?;
        let (mut paths, copies) = copies_of(parents, &name)?;
        let Some(highest) = copies.first() else {
            continue;
        };
        let stated = copies.iter().find(|copy| !is_implied(copy));
        let stated = stated.unwrap_or(highest);
        let index = found.len();
        found.push((path.clone(), stated.clone()));
        if let Some(last) = paths.iter().position(|copy| is_opaque(copy)) {
            paths.truncate(last + 1);
        }
        find_corrections(&paths, &path, found, budget)?;
        let is_needed_as_parent = found.len() > index + 1;
        if !is_needed_as_parent && owner_and_mode(stated) == owner_and_mode(highest) {
            found.truncate(index);
        }
    }
    Ok(())
}

/// The directories with this name, down to the first file, link or whiteout in their place.
fn copies_of(parents: &[PathBuf], name: &OsStr) -> io::Result<(Vec<PathBuf>, Vec<Metadata>)> {
    let mut paths = Vec::new();
    let mut copies = Vec::new();
    for path in parents.iter().map(|parent| parent.join(name)) {
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => {
                paths.push(path);
                copies.push(metadata);
            }
            Ok(_) => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok((paths, copies))
}

/// Detects an implied directory by its fractional mtime. Any fraction counts, because stored layers may carry the time
/// at which they were unpacked.
fn is_implied(directory: &Metadata) -> bool {
    directory.mtime_nsec() != 0
}

fn is_opaque(directory: &Path) -> bool {
    let mut value = [0_u8; 1];
    rustix::fs::lgetxattr(directory, OPAQUE_ATTRIBUTE, &mut value).is_ok()
}

fn owner_and_mode(metadata: &Metadata) -> (u32, u32, u32) {
    (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
}
