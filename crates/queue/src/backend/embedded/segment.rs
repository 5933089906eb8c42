//! The on-disk format of a segment, and detection of corruption.
//!
//! A file such as `00000001.segment` starts with an 8-byte magic and four little-endian `u32`s: the format version, the
//! segment number, the length of the previous segment, and a checksum of these fields.
//!
//! Each record then consists of:
//! 1. The length of the body.
//! 2. The checksum of the body.
//! 3. The synced length of the segment when the record was written.
//! 4. A checksum of these three fields, the segment number and the record's offset.
//! 5. The body.
//!
//! A record thus proves that everything up to its synced length was on disk and may have been acknowledged. Unreadable
//! bytes beyond the last synced length were never acknowledged. Unreadable bytes before it mean data loss.

use std::ops::Range;

/// Records of a segment that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) offset: u32,
    /// What is wrong there.
    pub(super) found: &'static str,
}

/// Where a record is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) segment: u32,
    pub(super) offset: u32,
    /// The record's length, including its header.
    pub(super) bytes: u32,
}

/// Why the head of a segment cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HeadError {
    Damaged(Damage),
    /// The format version is not supported.
    Unknown(u32),
}

/// A segment as it was read.
#[derive(Debug)]
pub(super) struct Scan {
    /// The records before the first one that cannot be read: the place of each, and the range of its body.
    pub(super) records: Vec<(Place, Range<usize>)>,
    /// The offset after the last readable record.
    pub(super) end: u32,
    /// Set if unreadable bytes follow.
    pub(super) rest: Option<Rest>,
}

/// What follows the last record that can be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// Bytes that were never acknowledged.
    Torn,
    /// A record that was synced.
    Damaged(Damage),
}

const MAGIC: &[u8; 8] = b"HEARTHQ\n";
/// The version of the format that is written, and the only one that is read.
pub(super) const VERSION: u32 = 1;
const SUFFIX: &str = ".segment";

/// Bytes before the first record.
pub(super) const HEAD_BYTES: u32 = 24;
/// Bytes before a record's body.
pub(super) const RECORD_HEAD_BYTES: u32 = 16;

/// A segment's file name.
pub(super) fn file_name(number: u32) -> String {
    format!("{number:08}{SUFFIX}")
}

/// Parses the number from a segment's file name.
pub(super) fn number(file_name: &str) -> Option<u32> {
    let number = file_name.strip_suffix(SUFFIX)?.parse().ok()?;
    (self::file_name(number) == file_name).then_some(number)
}

/// The head of a segment.
pub(super) fn head(number: u32, previous_bytes: u32) -> [u8; HEAD_BYTES as usize] {
    let mut head = [0; HEAD_BYTES as usize];
    head[..8].copy_from_slice(MAGIC);
    put(&mut head, 8, VERSION);
    put(&mut head, 12, number);
    put(&mut head, 16, previous_bytes);
    let crc = crc32fast::hash(&head[..20]);
    put(&mut head, 20, crc);
    head
}

/// Reads the head of a segment, and returns the length of the previous segment.
pub(super) fn read_head(bytes: &[u8], number: u32) -> Result<u32, HeadError> {
    let damaged = |offset, found| HeadError::Damaged(Damage { offset, found });
    let Some(head) = bytes.get(..HEAD_BYTES as usize) else {
        return Err(damaged(0, "the head of the segment is cut off"));
    };
    if &head[..8] != MAGIC {
        return Err(damaged(0, "the file is not a segment of a queue"));
    }
    if crc32fast::hash(&head[..20]) != get(head, 20) {
        return Err(damaged(
            8,
            "the head of the segment does not match its checksum",
        ));
    }
    match get(head, 8) {
        VERSION => {}
        unknown => return Err(HeadError::Unknown(unknown)),
    }
    if get(head, 12) != number {
        return Err(damaged(12, "the segment has the name of another one"));
    }
    Ok(get(head, 16))
}

/// Whether a crash may have left this head incomplete.
pub(super) fn is_torn(head: &[u8]) -> bool {
    head.len() < HEAD_BYTES as usize || crc32fast::hash(&head[..20]) != get(head, 20)
}

