//! Stores large parts of workflow histories as single-file archives.

use std::io::{self, Cursor, Read, Write};

use bytes::Bytes;
use protocol::Space;
use protocol::package::Archive;
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

use super::Packages;
use crate::Error;

impl Packages {
    /// Stores content like [`Packages::put`]. The archive is removed unless a record under
    /// [`protocol::workflow::ARCHIVES_PREFIX`] references it within `packages.keep_unused`.
    ///
    /// # Errors
    /// As [`Packages::put`].
    pub async fn put_content(&self, space: &Space, content: Bytes) -> Result<Archive, Error> {
        let zipped = self.blocking(move |_| {
            let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
            let options = SimpleFileOptions::default().compression_level(Some(1));
            writer
                .start_file("content", options)
                .map_err(io::Error::from)?;
            writer.write_all(&content)?;
            Ok(writer.finish().map_err(io::Error::from)?.into_inner())
        });
        let checked = self.check(zipped.await?.into()).await?;
        let archive = checked.archive();
        self.put(space, checked).await?;
        Ok(archive)
    }

    /// Reads what [`Packages::put_content`] has stored.
    ///
    /// # Errors
    /// As [`Packages::open`].
    pub async fn read_content(&self, space: &Space, archive: Archive) -> Result<Vec<u8>, Error> {
        let file = self.open(space, archive).await?;
        let read = self.blocking(move |_| {
            let mut zip = ZipArchive::new(file).map_err(io::Error::from)?;
            let mut content = Vec::new();
            let entry = zip.by_index(0).map_err(io::Error::from)?;
            entry
                .take(archive.unpacked_size)
                .read_to_end(&mut content)?;
            Ok(content)
        });
        read.await
    }
}
