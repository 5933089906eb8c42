//! The files of an image archive. Their contents are concatenated into one temporary file, so untrusted names never
//! reach the file system.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use tar::EntryType;

use crate::budget::Budget;
use crate::digest::{Digest, HashingReader};
use crate::{Error, blob, manifest};

/// The list of files is held in memory. An archive has up to four for each layer, with names of about 80 bytes.
const FILES_MAX: usize = 20_000;
const NAME_BYTES_MAX: usize = 512;
const LINKS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Files {
    contents: Arc<File>,
    members: HashMap<PathBuf, Member>,
}

/// The configuration or a layer of an image, in a temporary file. Reading it blocks.
#[derive(Debug)]
pub struct Part {
    file: Arc<File>,
    offset: u64,
    end: u64,
}

impl Part {
    pub(crate) fn whole(file: File) -> io::Result<Self> {
        let end = file.metadata()?.len();
        Ok(Self {
            file: Arc::new(file),
            offset: 0,
            end,
        })
    }
}

impl Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.offset).unwrap_or(usize::MAX);
        let wanted = left.min(buffer.len());
        let len = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}

#[derive(Debug)]
enum Member {
    Content {
        offset: u64,
        len: u64,
        digest: Digest,
    },
    /// `docker save` writes a repeated layer as a link.
    Link(PathBuf),
}

impl Files {
    /// Reads a tar archive, which may be compressed.
    pub(crate) fn read(archive: File, scratch: &Path, budget: &Budget) -> Result<Self, Error> {
        let mut contents = tempfile::tempfile_in(scratch)?;
        let mut members = HashMap::new();
        blob::for_each_entry(&mut blob::decompress(archive)?, budget, |entry, _| {
            let name = normalize(&entry.path().map_err(Error::unreadable)?);
            let target = entry.link_name().map_err(Error::unreadable)?;
            let target = target.unwrap_or_default().into_owned();
            let name_bytes = name.as_os_str().len().max(target.as_os_str().len());
            if members.len() == FILES_MAX || name_bytes > NAME_BYTES_MAX {
                return Err(Error::unreadable(format!(
                    "it has more than {FILES_MAX} files, or a name of more than {NAME_BYTES_MAX} bytes"
                )));
            }
            let member = match entry.header().entry_type() {
                EntryType::Symlink => Member::Link(normalize(&name.with_file_name(target))),
                EntryType::Link => Member::Link(normalize(&target)),
                EntryType::Regular => {
                    let offset = contents.stream_position()?;
                    let len = entry.size();
                    let mut content = HashingReader::new(entry);
                    if blob::copy(&mut content, &contents, budget)? < len {
                        return Err(Error::unreadable(format!("it is truncated at {name:?}")));
                    }
                    let digest = content.finish();
                    Member::Content {
                        offset,
                        len,
                        digest,
                    }
                }
                _ => return Ok(()),
            };
            members.insert(name, member);
            Ok(())
        })?;
        let contents = Arc::new(contents);
        Ok(Self { contents, members })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.members.contains_key(Path::new(name))
    }

    /// Opens a file, and verifies it if it is named by its digest.
    pub(crate) fn open(&self, name: &str) -> Result<Part, Error> {
        let mut path = &normalize(Path::new(name));
        let expected = digest_in_name(path);
        for _ in 0..LINKS_MAX {
            match self.members.get(path) {
                Some(Member::Content {
                    offset,
                    len,
                    digest,
                }) => {
                    if let Some(expected) = expected {
                        expected.verify("a file of the archive", digest)?;
                    }
                    return Ok(Part {
                        file: Arc::clone(&self.contents),
                        offset: *offset,
                        end: offset + len,
                    });
                }
                Some(Member::Link(target)) => path = target,
                None => break,
            }
        }
        Err(Error::Invalid(format!("the archive has no file {name:?}")))
    }

    pub(super) fn document(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut file = self.open(name)?;
        manifest::check_size(name, file.end - file.offset)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// The digest in `blobs/sha256/HEX` or `HEX.json`.
fn digest_in_name(path: &Path) -> Option<Digest> {
    let name = path.to_str()?;
    let hex = name.strip_prefix("blobs/sha256/");
    Digest::from_hex(hex.or_else(|| name.strip_suffix(".json"))?)
}

fn normalize(name: &Path) -> PathBuf {
    let mut path = PathBuf::new();
    for component in name.components() {
        match component {
            Component::Normal(part) => path.push(part),
            Component::ParentDir => drop(path.pop()),
            _ => {}
        }
    }
    path
}
