//! A file or a directory, on this machine or in S3.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};

use crate::Error;
use crate::directory::FileSystem;

const S3_SCHEME: &str = "s3://";
/// The longest destination. S3 keys are limited to 1,024 bytes, including the file names below the destination.
const TEXT_LEN_MAX: usize = 700;
const PIECE_BYTES: u64 = 8 << 20;

/// The content of a file.
pub type ChunkStream = BoxStream<'static, io::Result<Bytes>>;

/// A file system, or S3, where a path is `BUCKET/KEY`.
#[boxed_async]
pub trait Storage: fmt::Debug + Send + Sync {
    /// Lists a directory: files with their size, and subdirectories with `None`. A missing directory is empty.
    ///
    /// # Errors
    /// Fails if the list may be incomplete.
    async fn list(&self, path: &str) -> io::Result<Vec<(String, Option<u64>)>>;

    /// Reads `len` bytes of a file; fewer or none at its end.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    async fn read(&self, path: &str, offset: u64, len: u64) -> io::Result<Bytes>;

    /// Creates or replaces a file, creating its parent directories. The file appears only if the stream finishes
    /// without an error.
    ///
    /// # Errors
    /// Fails if the stream fails, or the file may not have been stored durably.
    async fn write(&self, path: &str, content: ChunkStream) -> io::Result<()>;

    /// Removes a file if it exists.
    ///
    /// # Errors
    /// Fails if the file may still exist.
    async fn remove(&self, path: &str) -> io::Result<()>;

    /// Removes a directory if it is empty.
    async fn remove_empty(&self, _path: &str) {}

    /// Returns the environment variables that restic needs for a repository in this directory.
    ///
    /// # Errors
    /// Fails if there are no credentials.
    async fn restic_variables(&self, path: &str) -> io::Result<Vec<(&'static str, String)>> {
        Ok(vec![("RESTIC_REPOSITORY", format!("local:{path}"))])
    }
}

/// A file or a directory of a [`Storage`].
#[derive(Debug, Clone)]
pub struct Location {
    storage: Arc<dyn Storage>,
    /// The path, without a trailing slash.
    path: String,
}

