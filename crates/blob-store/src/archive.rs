//! Reads zip archives, rejecting those that are damaged, too large or contain escaping paths. All functions block.
//!
//! A symlink may have any target, because only the container resolves it. The node never follows one.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{self, Cursor, Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use config::settings::PackagesSettings;
use protocol::package::{Archive, Digest};
use sha2::{Digest as _, Sha256};
use tokio::sync::OwnedSemaphorePermit;
use zip::{DateTime, ZipArchive};

use crate::Error;

#[cfg(test)]
pub(crate) mod tests;
mod unpack;

pub(crate) use unpack::{create_dir, unpack};

/// The longest path or target of a link, in bytes. Linux allows 4096, which includes the node's own directory.
const PATH_LEN_MAX: usize = 1024;
/// The longest name of a file on Linux, in bytes.
const NAME_LEN_MAX: usize = 255;
/// The bytes of an entry in an archive's central directory, without its name.
const HEADER_LEN_MIN: usize = 46;

/// An archive that can be unpacked.
#[derive(Debug)]
pub struct CheckedArchive {
    pub(crate) archive: Archive,
    pub(crate) bytes: Bytes,
    /// The name of a node's data directory, if the archive contains one with secrets.
    pub(crate) data_dir: Option<&'static str>,
    /// Limits the number of archives held in memory.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

enum Content<'a> {
    Directory,
    Link(&'a str),
    File {
        reader: &'a mut dyn Read,
        is_executable: bool,
        modified: SystemTime,
    },
}

impl CheckedArchive {
    /// Decompresses every file, since the sizes that an archive declares may be false.
    pub(crate) fn new(bytes: Bytes, settings: &PackagesSettings) -> Result<Self, Error> {
        check_directory(&bytes, settings.files_max)?;
        let mut paths = HashMap::new();
        let mut data_dir = None;
        let bytes_max = settings.unpacked_max.as_u64();
        let unpacked_size = walk(Cursor::new(&bytes), bytes_max, |path, content| {
            add_path(&mut paths, path, matches!(content, Content::Directory))?;
            data_dir = data_dir.or_else(|| data_dir_of_secret(path));
            if paths.len() > settings.files_max {
                return Err(too_many_files(settings.files_max));
            }
            match content {
                Content::File { reader, .. } => {
                    io::copy(reader, &mut io::sink()).map_err(unreadable)?;
                }
                Content::Link(_) | Content::Directory => {}
            }
            Ok(())
        })?;
        if paths.is_empty() {
            return Err(Error::Invalid(
                "Uploaded file must be a non-empty zip".to_owned(),
            ));
        }
        let archive = Archive {
            sha256: digest(&bytes[..])?,
            size: bytes.len() as u64,
            unpacked_size,
        };
        Ok(Self {
            archive,
            bytes,
            data_dir,
            permit: None,
        })
    }

    /// Rejects new code that contains a node's secrets, which `zip -r` can pick up from a project. Restored code is not
    /// checked.
    ///
    /// # Errors
    /// Fails if the archive contains such secrets.
    pub fn refuse_node_secrets(self) -> Result<Self, Error> {
        match self.data_dir {
            Some(name) => Err(Error::Invalid(format!(
                "The archive contains the directory {name}, which holds a node's secrets. Create a new one \
                 without it: zip -r app.zip . -x '*{name}/*'"
            ))),
            None => Ok(self),
        }
    }

    /// The archive's digest and sizes.
    pub fn archive(&self) -> Archive {
        self.archive
    }
}

fn data_dir_of_secret(path: &Path) -> Option<&'static str> {
    let is_secret = ["secret", "cluster-secret", "store.redb"]
        .iter()
        .any(|name| path.ends_with(name));
    let mut names = support::data_dir::DEFAULT_NAMES.into_iter();
    names.find(|name| is_secret && path.iter().any(|part| part == *name))
}

pub(crate) fn digest(mut reader: impl Read) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(Digest(hasher.finalize().into())),
            len => hasher.update(&buffer[..len]),
        }
    }
}

/// Rejects zip bombs: an oversized central directory, or overlapping entries that decompress the same bytes repeatedly.
fn check_directory(bytes: &[u8], files_max: usize) -> Result<(), Error> {
    // Allow a margin, because the signature also occurs in nested archives such as JARs.
    let headers_max = files_max.saturating_mul(4);
    let mut headers = bytes.windows(4).filter(|found| found == b"PK\x01\x02");
    if bytes.len() / HEADER_LEN_MIN > headers_max && headers.nth(headers_max).is_some() {
        return Err(too_many_files(files_max));
    }
    let mut zip = ZipArchive::new(Cursor::new(bytes)).map_err(unreadable)?;
    let mut bytes_left = bytes.len() as u64;
    for index in 0..zip.len() {
        let size = zip
            .by_index_raw(index)
            .map_err(unreadable)?
            .compressed_size();
        bytes_left = bytes_left
            .checked_sub(size)
            .ok_or_else(|| unreadable("its entries overlap"))?;
    }
    Ok(())
}