/// Appends a record that will be written at this offset.
pub(super) fn append(to: &mut Vec<u8>, body: &[u8], number: u32, offset: u32, synced: u32) {
    let length = u32::try_from(body.len()).expect("a record is bounded far below 4 GiB");
    let start = to.len();
    to.resize(start + RECORD_HEAD_BYTES as usize, 0);
    let head = &mut to[start..];
    put(head, 0, length);
    put(head, 4, crc32fast::hash(body));
    put(head, 8, synced);
    let crc = head_crc(head, number, offset);
    put(head, 12, crc);
    to.extend_from_slice(body);
}

/// The body of the record in `bytes`, if its checksums match this place.
pub(super) fn body(bytes: &[u8], place: Place) -> Option<&[u8]> {
    let (length, _) = record_head(bytes, place.segment, place.offset)?;
    let body = bytes.get(RECORD_HEAD_BYTES as usize..)?;
    (body.len() == length as usize && crc32fast::hash(body) == get(bytes, 4)).then_some(body)
}

/// Reads all records of a segment with a valid header. A `sealed` segment has a successor, and so was synced
/// completely.
pub(super) fn scan(file: &[u8], number: u32, sealed: bool) -> Scan {
    let mut scan = Scan {
        records: Vec::new(),
        end: HEAD_BYTES,
        rest: None,
    };
    while (scan.end as usize) < file.len() {
        match record(file, number, scan.end) {
            Ok(place) => {
                let start = (place.offset + RECORD_HEAD_BYTES) as usize;
                let end = (place.offset + place.bytes) as usize;
                scan.records.push((place, start..end));
                scan.end += place.bytes;
            }
            Err(found) => {
                let offset = scan.end;
                let was_synced = sealed || is_marked_synced(file, number, offset);
                scan.rest = Some(if was_synced {
                    Rest::Damaged(Damage { offset, found })
                } else {
                    Rest::Torn
                });
                break;
            }
        }
    }
    scan
}

/// The record at this offset.
fn record(file: &[u8], number: u32, offset: u32) -> Result<Place, &'static str> {
    let bytes = &file[offset as usize..];
    if bytes.len() < RECORD_HEAD_BYTES as usize {
        return Err("the head of a record is cut off");
    }
    let Some((length, _)) = record_head(bytes, number, offset) else {
        return Err("the head of a record does not match its checksum");
    };
    let bytes_all = RECORD_HEAD_BYTES as usize + length as usize;
    let Some(bytes) = bytes.get(..bytes_all) else {
        return Err("a record is cut off");
    };
    let place = Place {
        segment: number,
        offset,
        bytes: RECORD_HEAD_BYTES + length,
    };
    match body(bytes, place) {
        Some(_) => Ok(place),
        None => Err("a record does not match its checksum"),
    }
}

/// Whether a later record proves that this offset was synced. The checksum of a record's head covers its offset, so that no payload can
/// look like one.
fn is_marked_synced(file: &[u8], number: u32, offset: u32) -> bool {
    (offset + 1..).map_while(|later| Some((later, file.get(later as usize..)?))).any(
        |(later, bytes)| {
            matches!(record_head(bytes, number, later), Some((_, synced)) if synced > offset && synced <= later)
        },
    )
}

/// The length of the body and the synced length, if a record's head begins here.
fn record_head(bytes: &[u8], number: u32, offset: u32) -> Option<(u32, u32)> {
    let head = bytes.get(..RECORD_HEAD_BYTES as usize)?;
    (get(head, 12) == head_crc(head, number, offset)).then(|| (get(head, 0), get(head, 8)))
}

fn head_crc(head: &[u8], number: u32, offset: u32) -> u32 {
    let mut covered = [0; 20];
    covered[..12].copy_from_slice(&head[..12]);
    put(&mut covered, 12, number);
    put(&mut covered, 16, offset);
    crc32fast::hash(&covered)
}

fn put(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn get(bytes: &[u8], at: usize) -> u32 {
    let mut value = [0; 4];
    value.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(value)
}
