//! Writes a tree as an archive of GNU tar. Sockets and devices are left out.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::attributes::Unpacker;
use super::listing::{Entry, Listing, data_ranges};
use super::tree::{Owners, Tree};

const BLOCK_BYTES: u64 = 512;
const READ_BYTES: usize = 256 << 10;
/// How many ranges of a sparse file its header has, and each further block.
const RANGES_IN_HEADER: usize = 4;
const RANGES_IN_BLOCK: usize = 21;

/// The content of a regular file.
pub(super) enum Content {
    /// A file, and its ranges that are not holes.
    Data(Vec<Range<u64>>, File),
    /// The file that the reader already has at this path.
    Existing(PathBuf),
}

/// Writes the archive of a tree that does not change.
pub fn write_archive(tree: &Tree, out: &mut dyn Write) -> io::Result<()> {
    let listing = Listing::read(tree, false, &|| Ok(()))?;
    write_listed(&listing, out, |entry, path| {
        let file = tree.file(path)?;
        Ok(Content::Data(data_ranges(&file, entry.size)?, file))
    })
}

/// Writes the header of an entry. Unlike `tar::Builder`, it keeps the target of a link byte for byte.
pub fn append_header(
    out: &mut dyn Write,
    mut header: Header,
    path: &Path,
    target: &Path,
) -> io::Result<()> {
    let fields = header.as_old_mut();
    for (field, text, kind) in [
        (&mut fields.name, path, EntryType::GNULongName),
        (&mut fields.linkname, target, EntryType::GNULongLink),
    ] {
        let text = text.as_os_str().as_bytes();
        let fitting = text.len().min(field.len());
        field[..fitting].copy_from_slice(&text[..fitting]);
        if fitting < text.len() {
            let mut long = Header::new_gnu();
            long.set_entry_type(kind);
            long.set_size(text.len() as u64 + 1);
            append_header(out, long, Path::new("././@LongLink"), Path::new(""))?;
            out.write_all(&[text, b"\0"].concat())?;
            pad(out, text.len() as u64 + 1)?;
        }
    }
    header.set_cksum();
    out.write_all(header.as_bytes())
}

pub(super) fn write_listed(
    listing: &Listing,
    out: &mut dyn Write,
    open: impl Fn(&Entry, &Path) -> io::Result<Content>,
) -> io::Result<()> {
    let mut first_names = HashMap::new();
    let mut buffer = vec![0; READ_BYTES];
    for (index, entry) in listing.0.iter().enumerate() {
        let Some(mut header) = header_of(entry) else {
            continue;
        };
        let path = listing.path(index);
        entry.attributes.append(out, Unpacker::Node)?;
        let first = entry
            .has_other_names
            .then(|| *first_names.entry(entry.inode).or_insert(index));
        if let Some(first) = first.filter(|first| *first != index) {
            header.set_entry_type(EntryType::Link);
            append_header(out, header, &path, &listing.path(first))?;
        } else if entry.kind().is_file() {
            let (ranges, file) = match open(entry, &path)? {
                Content::Data(ranges, file) => (ranges, file),
                Content::Existing(existing) => {
                    header.set_entry_type(EntryType::Link);
                    append_header(out, header, &path, &existing)?;
                    continue;
                }
            };
            let stored_bytes = append_file_header(out, header, &path, &ranges, entry.size)?;
            for (offset, length) in ranges.iter().flat_map(|range| pieces(range, READ_BYTES)) {
                file.read_exact_at(&mut buffer[..length], offset)?;
                out.write_all(&buffer[..length])?;
            }
            pad(out, stored_bytes)?;
        } else if entry.kind().is_dir() {
            append_header(out, header, &path.join(""), Path::new(""))?;
        } else {
            append_header(out, header, &path, &entry.target)?;
        }
    }
    // Two empty blocks end an archive.
    out.write_all(&[0; 1024])
}

/// Splits a range into offsets and lengths.
pub(super) fn pieces(
    range: &Range<u64>,
    length_max: usize,
) -> impl Iterator<Item = (u64, usize)> + use<> {
    let end = range.end;
    range.clone().step_by(length_max).map(move |offset| {
        (
            offset,
            length_max.min(usize::try_from(end - offset).unwrap_or(usize::MAX)),
        )
    })
}

fn header_of(entry: &Entry) -> Option<Header> {
    let mut header = Header::new_gnu();
    header.set_entry_type(match entry.kind() {
        FileType::RegularFile => EntryType::Regular,
        FileType::Directory => EntryType::Directory,
        FileType::Symlink => EntryType::Symlink,
        FileType::Fifo => EntryType::Fifo,
        _ => return None,
    });
    header.set_mode(entry.mode & 0o7777);
    header.set_uid(Owners::Plain.convert(entry.owner.0).into());
    header.set_gid(Owners::Plain.convert(entry.owner.1).into());
    header.set_mtime(entry.attributes.modified_seconds());
    header.set_size(0);
    Some(header)
}

/// Returns how many bytes of content must follow.
fn append_file_header(
    out: &mut dyn Write,
    mut header: Header,
    path: &Path,
    ranges: &[Range<u64>],
    size: u64,
) -> io::Result<u64> {
    let stored_bytes = ranges.iter().map(|range| range.end - range.start).sum();
    header.set_size(stored_bytes);
    if stored_bytes == size {
        return append_header(out, header, path, Path::new("")).map(|()| size);
    }
    let mut ranges = ranges.to_vec();
    if ranges.last().is_none_or(|last| last.end < size) {
        ranges.push(size..size);
    }
    let fill = |fields: &mut [GnuSparseHeader], ranges: &[Range<u64>]| {
        for (field, range) in fields.iter_mut().zip(ranges) {
            field.set_offset(range.start);
            field.set_length(range.end - range.start);
        }
    };
    let further = ranges.get(RANGES_IN_HEADER..).unwrap_or_default();
    let mut blocks = further.chunks(RANGES_IN_BLOCK).peekable();
    header.set_entry_type(EntryType::GNUSparse);
    let fields = header.as_gnu_mut().expect("it was made as a GNU header");
    fields.set_real_size(size);
    fields.set_is_extended(blocks.peek().is_some());
    fill(&mut fields.sparse, &ranges);
    append_header(out, header, path, Path::new(""))?;
    while let Some(ranges) = blocks.next() {
        let mut block = GnuExtSparseHeader::new();
        block.set_is_extended(blocks.peek().is_some());
        fill(&mut block.sparse, ranges);
        out.write_all(block.as_bytes())?;
    }
    Ok(stored_bytes)
}

/// Fills the last block of content of this size.
pub fn pad(out: &mut dyn Write, size: u64) -> io::Result<()> {
    let missing = size.next_multiple_of(BLOCK_BYTES) - size;
    out.write_all(&vec![
        0;
        usize::try_from(missing).map_err(io::Error::other)?
    ])
}
