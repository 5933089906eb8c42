//! Packs an unpacked layer into a tar archive, which unpacks to the same files.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{lgetxattr, llistxattr};
use tar::{Builder, EntryType, Header};

use super::attributes::{ATTRIBUTE_BYTES_MAX, is_kept};
use super::{OPAQUE, OPAQUE_ATTRIBUTE, WHITEOUT};

pub(crate) fn pack(root: &Path, to: impl Write) -> io::Result<()> {
    let mut packer = Packer {
        archive: Builder::new(to),
        linked: HashMap::new(),
        buffer: vec![0; ATTRIBUTE_BYTES_MAX],
    };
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
    packer.archive.into_inner()?.flush()
}

struct Packer<W: Write> {
    archive: Builder<W>,
    /// The first path seen for each inode with several hard links.
    linked: HashMap<u64, PathBuf>,
    buffer: Vec<u8>,
}

impl<W: Write> Packer<W> {
    fn add(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        let kind = metadata.file_type();
        if kind.is_char_device() {
            let deleted = name.file_name().unwrap_or_default().as_bytes();
            return self.add_whiteout(name.parent().unwrap_or(name), deleted, metadata);
        }
        if !kind.is_dir() && metadata.nlink() > 1 {
            if let Some(first) = self.linked.get(&metadata.ino()) {
                let mut header = header(EntryType::Link, metadata);
                return self.archive.append_link(&mut header, name, first);
            }
            self.linked.insert(metadata.ino(), name.to_owned());
        }
        let is_opaque = self.add_attributes(path)?;
        if kind.is_symlink() {
            let mut header = header(EntryType::Symlink, metadata);
            return self
                .archive
                .append_link(&mut header, name, fs::read_link(path)?);
        }
        if kind.is_file() {
            let mut header = header(EntryType::Regular, metadata);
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
        self.archive
            .append_data(&mut header(kind, metadata), name, io::empty())?;
        if is_opaque {
            self.add_whiteout(name, OPAQUE, metadata)?;
        }
        Ok(())
    }

    fn add_whiteout(&mut self, dir: &Path, deleted: &[u8], metadata: &Metadata) -> io::Result<()> {
        let marker = dir.join(OsStr::from_bytes(&[WHITEOUT, deleted].concat()));
        let mut header = header(EntryType::Regular, metadata);
        self.archive.append_data(&mut header, marker, io::empty())
    }

    /// Writes the extended attributes of the next entry. Returns whether it hides the directories below it.
    fn add_attributes(&mut self, path: &Path) -> io::Result<bool> {
        let len = llistxattr(path, &mut self.buffer[..])?;
        let list = String::from_utf8_lossy(&self.buffer[..len]).into_owned();
        let mut records = Vec::new();
        for name in list.split('\0').filter(|name| is_kept(name)) {
            let len = lgetxattr(path, name, &mut self.buffer[..])?;
            records.push((format!("SCHILY.xattr.{name}"), self.buffer[..len].to_vec()));
        }
        let records = records
            .iter()
            .map(|(key, value)| (key.as_str(), &value[..]));
        self.archive.append_pax_extensions(records)?;
        Ok(list.split('\0').any(|name| name == OPAQUE_ATTRIBUTE))
    }
}

fn header(kind: EntryType, metadata: &Metadata) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
    header
}
