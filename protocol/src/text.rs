//! Decodes text files, and shortens error messages.

use std::borrow::Cow;

/// The character that Windows puts at the start of a text file.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Why bytes are not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    /// This line has bytes that are not UTF-8.
    #[error("it is not UTF-8 in line {0}; save it as UTF-8 text")]
    Utf8(usize),
    /// The text has the byte order mark of UTF-16, but a truncated character or an unpaired surrogate.
    #[error(
        "it is not valid UTF-16, although it begins with its byte order mark; save it as UTF-8 text"
    )]
    Utf16,
    /// This line has a NUL character, as UTF-32, UTF-16 without a byte order mark and most binary files do.
    #[error("it has a NUL byte in line {0}, expected UTF-8 text, or UTF-16 with a byte order mark")]
    Nul(usize),
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no mark, and is borrowed exactly if the bytes are UTF-8.
///
/// # Errors
/// When the bytes have another encoding, or contain NUL.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, InvalidText> {
    let line_after = |start: &[u8]| start.split(|byte| *byte == b'\n').count();
    let text: Cow<'_, str> = match bytes {
        [0xFF, 0xFE, units @ ..] => String::from_utf16le(units)
            .or(Err(InvalidText::Utf16))?
            .into(),
        [0xFE, 0xFF, units @ ..] => String::from_utf16be(units)
            .or(Err(InvalidText::Utf16))?
            .into(),
        _ => str::from_utf8(bytes)
            .map_err(|error| InvalidText::Utf8(line_after(&bytes[..error.valid_up_to()])))?
            .trim_prefix(BYTE_ORDER_MARK)
            .into(),
    };
    if let Some((start, _)) = text.split_once('\0') {
        return Err(InvalidText::Nul(line_after(start.as_bytes())));
    }
    Ok(text)
}

/// Whether bytes begin with a mark that [`decode`] would remove. This matters where they are passed on unchanged.
pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [0xEF, 0xBB, 0xBF, ..] | [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]
    )
}

/// Shortens text to `chars_max` characters by replacing its middle with `…`. Both ends matter in a traceback: JavaScript names
/// the exception first, and Python names it last.
pub fn truncate_middle(text: &str, chars_max: usize) -> String {
    if text.chars().nth(chars_max).is_none() {
        return text.to_owned();
    }
    let Some(kept) = chars_max.checked_sub(1) else {
        return String::new();
    };
    let head: String = text.chars().take(kept / 2).collect();
    let tail = text.chars().rev().take(kept.div_ceil(2));
    let tail_bytes: usize = tail.map(char::len_utf8).sum();
    format!("{head}…{}", &text[text.len() - tail_bytes..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"ä\": \"\u{1F600}\"}";

    fn units(to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        TEXT.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn truncation_keeps_lines_and_both_ends() {
        for (text, chars_max, expected) in [
            ("äöü", 3, "äöü"),
            ("ä\nbcdef\nöü", 6, "ä\n…\nöü"),
            ("ab", 1, "…"),
            ("ab", 0, ""),
        ] {
            assert_eq!(truncate_middle(text, chars_max), expected);
        }
    }

    #[test]
    fn text_of_windows_editors_is_read() {
        assert_eq!(decode(TEXT.as_bytes()).unwrap(), TEXT);
        assert!(!has_byte_order_mark(TEXT.as_bytes()));
        for bytes in [
            [&[0xEF, 0xBB, 0xBF], TEXT.as_bytes()].concat(),
            [vec![0xFF, 0xFE], units(u16::to_le_bytes)].concat(),
            [vec![0xFE, 0xFF], units(u16::to_be_bytes)].concat(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
            assert!(has_byte_order_mark(&bytes), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_rejected() {
        for (bytes, expected) in [
            (&b"a\r\nM\xE4rz"[..], InvalidText::Utf8(2)),
            (b"{\0}\0", InvalidText::Nul(1)),
            (b"a\nb\0", InvalidText::Nul(2)),
            (b"\xFF\xFE\0\0{\0\0\0", InvalidText::Nul(1)),
            (b"\xFF\xFE{\0}", InvalidText::Utf16),
            (b"\xFF\xFE{\0\0\xD8}\0", InvalidText::Utf16),
        ] {
            assert_eq!(decode(bytes), Err(expected), "{bytes:?}");
        }
    }
}