impl Location {
    /// Parses an absolute directory, or `s3://BUCKET/PREFIX`. `field` names the text in errors.
    pub(crate) fn parse(field: &str, text: &str, s3: &Arc<dyn Storage>) -> Result<Self, Error> {
        let invalid =
            |expected: &str| Error::Invalid(format!("{field} is {text:?}, expected {expected}"));
        if text.len() > TEXT_LEN_MAX {
            return Err(Error::Invalid(format!(
                "{field} has {} bytes, expected at most {TEXT_LEN_MAX}",
                text.len()
            )));
        }
        let in_s3 = text.strip_prefix(S3_SCHEME);
        let segments = in_s3.unwrap_or(text).split('/');
        let segments: Vec<&str> = segments.filter(|segment| !segment.is_empty()).collect();
        if segments.is_empty() || (in_s3.is_none() && !text.starts_with('/')) {
            return Err(invalid(
                "an absolute directory, such as /var/backups/hearth, or s3://BUCKET/PREFIX",
            ));
        }
        if segments.contains(&".") || segments.contains(&"..") || text.contains(char::is_control) {
            return Err(invalid("a path without '.', '..' and control characters"));
        }
        let path = segments.join("/");
        if in_s3.is_none() {
            let storage = Arc::new(FileSystem);
            let path = format!("/{path}");
            return Ok(Self { storage, path });
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/.-_".contains(c);
        if !(3..=63).contains(&segments[0].len()) || !path.chars().all(is_plain) {
            return Err(invalid(
                "s3://BUCKET/PREFIX of letters, digits, '.', '-', '_' and '/', with a bucket of 3 to 63 characters",
            ));
        }
        let storage = Arc::clone(s3);
        Ok(Self { storage, path })
    }

    /// Creates a location in the local file system.
    pub(crate) fn local(path: &Path) -> Result<Self, Error> {
        let absolute = std::path::absolute(path).ok();
        let text = absolute.and_then(|path| path.into_os_string().into_string().ok());
        let invalid = || Error::Invalid(format!("the path {} is not UTF-8", path.display()));
        Ok(Self {
            storage: Arc::new(FileSystem),
            path: text.ok_or_else(invalid)?,
        })
    }

    /// Returns the file system path, or `None` for S3.
    pub(crate) fn local_path(&self) -> Option<&Path> {
        self.path.starts_with('/').then(|| Path::new(&self.path))
    }

    /// Appends a relative path.
    pub fn join(&self, name: &str) -> Self {
        Self {
            storage: Arc::clone(&self.storage),
            path: format!("{}/{name}", self.path),
        }
    }

    /// Splits the location into its parent and name. Returns `None` for a bucket.
    pub(crate) fn split(&self) -> Option<(Self, &str)> {
        let (parent, name) = self.path.rsplit_once('/')?;
        let parent = Self {
            storage: Arc::clone(&self.storage),
            path: parent.to_owned(),
        };
        Some((parent, name))
    }

    /// Lists this directory: files with their size, and subdirectories with `None`.
    ///
    /// # Errors
    /// Fails if the storage is unavailable.
    pub async fn list(&self) -> Result<Vec<(String, Option<u64>)>, Error> {
        let listed = self.storage.list(&self.path).await;
        listed.map_err(|error| self.failed("listing", &error))
    }

    /// Returns the size of a file in this directory, if it exists.
    pub(crate) async fn size_of(&self, name: &str) -> Result<Option<u64>, Error> {
        let mut files = self.list().await?.into_iter();
        let file = files.find(|(listed, _)| listed == name);
        Ok(file.and_then(|(_, size)| size))
    }

    /// Lists the names of the subdirectories.
    ///
    /// # Errors
    /// Fails if the storage is unavailable.
    pub async fn directories(&self) -> Result<Vec<String>, Error> {
        let listed = self.list().await?.into_iter();
        let directories = listed.filter(|(_, size)| size.is_none());
        Ok(directories.map(|(name, _)| name).collect())
    }

    /// Reads up to `size` bytes.
    pub fn read(&self, size: u64) -> ChunkStream {
        let pieces = stream::try_unfold((self.clone(), 0), move |(file, offset)| {
            file.read_piece(offset, size)
        });
        pieces.boxed()
    }

    /// Creates or replaces this file.
    ///
    /// # Errors
    /// See [`Storage::write`].
    pub async fn write(&self, content: ChunkStream) -> Result<(), Error> {
        let written = self.storage.write(&self.path, content).await;
        written.map_err(|error| self.failed("writing", &error))
    }

    /// Removes this file if it exists.
    ///
    /// # Errors
    /// Fails if the storage is unavailable.
    pub async fn remove(&self) -> Result<(), Error> {
        let removed = self.storage.remove(&self.path).await;
        removed.map_err(|error| self.failed("removing", &error))
    }

    /// Returns the environment variables that restic needs for a repository at this location.
    ///
    /// # Errors
    /// Fails if there are no credentials.
    pub async fn restic_variables(&self) -> Result<Vec<(&'static str, String)>, Error> {
        let variables = self.storage.restic_variables(&self.path).await;
        variables.map_err(|error| self.failed("opening", &error))
    }

    pub(crate) async fn remove_empty(&self) {
        self.storage.remove_empty(&self.path).await;
    }

    pub(crate) fn failed(&self, action: &str, error: &io::Error) -> Error {
        let why = format!("{action} {self}: {error}");
        let is_read_only = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
        let is_denied = is_read_only || error.kind() == io::ErrorKind::PermissionDenied;
        if is_denied && self.local_path().is_some() {
            Error::Denied { why, is_read_only }
        } else {
            Error::Unavailable(why)
        }
    }

    pub(crate) fn damaged(&self, why: String) -> Error {
        let location = self.to_string();
        Error::Damaged { location, why }
    }

    /// Converts an error from reading a required backup file.
    pub(crate) fn unreadable(&self, error: &io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::NotFound => self.damaged("the file is missing".to_owned()),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                self.damaged(error.to_string())
            }
            _ => self.failed("reading", error),
        }
    }

    async fn read_piece(self, offset: u64, size: u64) -> io::Result<Option<(Bytes, (Self, u64))>> {
        if offset >= size {
            return Ok(None);
        }
        let len = PIECE_BYTES.min(size - offset);
        let piece = self.storage.read(&self.path, offset, len).await?;
        if piece.is_empty() {
            return Ok(None);
        }
        let end = offset + piece.len() as u64;
        Ok(Some((piece, (self, end))))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.local_path().is_none() {
            f.write_str(S3_SCHEME)?;
        }
        f.write_str(&self.path)
    }
}

/// Wraps bytes in a stream of one chunk.
pub(crate) fn stream_of(bytes: Vec<u8>) -> ChunkStream {
    stream::iter([Ok(Bytes::from(bytes))]).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::no_s3;

    #[test]
    fn destination_is_an_absolute_directory_or_a_prefix_in_s3() {
        for (text, expected) in [
            ("/var//backups/", Some("/var/backups")),
            ("s3://bucket", Some("s3://bucket")),
            ("s3://bucket/a/b/", Some("s3://bucket/a/b")),
            ("backups", None),
            ("/", None),
            ("/a/../b", None),
            ("/a\nb", None),
            ("s3://", None),
            ("s3://ab/prefix", None),
            ("s3://bucket/a?b", None),
            ("gs://bucket", None),
        ] {
            let parsed = Location::parse("destination", text, &no_s3()).ok();
            let shown = parsed.map(|location| location.to_string());
            assert_eq!(shown.as_deref(), expected, "{text}");
        }
    }
}
