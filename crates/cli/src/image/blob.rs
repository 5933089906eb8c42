//! Writes a blob to a temporary file, and uploads it.

use std::fs::File;
use std::io::{self, Seek, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use protocol::Space;
use protocol::package::Digest;
use sha2::{Digest as _, Sha256};

use super::progress::Progress;
use super::send::upload_blob;
use crate::api::Api;
use crate::console::Console;
use crate::failure::Failure;

/// A compressed blob in a temporary file.
#[derive(Debug)]
pub(crate) struct Blob {
    /// The digest of the uncompressed content.
    pub(crate) sha256: Digest,

    pub(crate) file: File,
}

struct BlobWriter {
    encoder: GzEncoder<File>,
    hasher: Sha256,
}

impl Blob {
    /// Makes a blob of what `write` writes.
    pub(crate) fn write(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<Self> {
        let mut writer = BlobWriter {
            encoder: GzEncoder::new(tempfile::tempfile()?, Compression::fast()),
            hasher: Sha256::new(),
        };
        write(&mut writer)?;
        let mut file = writer.encoder.finish()?;
        file.rewind()?;
        Ok(Self {
            sha256: Digest(writer.hasher.finalize().into()),

            file,
        })
    }

    /// Uploads the blob to the space.
    pub(crate) async fn upload(
        self,
        api: &Api,
        space: &Space,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let progress =
            Progress::with_bytes("sending", self.file.metadata()?.len(), console.is_watched);
        let upload = upload_blob(api, Some(space), self.sha256, self.file, &progress.bar);
        progress.track(Box::pin(upload), console.err).await
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.encoder.write(bytes)?;
        self.hasher.update(&bytes[..len]);

        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encoder.flush()
    }
}
