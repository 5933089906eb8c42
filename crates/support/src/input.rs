//! Reads files that people write or name: under a size limit, and in the encodings that Windows saves.
//!
//! Errors name the cause. They never show content, and leave the file's name to the caller.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use protocol::text::{self, BYTE_ORDER_MARK};

/// The limit for settings, manifests, records, certificates and credentials.
pub const TEXT_BYTES_MAX: u64 = 4 << 20;

/// Reads a text file of at most [`TEXT_BYTES_MAX`].
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path, TEXT_BYTES_MAX)?)
}

/// Like [`read_text`], without blocking the runtime.
pub async fn read_text_async(path: &Path) -> io::Result<String> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || read_text(&path)).await?
}

/// Like [`read_text`], but keeps the byte order mark of UTF-8. The keys of existing clusters are derived from secrets that include it.
pub fn read_cluster_secrets(path: &Path) -> io::Result<String> {
    let bytes = read_bytes(path, TEXT_BYTES_MAX)?;
    let mut secrets = decode(&bytes)?;
    if bytes.starts_with(BYTE_ORDER_MARK.as_bytes()) {
        secrets.insert_str(0, BYTE_ORDER_MARK);
    }
    Ok(secrets)
}

/// Checks that a file is UTF-8 without a byte order mark, for programs and libraries that read it without decoding.
pub fn require_plain_utf8(path: &Path) -> io::Result<()> {
    let bytes = read_bytes(path, TEXT_BYTES_MAX)?;
    if decode(&bytes)?.as_bytes() != bytes {
        let why = "it is UTF-16 or has a byte order mark; save it as UTF-8 without one";
        return Err(io::Error::new(ErrorKind::InvalidData, why));
    }
    Ok(())
}

/// Reads a file without conversion. The limit also holds for devices and pipes.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    require_within(file.metadata()?.len(), bytes_max)?;
    read_stream(file, bytes_max)
}

/// Reads a stream to its end, without conversion.
pub fn read_stream(stream: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut limited = stream.take(bytes_max);
    let mut bytes = Vec::new();
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        // One more byte in the buffer could double its size.
        let excess = io::copy(&mut limited.into_inner().take(1), &mut io::sink())?;
        require_within(bytes_max + excess, bytes_max)?;
    }
    Ok(bytes)
}

/// Calls [`text::decode`], for code that reports I/O errors.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    text::decode(bytes)
        .map(String::from)
        .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

fn require_within(len: u64, bytes_max: u64) -> io::Result<()> {
    if len > bytes_max {
        let why = format!("it is larger than {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_exact_and_holds_for_devices() {
        assert_eq!(read_stream(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read_stream(&b"abcd"[..], 3).is_err());
        let error = read_text(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn text_is_decoded_or_its_encoding_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (bytes, expected) in [
            (&b"\xEF\xBB\xBFok"[..], "ok"),
            (b"\xFF\xFEo\0k\0", "ok"),
            (b"\xFF\xFE\0\0o\0\0\0", "it has a NUL byte in line 1"),
            (b"a\r\nM\xE4rz", "it is not UTF-8 in line 2"),
        ] {
            std::fs::write(&file, bytes).unwrap();
            let text = read_text(file.path()).unwrap_or_else(|error| error.to_string());
            assert!(text.starts_with(expected), "{text:?}");
            assert!(require_plain_utf8(file.path()).is_err(), "{bytes:?}");
        }
        std::fs::write(&file, "ä").unwrap();
        require_plain_utf8(file.path()).unwrap();
    }
}
