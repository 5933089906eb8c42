//! Reads the extended header of a tar entry. The tar crate ends a record at a line break, which a file capability may contain.

use tar::Header;

const BLOCK_BYTES: usize = 512;

/// The keys and values in `headers`: all bytes between the previous entry's content and this one's. `None` if they are malformed.
pub(super) fn records(headers: &[u8]) -> Option<Vec<(&str, &[u8])>> {
    // Skips the padding of the previous entry.
    let mut rest = &headers[headers.len() % BLOCK_BYTES..];
    loop {
        let (header, content) = rest.split_at_checked(BLOCK_BYTES)?;
        let header = Header::from_byte_slice(header);
        let len = || usize::try_from(header.entry_size().ok()?).ok();
        match header.entry_type() {
            kind if kind.is_pax_local_extensions() => return parse(content.get(..len()?)?),
            kind if kind.is_gnu_longname() || kind.is_gnu_longlink() => {
                rest = content.get(len()?.checked_next_multiple_of(BLOCK_BYTES)?..)?;
            }
            _ => return Some(Vec::new()),
        }
    }
}

/// Each record is `LENGTH KEY=VALUE\n`.
fn parse(mut content: &[u8]) -> Option<Vec<(&str, &[u8])>> {
    let mut records = Vec::new();
    while !content.is_empty() {
        let len = split(content, b' ')?.0.parse().ok()?;
        let (record, rest) = content.split_at_checked(len)?;
        let (_, pair) = split(record.strip_suffix(b"\n")?, b' ')?;
        records.push(split(pair, b'=')?);
        content = rest;
    }
    Some(records)
}

fn split(bytes: &[u8], separator: u8) -> Option<(&str, &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((str::from_utf8(&bytes[..at]).ok()?, &bytes[at + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_value_is_read_back(value: Vec<u8>, padding in 0..512usize) {
            let written = [("first", &value[..]), ("second", b"\n\n")];
            let mut archive = tar::Builder::new(vec![0; padding]);
            archive.append_pax_extensions(written).unwrap();
            prop_assert_eq!(super::records(archive.get_ref()), Some(written.to_vec()));
        }
    }
}
