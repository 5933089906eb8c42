//! Reads untrusted streams within limits: downloads, compressed data and tar archives.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use crate::Error;
use crate::budget::Budget;

const BUFFER_BYTES: usize = 64 * 1024;
/// The tar reader holds an entry's long names and extended attributes in memory. Go's reader has the same limit.
const HEADER_BYTES_MAX: usize = 1024 * 1024;

/// Runs work that blocks on the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.map_err(|error| Error::Unavailable(error.to_string()))?
}

/// Writes a stream to an anonymous file in `dir`, and rewinds the file.
pub(crate) async fn spool(
    stream: impl Stream<Item = Result<Bytes, Error>>,
    dir: PathBuf,
    budget: &Budget,
) -> Result<File, Error> {
    let file = blocking(|| Ok(tempfile::tempfile_in(dir)?)).await?;
    let mut file = tokio::fs::File::from_std(file);
    let mut stream = std::pin::pin!(stream);
    while let Some(chunk) = stream.next().await {
        let chunk = chunk?;
        budget.spend(chunk.len() as u64)?;
        file.write_all(&chunk).await?;
    }
    file.flush().await?;
    file.rewind().await?;
    Ok(file.into_std().await)
}

/// Detects gzip and zstd by their magic bytes, because archives carry no media types and registries often report wrong
/// ones.
pub(crate) fn decompress<'a>(reader: impl Read + 'a) -> Result<Box<dyn Read + 'a>, Error> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    Ok(match reader.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(reader)),
        // A frame, or a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::with_buffer(reader)?)
        }
        _ => Box::new(reader),
    })
}

/// Copies within a budget. Read errors are attributed to the input, and write errors to the disk.
pub(crate) fn copy(mut from: impl Read, mut to: impl Write, budget: &Budget) -> Result<u64, Error> {
    let mut buffer = [0; BUFFER_BYTES];
    let mut bytes = 0;
    loop {
        let len = from.read(&mut buffer).map_err(Error::unreadable)?;
        if len == 0 {
            return Ok(bytes);
        }
        budget.spend(len as u64)?;
        to.write_all(&buffer[..len])?;
        bytes += len as u64;
    }
}

/// An entry of a tar archive.
pub(crate) type Entry<'a, 'r> = tar::Entry<'a, HeaderRecorder<'r>>;

/// Visits each entry of a tar archive with the bytes of its headers, then reads the stream to its end.
pub(crate) fn for_each_entry(
    reader: &mut dyn Read,
    budget: &Budget,
    mut visit: impl FnMut(&mut Entry<'_, '_>, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let recorded = &RefCell::new(Some(Vec::new()));
    let mut archive = tar::Archive::new(HeaderRecorder { reader, recorded });
    for entry in archive.entries().map_err(Error::unreadable)? {
        let mut entry = entry.map_err(Error::unreadable)?;
        let headers = recorded.take().unwrap_or_default();
        budget.spend(headers.len() as u64)?;
        visit(&mut entry, &headers)?;
        copy(entry, io::sink(), budget)?;
        recorded.replace(Some(Vec::new()));
    }
    copy(archive.into_inner().reader, io::sink(), budget).map(drop)
}

/// Records and limits what the tar reader reads between two entries.
pub(crate) struct HeaderRecorder<'a> {
    reader: &'a mut dyn Read,
    /// `None` within an entry's content.
    recorded: &'a RefCell<Option<Vec<u8>>>,
}

impl Read for HeaderRecorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(buffer)?;
        if let Some(headers) = &mut *self.recorded.borrow_mut() {
            if headers.len() + len > HEADER_BYTES_MAX {
                return Err(io::Error::other("a tar header is larger than 1 MiB"));
            }
            headers.extend_from_slice(&buffer[..len]);
        }
        Ok(len)
    }
}
