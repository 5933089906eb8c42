//! Decodes text as editors and shells write it: UTF-8, or UTF-16 that begins with a byte order mark or an ASCII character.
//! Also shortens error messages.

use std::borrow::Cow;

/// Why bytes cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    /// The text is UTF-32, which no program writes by default.
    #[error("it is UTF-32, expected UTF-8")]
    Utf32,
    /// The text is UTF-16 with a truncated character or an unpaired surrogate at this byte offset.
    #[error("it is UTF-16 that is broken at byte {0}, expected UTF-8")]
    Utf16(usize),
}

/// Returns text as UTF-8 without a byte order mark. Bytes that have no mark and do not begin with an ASCII character in UTF-16
/// are returned unchanged, UTF-8 or not.
///
/// # Errors
/// When it is UTF-32, or broken UTF-16.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, [u8]>, InvalidText> {
    match bytes {
        [0xEF, 0xBB, 0xBF, text @ ..] => Ok(Cow::Borrowed(text)),
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(InvalidText::Utf32),
        [0xFF, 0xFE, text @ ..] => utf16(text, 2, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => utf16(text, 2, u16::from_be_bytes),
        [1..=0x7F, 0, 0, 0, ..] | [0, 0, 0, 1..=0x7F, ..] => Err(InvalidText::Utf32),
        [1..=0x7F, 0, ..] => utf16(bytes, 0, u16::from_le_bytes),
        [0, 1..=0x7F, ..] => utf16(bytes, 0, u16::from_be_bytes),
        _ => Ok(Cow::Borrowed(bytes)),
    }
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

/// Decodes UTF-16 that begins at byte `start` of the input.
fn utf16(
    text: &[u8],
    start: usize,
    unit: fn([u8; 2]) -> u16,
) -> Result<Cow<'_, [u8]>, InvalidText> {
    let (pairs, rest) = text.as_chunks::<2>();
    let mut position = start;
    let mut decoded = String::with_capacity(pairs.len());
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        let character = character.map_err(|_| InvalidText::Utf16(position))?;
        position += character.len_utf16() * 2;
        decoded.push(character);
    }
    match rest {
        [] => Ok(Cow::Owned(decoded.into_bytes())),
        _ => Err(InvalidText::Utf16(position)),
    }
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
        let little = units(u16::to_le_bytes);
        let big = units(u16::to_be_bytes);
        for bytes in [
            TEXT.as_bytes().to_vec(),
            [&[0xEF, 0xBB, 0xBF], TEXT.as_bytes()].concat(),
            [&[0xFF, 0xFE], &little[..]].concat(),
            [&[0xFE, 0xFF], &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT.as_bytes(), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, expected) in [
            (&b"\xFF\xFE\0\0{\0\0\0"[..], InvalidText::Utf32),
            (b"\0\0\0{", InvalidText::Utf32),
            (b"\xFF\xFE{\0}", InvalidText::Utf16(4)),
            (b"\xFF\xFE{\0\0\xD8}\0", InvalidText::Utf16(4)),
        ] {
            assert_eq!(decode(bytes), Err(expected), "{bytes:?}");
        }
    }

    #[test]
    fn other_text_stays_unchanged() {
        for bytes in [&b""[..], b"{", b"\0", b"\x80\x81", b"\0\0", b"a"] {
            assert_eq!(decode(bytes).unwrap(), bytes);
        }
    }
}