/// Visits each entry with its relative path, and returns the total size. `visit` must read each file to its end.
fn walk(
    reader: impl Read + Seek,
    bytes_max: u64,
    mut visit: impl FnMut(&Path, Content<'_>) -> Result<(), Error>,
) -> Result<u64, Error> {
    let mut zip = ZipArchive::new(reader).map_err(unreadable)?;
    let mut bytes_left = bytes_max;
    for index in 0..zip.len() {
        let file = zip.by_index(index).map_err(unreadable)?;
        // Many tools write UTF-8 without setting the flag for it.
        let name = match std::str::from_utf8(file.name_raw()) {
            Ok(name) => name.to_owned(),
            Err(_) => file.name().map_err(unreadable)?.into_owned(),
        };
        let is_dir = file.is_dir();
        let is_link = file.is_symlink();
        let size = file.size();
        let path = relative_path(&name, is_dir)?;
        bytes_left = bytes_left
            .checked_sub(size)
            .ok_or(Error::TooLarge(bytes_max))?;
        // Archives from Windows have no permissions.
        let is_executable =
            file.unix_mode().is_none_or(|mode| mode & 0o111 != 0) || path == Path::new("bootstrap");
        let modified = file
            .last_modified()
            .and_then(system_time)
            .unwrap_or(UNIX_EPOCH);
        let reader = &mut file.take(size.saturating_add(1));
        if is_dir {
            visit(&path, Content::Directory)?;
        } else if is_link {
            let target =
                io::read_to_string(reader.take(PATH_LEN_MAX as u64 + 1)).map_err(unreadable)?;
            check_link(&path, &target)?;
            visit(&path, Content::Link(&target))?;
        } else {
            visit(
                &path,
                Content::File {
                    reader,
                    is_executable,
                    modified,
                },
            )?;
        }
        if reader.limit() == 0 {
            return Err(unreadable(format!(
                "{name:?} has more than the {size} bytes that it declares"
            )));
        }
    }
    Ok(bytes_max - bytes_left)
}

fn relative_path(name: &str, is_dir: bool) -> Result<PathBuf, Error> {
    let parts = Path::new(name).components();
    let path: PathBuf = parts.filter(|part| *part != Component::CurDir).collect();
    let is_inside = path
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    let expected = if name == "/" {
        // Some tools write this entry for the root of the archive.
        return Ok(PathBuf::new());
    } else if !is_inside || name.contains('\0') || (!is_dir && path.file_name().is_none()) {
        "a relative path without \"..\"".to_owned()
    } else if name.len() > PATH_LEN_MAX || path.iter().any(|part| part.len() > NAME_LEN_MAX) {
        format!("at most {PATH_LEN_MAX} bytes, and {NAME_LEN_MAX} between slashes")
    } else {
        return Ok(path);
    };
    Err(Error::Invalid(format!(
        "the archive has the path {name:?}, expected {expected}"
    )))
}

fn check_link(path: &Path, target: &str) -> Result<(), Error> {
    if (1..=PATH_LEN_MAX).contains(&target.len()) && !target.contains('\0') {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the archive has a link from {path:?} to {target:?}, expected a target of 1 to {PATH_LEN_MAX} bytes without NUL"
    )))
}

/// Records a path and its parents, each with whether it is a directory.
fn add_path(paths: &mut HashMap<PathBuf, bool>, path: &Path, is_dir: bool) -> Result<(), Error> {
    for ancestor in path.ancestors().filter(|path| path.file_name().is_some()) {
        let is_dir = is_dir || ancestor != path;
        match paths.insert(ancestor.to_owned(), is_dir) {
            None => {}
            Some(was_dir) if was_dir == is_dir => break,
            Some(_) => {
                return Err(Error::Invalid(format!(
                    "the archive has {ancestor:?} as a directory and as a file or link, expected one of them"
                )));
            }
        }
    }
    Ok(())
}

/// Converts a zip timestamp, which has no time zone, as UTC.
fn system_time(time: DateTime) -> Option<SystemTime> {
    humantime::parse_rfc3339_weak(&time.to_string()).ok()
}

fn too_many_files(max: usize) -> Error {
    Error::Invalid(format!(
        "the archive has more than {max} files and directories (packages.files_max)"
    ))
}

/// Builds the same error message as AWS.
fn unreadable(why: impl Display) -> Error {
    Error::Invalid(format!(
        "Could not unzip uploaded file. Please check your file, then try to upload again. ({why})"
    ))
}
