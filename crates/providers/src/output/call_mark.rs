//! The mark with which a program says which invocation wrote a line: `ESC _ hearth:ID ESC \`.
//!
//! Terminals ignore such a sequence, so it is also invisible to someone who reads a container's output directly.

use protocol::InvocationId;

const ESCAPE: u8 = 0x1b;
const START: &[u8] = b"\x1b_hearth:";
const END: &[u8] = b"\x1b\\";
const ID_BYTES_MAX: usize = 64;

/// The size of the longest mark.
pub(super) const BYTES_MAX: usize = START.len() + ID_BYTES_MAX + END.len();

/// Removes the mark from a line, and returns the invocation that it names. The mark can follow unterminated output of
/// another thread or process.
pub(super) fn remove(line: &mut Vec<u8>) -> Option<InvocationId> {
    let start = line.windows(START.len()).position(|part| part == START)?;
    let rest = &line[start + START.len()..];
    let id_len = rest.iter().position(|byte| *byte == ESCAPE)?;
    let (id, rest) = rest.split_at(id_len);
    if !rest.starts_with(END) {
        return None;
    }
    let id = str::from_utf8(id).ok()?.parse().ok()?;
    line.drain(start..start + START.len() + id_len + END.len());
    Some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_mark_with_a_valid_id_is_removed() {
        for (line, id, rest) in [
            ("\x1b_hearth:a-1\x1b\\text", Some("a-1"), Some("text")),
            ("50%\x1b_hearth:a\x1b\\text", Some("a"), Some("50%text")),
            ("\x1b_hearth:a\x1b\\", Some("a"), Some("")),
            ("\x1b[31mred\x1b[0m", None, None),
            ("\x1b_hearth:a", None, None),
            ("\x1b_hearth:a\x1b[0m", None, None),
            ("\x1b_hearth:\x1b\\text", None, None),
            ("\x1b_hearth:a b\x1b\\text", None, None),
        ] {
            let mut bytes = line.as_bytes().to_vec();
            let found = remove(&mut bytes);
            assert_eq!(found.as_ref().map(InvocationId::as_str), id, "{line:?}");
            assert_eq!(bytes, rest.unwrap_or(line).as_bytes(), "{line:?}");
        }
    }
}
