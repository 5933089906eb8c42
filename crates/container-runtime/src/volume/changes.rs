//! The stream with which a move copies a volume while its function writes to it. See docs/adr/0085.
//!
//! The receiver keeps the content of files in a staging directory inside the new volume, named by their inode at the sender. So a
//! renamed file is not sent again. The stream ends with an archive whose regular files are hard links into that directory.
//!
//! After [`MAGIC`] and the directory's name, each record is a tag and three numbers, in big-endian order.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::archive::pieces;
use super::tree::Tree;

#[cfg(test)]
mod tests;

/// No archive starts with this, because names have no zero bytes.
pub(super) const MAGIC: [u8; 8] = *b"h\0move1\n";
const STAGING_LEN: usize = 40;
const RECORD_BYTES: usize = 25;
const DATA_BYTES_MAX: usize = 256 << 10;

/// A record without effect, which may stand between the parts of a stream.
pub const KEEPALIVE: [u8; RECORD_BYTES] = [NOTHING; RECORD_BYTES];

const NOTHING: u8 = 0;
/// Sets the size of a file, and creates it if necessary.
const SIZE: u8 = 1;
const REMOVE: u8 = 2;
/// Writes the bytes that follow the record, at an offset.
const DATA: u8 = 3;
/// Makes a range of a file a hole.
const HOLE: u8 = 4;
/// Flushes what has arrived, so that little is left to flush while the function is stopped.
const SYNC: u8 = 5;
/// The archive follows.
const END: u8 = 6;

/// Writes the start of a stream, and returns the name of the staging directory. `unique` is a random ID in ASCII, so
/// that the volume has no entry of that name.
pub fn write_start(out: &mut dyn Write, unique: &str) -> io::Result<String> {
    let staging = format!(".hearth-{unique:0<32.32}");
    out.write_all(&MAGIC)?;
    out.write_all(staging.as_bytes())?;
    Ok(staging)
}

/// `size` is `None` for a deleted file.
pub(super) fn write_size(out: &mut dyn Write, inode: u64, size: Option<u64>) -> io::Result<()> {
    write_record(
        out,
        if size.is_some() { SIZE } else { REMOVE },
        [inode, 0, size.unwrap_or(0)],
    )
}

pub(super) fn write_data(
    out: &mut dyn Write,
    inode: u64,
    file: &File,
    ranges: &[Range<u64>],
) -> io::Result<()> {
    let mut buffer = Vec::new();
    for (offset, length) in ranges
        .iter()
        .flat_map(|range| pieces(range, DATA_BYTES_MAX))
    {
        buffer.resize(length, 0);
        file.read_exact_at(&mut buffer, offset)?;
        write_record(out, DATA, [inode, offset, length as u64])?;
        out.write_all(&buffer)?;
    }
    Ok(())
}

/// Clears everything outside the data `ranges` of a file, where an earlier pass may have sent data.
pub(super) fn write_holes(
    out: &mut dyn Write,
    inode: u64,
    ranges: &[Range<u64>],
    size: u64,
) -> io::Result<()> {
    let mut start = 0;
    for range in ranges.iter().cloned().chain(std::iter::once(size..size)) {
        if range.start > start {
            write_record(out, HOLE, [inode, start, range.start - start])?;
        }
        start = range.end;
    }
    Ok(())
}

pub(super) fn write_sync(out: &mut dyn Write) -> io::Result<()> {
    write_record(out, SYNC, [0; 3])
}

pub(super) fn write_end(out: &mut dyn Write) -> io::Result<()> {
    write_record(out, END, [0; 3])
}

fn write_record(out: &mut dyn Write, tag: u8, numbers: [u64; 3]) -> io::Result<()> {
    out.write_all(&[tag])?;
    out.write_all(numbers.map(u64::to_be_bytes).as_flattened())
}

/// Applies the records of a stream whose [`MAGIC`] was read, up to its archive. Returns the name of the staging directory.
pub(super) fn receive(input: &mut impl Read, tree: &Tree) -> io::Result<String> {
    let mut name = [0; STAGING_LEN];
    input.read_exact(&mut name)?;
    let name = String::from_utf8_lossy(&name).into_owned();
    fs::create_dir(tree.locate(Path::new(&name))?.1)?;
    let staging = tree.dir(Path::new(&name))?;
    let mut buffer = vec![0; DATA_BYTES_MAX];
    loop {
        let mut record = [0; RECORD_BYTES];
        input.read_exact(&mut record)?;
        let (numbers, _) = record[1..].as_chunks();
        let [inode, offset, length] = [0, 1, 2].map(|index| u64::from_be_bytes(numbers[index]));
        let path = staging.path().join(inode.to_string());
        let open = || {
            File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)
        };
        match record[0] {
            NOTHING => {}
            SIZE => open()?.set_len(length)?,
            REMOVE if path.exists() => fs::remove_file(&path)?,
            REMOVE => {}
            DATA => {
                let data = usize::try_from(length)
                    .ok()
                    .and_then(|length| buffer.get_mut(..length));
                let data = data.ok_or(io::ErrorKind::InvalidData)?;
                input.read_exact(data)?;
                open()?.write_all_at(data, offset)?;
            }
            HOLE => fallocate(
                open()?,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            )?,
            SYNC => tree.sync()?,
            END => return Ok(name),
            tag => {
                return Err(io::Error::other(format!(
                    "the copy has the unknown record {tag}"
                )));
            }
        }
    }
}
