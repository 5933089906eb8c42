//! What a tar header has no field for: the exact modification time, extended attributes and ACLs. Archives carry them in PAX
//! records.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lsetxattr, utimensat,
};
use rustix::io::Errno;
use tar::{Entry, EntryType, Header};

use super::archive::{append_header, pad};
use super::tree::Owners;

#[cfg(test)]
mod tests;

const ACL_NAMES: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// The tags of the ACL entries that name a user or a group.
const ACL_TAGS_WITH_ID: [u16; 2] = [0x02, 0x08];
/// The prefix of a record with an attribute's name and value as they are. GNU tar and container engines read it.
const RAW_PREFIX: &[u8] = b"SCHILY.xattr.";
/// The prefix of a record with a percent-encoded name and a Base64 value.
const ENCODED_PREFIX: &[u8] = b"LIBARCHIVE.xattr.";
/// Linux's limit for a value, and for the list of names.
const VALUE_BYTES_MAX: usize = 64 << 10;
const SECOND_NS: i128 = 1_000_000_000;

/// The modification time and the extended attributes of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Nanoseconds since 1970.
    modified_ns: i128,
    /// The values by name. ACLs have the IDs that the container sees.
    extended: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The program that will unpack an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unpacker {
    /// A node. The `tar` crate splits records at line breaks, so a raw value could forge a record such as `path`.
    Node,
    /// A container engine, which reads raw records only, and splits them by their length.
    Engine,
}

