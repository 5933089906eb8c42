//! Builds an overlayfs lower directory that changes the owners of a layer's files without copying their content.
//!
//! The directory is mounted directly above its layer. It holds sparse files, marked so that overlayfs with
//! `metacopy=on` reads their content from the layer. Whiteouts and opaque directories stay in the layer, where they
//! hide only what is below both.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, fsetxattr, mknodat};
use tar::EntryType;

use super::attributes::{ATTRIBUTE_BYTES_MAX, Attributes};

/// Converts between the user and group IDs of an image and the host's IDs.
pub type OwnerMap = fn(u32) -> u32;

const METACOPY_ATTRIBUTE: &str = "trusted.overlay.metacopy";

/// Creates the directory `shifted` for an unpacked layer. No link is followed.
pub(crate) fn shift(layer: &Path, shifted: &Path, map: OwnerMap) -> io::Result<()> {
    let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
    // The first path seen for each inode with several hard links.
    let mut linked: HashMap<u64, PathBuf> = HashMap::new();
    fs::create_dir(shifted)?;
    let mut pending = vec![(layer.to_owned(), shifted.to_owned())];
    while let Some((source, target)) = pending.pop() {
        for entry in fs::read_dir(&source)? {
            let entry = entry?;
            let source = entry.path();
            let target = target.join(entry.file_name());
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                fs::create_dir(&target)?;
                pending.push((source, target));
            } else if let Some(first) = linked.get(&metadata.ino()) {
                fs::hard_link(first, target)?;
            } else if !metadata.file_type().is_char_device() {
                let kind = create_file(&source, &target, &metadata)?;
                Attributes::shifted(&source, &metadata, map, &mut buffer)?.apply(&target, kind)?;
                if metadata.nlink() > 1 {
                    linked.insert(metadata.ino(), target);
                }
            }
        }
        // Last, because each new entry changes the time of its directory.
        Attributes::shifted(&source, &source.symlink_metadata()?, map, &mut buffer)?
            .apply(&target, EntryType::Directory)?;
    }
    Ok(())
}

fn create_file(source: &Path, target: &Path, metadata: &Metadata) -> io::Result<EntryType> {
    if metadata.is_symlink() {
        symlink(fs::read_link(source)?, target)?;
        return Ok(EntryType::Symlink);
    }
    if metadata.file_type().is_fifo() {
        mknodat(CWD, target, FileType::Fifo, Mode::empty(), 0)?;
        return Ok(EntryType::Fifo);
    }
    let file = File::create_new(target)?;
    file.set_len(metadata.len())?;
    fsetxattr(file, METACOPY_ATTRIBUTE, b"", XattrFlags::empty())?;
    Ok(EntryType::Regular)
}
