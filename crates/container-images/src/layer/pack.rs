//! Packs an unpacked layer into a tar archive, which unpacks to the same files.

use std::collections::HashMap;
use std::convert::identity;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{lgetxattr, llistxattr};
use tar::{Builder, EntryType, Header};

use super::attributes::{ATTRIBUTE_BYTES_MAX, CAPABILITY, is_kept};
use super::shift::OwnerMap;
use super::{OPAQUE, OPAQUE_ATTRIBUTE, WHITEOUT};

pub(crate) fn pack(root: &Path, to: impl Write) -> io::Result<()> {
    let mut packer = Packer::new(to, identity);
    // Each directory comes before its entries.
    let mut pending = vec![PathBuf::new()];
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        let metadata = path.symlink_metadata()?;
        let is_root = name.as_os_str().is_empty();
        let entry_name = if is_root { Path::new(".") } else { &name };
        packer.add(&path, entry_name, &metadata)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(name.join(entry?.file_name()));
            }
        }
    }
    packer.finish()
}

/// Writes files to a layer's archive.
pub(super) struct Packer<W: Write> {
    archive: Builder<W>,
    owner_map: OwnerMap,
    /// The first path seen for each device and inode with several hard links.
    linked: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl<W: Write> Packer<W> {
    pub(super) fn new(to: W, owner_map: OwnerMap) -> Self {
        Self {
            archive: Builder::new(to),
            owner_map,
            linked: HashMap::new(),
            buffer: vec![0; ATTRIBUTE_BYTES_MAX],
        }
    }

    pub(super) fn finish(self) -> io::Result<()> {
        self.archive.into_inner()?.flush()
    }

    /// Adds the file at `path` as `name`. A directory is added without its entries.
    pub(super) fn add(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        let kind = metadata.file_type();
        if kind.is_char_device() {
            let deleted = name.file_name().unwrap_or_default().as_bytes();
            return self.add_whiteout(name.parent().unwrap_or(name), deleted, metadata);
        }
        if !kind.is_dir() && metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            if let Some(first) = self.linked.get(&inode) {
                let mut header = self.header(EntryType::Link, metadata);
                return self.archive.append_link(&mut header, name, first);
            }
            self.linked.insert(inode, name.to_owned());
        }
        let is_opaque = self.add_attributes(path)?;
        if kind.is_symlink() {
            let mut header = self.header(EntryType::Symlink, metadata);
            let target = fs::read_link(path)?;
            // `append_link` supports long targets, but rewrites short ones such as `a/./b`.
            return match header.set_link_name_literal(target.as_os_str().as_bytes()) {
                Ok(()) => self.archive.append_data(&mut header, name, io::empty()),
                Err(_) => self.archive.append_link(&mut header, name, target),
            };
        }
        if kind.is_file() {
            let mut header = self.header(EntryType::Regular, metadata);
            header.set_size(metadata.len());
            return self
                .archive
                .append_data(&mut header, name, File::open(path)?);
        }
        let kind = if kind.is_dir() {
            EntryType::Directory
        } else {
            EntryType::Fifo
        };
        let mut header = self.header(kind, metadata);
        self.archive.append_data(&mut header, name, io::empty())?;
        if is_opaque {
            self.add_whiteout(name, OPAQUE, metadata)?;
        }
        Ok(())
    }

    pub(super) fn add_whiteout(
        &mut self,
        dir: &Path,
        deleted: &[u8],
        metadata: &Metadata,
    ) -> io::Result<()> {
        let marker = dir.join(OsStr::from_bytes(&[WHITEOUT, deleted].concat()));
        let mut header = self.header(EntryType::Regular, metadata);
        self.archive.append_data(&mut header, marker, io::empty())
    }

    /// Writes the extended attributes of the next entry. Returns whether it hides the directories below it.
    fn add_attributes(&mut self, path: &Path) -> io::Result<bool> {
        let len = llistxattr(path, &mut self.buffer[..])?;
        let list = self.buffer[..len].to_vec();
        let names = list.split(|byte| *byte == 0);
        let mut names = names.filter_map(|name| str::from_utf8(name).ok());
        let mut records = Vec::new();
        // The key of a pax record is UTF-8, and ends at the first `=`.
        for name in names
            .clone()
            .filter(|name| is_kept(name) && !name.contains('='))
        {
            let len = lgetxattr(path, name, &mut self.buffer[..])?;
            let mut value = self.buffer[..len].to_vec();
            if name == CAPABILITY {
                remove_namespace(&mut value);
            }
            records.push((format!("SCHILY.xattr.{name}"), value));
        }
        let records = records
            .iter()
            .map(|(key, value)| (key.as_str(), &value[..]));
        self.archive.append_pax_extensions(records)?;
        Ok(names.any(|name| name == OPAQUE_ATTRIBUTE))
    }

    fn header(&self, kind: EntryType, metadata: &Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid((self.owner_map)(metadata.uid()).into());
        header.set_gid((self.owner_map)(metadata.gid()).into());
        header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
        header
    }
}

/// Converts file capabilities from revision 3 to revision 2. Revision 3 ends with the host ID of the root user who set
/// them, and is valid only in a user namespace with the same root.
fn remove_namespace(capabilities: &mut Vec<u8>) {
    const REVISION_2_BYTES: usize = 20;
    if let [_, _, _, revision @ 3, ..] = &mut capabilities[..] {
        *revision = 2;
        capabilities.truncate(REVISION_2_BYTES);
    }
}