impl Attributes {
    /// Reads the attributes of an archive's entry.
    pub fn of_entry(entry: &mut Entry<'_, impl Read>) -> io::Result<Self> {
        let mut attributes = Self {
            modified_ns: i128::from(entry.header().mtime()?) * SECOND_NS,
            extended: BTreeMap::new(),
        };
        // An engine's record of a file capability can contain a line break, and is then unreadable.
        for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
            let key = record.key_bytes();
            let value = record.value_bytes();
            if key == b"mtime" {
                attributes.modified_ns = parse_time(value).ok_or(io::ErrorKind::InvalidData)?;
            } else if let Some(name) = key.strip_prefix(RAW_PREFIX) {
                attributes.extended.insert(name.to_vec(), value.to_vec());
            } else if let Some(name) = key.strip_prefix(ENCODED_PREFIX) {
                let value = BASE64_STANDARD_NO_PAD.decode(value);
                let name = percent_decode(name).collect();
                let value = value.map_err(io::Error::other)?;
                attributes.extended.insert(name, value);
            }
        }
        attributes.extended.retain(|name, _| is_kept(name));
        Ok(attributes)
    }

    /// Writes the PAX header that precedes the file's own header, unless that one says everything.
    pub fn append(&self, out: &mut dyn Write, unpacker: Unpacker) -> io::Result<()> {
        let mut records = Vec::new();
        if self.modified_ns != i128::from(self.modified_seconds()) * SECOND_NS {
            let time = format_time(self.modified_ns);
            records.extend(record(b"mtime", time.as_bytes()));
        }
        for (name, value) in &self.extended {
            let needs_encoding = match unpacker {
                Unpacker::Node => {
                    value.contains(&b'\n') || name.iter().any(|byte| b"\n=%".contains(byte))
                }
                Unpacker::Engine => name.contains(&b'='),
            };
            records.extend(if needs_encoding {
                let name = percent_encode(name, NON_ALPHANUMERIC).to_string();
                let value = BASE64_STANDARD_NO_PAD.encode(value);
                record(
                    &[ENCODED_PREFIX, name.as_bytes()].concat(),
                    value.as_bytes(),
                )
            } else {
                record(&[RAW_PREFIX, name].concat(), value)
            });
        }
        if records.is_empty() {
            return Ok(());
        }
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::XHeader);
        header.set_size(records.len() as u64);
        append_header(out, header, Path::new("././@PaxHeader"), Path::new(""))?;
        out.write_all(&records)?;
        pad(out, records.len() as u64)
    }

    /// Reads the attributes of a file, without following a link.
    pub(super) fn of_file(path: &Path, metadata: &Metadata) -> io::Result<Self> {
        let names = match read_sized(|buffer| llistxattr(path, buffer)) {
            Err(Errno::NOTSUP) => Vec::new(),
            names => names?,
        };
        let mut extended = BTreeMap::new();
        for name in names.split(|byte| *byte == 0).filter(|name| is_kept(name)) {
            let value = read_sized(|buffer| lgetxattr(path, name, buffer))?;
            extended.insert(name.to_vec(), convert_ids(name, value, Owners::Plain));
        }
        let seconds = i128::from(metadata.mtime());
        Ok(Self {
            modified_ns: seconds * SECOND_NS + i128::from(metadata.mtime_nsec()),
            extended,
        })
    }

    /// Gives a file these attributes, without following a link.
    pub(super) fn apply(&self, path: &Path, owners: Owners) -> io::Result<()> {
        for (name, value) in &self.extended {
            let value = convert_ids(name, value.clone(), owners);
            lsetxattr(path, &name[..], &value, XattrFlags::empty()).map_err(|errno| {
                let name = name.escape_ascii();
                io::Error::other(format!("setting the extended attribute {name}: {errno}"))
            })?;
        }
        let time = Timespec {
            tv_sec: self
                .modified_ns
                .div_euclid(SECOND_NS)
                .try_into()
                .unwrap_or(0),
            tv_nsec: self
                .modified_ns
                .rem_euclid(SECOND_NS)
                .try_into()
                .unwrap_or(0),
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The modification time for a tar header, which cannot be negative.
    pub(super) fn modified_seconds(&self) -> u64 {
        (self.modified_ns / SECOND_NS).try_into().unwrap_or(0)
    }

    /// Estimates the memory that the extended attributes need.
    pub(super) fn heap_bytes(&self) -> usize {
        /// A share of a node of the map.
        const OVERHEAD_BYTES: usize = 512;
        let sizes = self.extended.iter();
        sizes
            .map(|(name, value)| OVERHEAD_BYTES + name.len() + value.len())
            .sum()
    }
}

/// Whether to preserve an attribute. The node sets attributes as root, so `security.*` and `trusted.*` would let an image or an
/// archive choose file capabilities, labels of security modules, or the behaviour of overlayfs.
fn is_kept(name: &[u8]) -> bool {
    name.starts_with(b"user.") || ACL_NAMES.contains(&name)
}

/// Converts the user and group IDs in a value, if it is an ACL: a version of 4 bytes, and entries with a tag, permissions and an ID.
fn convert_ids(name: &[u8], mut value: Vec<u8>, owners: Owners) -> Vec<u8> {
    if ACL_NAMES.contains(&name)
        && let Some(entries) = value.get_mut(4..)
    {
        for [tag_low, tag_high, _, _, id @ ..] in entries.as_chunks_mut::<8>().0 {
            if ACL_TAGS_WITH_ID.contains(&u16::from_le_bytes([*tag_low, *tag_high])) {
                *id = owners.convert(u32::from_le_bytes(*id)).to_le_bytes();
            }
        }
    }
    value
}

/// Reads a list of names or a value. The kernel allocates as much as it is offered, so a small buffer is tried first.
fn read_sized(call: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let read = |buffer: &mut [u8]| call(buffer).map(|len| buffer[..len].to_vec());
    match read(&mut [0; 256]) {
        Err(Errno::RANGE) => read(&mut vec![0; VALUE_BYTES_MAX]),
        outcome => outcome,
    }
}

/// Formats a PAX record, which starts with its own length.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = [b" ", key, b"=", value, b"\n"].concat();
    let digits = |number: usize| number.to_string().len();
    let len = rest.len() + digits(rest.len() + digits(rest.len()));
    [len.to_string().into_bytes(), rest].concat()
}

fn format_time(time_ns: i128) -> String {
    let sign = if time_ns < 0 { "-" } else { "" };
    let seconds = time_ns.abs() / SECOND_NS;
    format!("{sign}{seconds}.{:09}", time_ns.abs() % SECOND_NS)
}

fn parse_time(text: &[u8]) -> Option<i128> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    format!("{seconds}{fraction:0<9.9}").parse().ok()
}
