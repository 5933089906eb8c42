//! Unpacks a layer without a store, for the fuzzer.

use std::io;
use std::path::Path;

use crate::budget::Budget;
use crate::digest::HashingReader;
use crate::{Error, blob, layer};

/// Unpacks a layer that has the right digest into `root`, and returns its size.
///
/// # Errors
/// When the layer is broken or too large, or the disk fails.
pub fn unpack_layer(bytes: &[u8], root: &Path, bytes_max: u64) -> Result<u64, Error> {
    let budget = || Budget::new("the layer", bytes_max);
    let mut content = HashingReader::new(blob::decompress(bytes)?);
    // Unpacking meets the same error, after the entries before it.
    let _ = blob::copy(&mut content, io::sink(), &budget().0);
    layer::unpack(bytes, &content.finish(), root, &budget().0)
}
