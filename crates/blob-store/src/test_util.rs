//! Checks and unpacks an archive without a store, for the fuzzer.

use std::io::Cursor;
use std::path::Path;

use bytes::Bytes;
use config::settings::PackagesSettings;

use crate::{CheckedArchive, Error, archive};

/// Checks an archive as an upload does.
///
/// # Errors
/// When the archive is refused.
pub fn check(bytes: Bytes, bytes_max: u64, files_max: usize) -> Result<CheckedArchive, Error> {
    let mut settings = PackagesSettings::default();
    (settings.unpacked_max.0, settings.files_max) = (bytes_max, files_max);
    CheckedArchive::new(bytes, &settings)
}

/// Unpacks an archive as the start of a function does.
///
/// # Errors
/// When the disk fails.
pub fn unpack(checked: CheckedArchive, root: &Path) -> Result<(), Error> {
    let bytes_max = checked.archive.unpacked_size;
    archive::unpack(Cursor::new(checked.bytes), bytes_max, root)
}
