//! Escapes the characters that a terminal would obey: control characters, and those that reorder text.
//!
//! They become `\u001b` and so on, which means the same in a JSON string.

use std::fmt::Write as _;
use std::io::{self, Write};

/// A writer that applies [`text`]. Each write must consist of whole characters; other bytes become U+FFFD.
#[derive(Debug)]
pub struct Writer<W>(pub W);

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .write_all(text(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Escapes a text, except for its line breaks and tabs.
pub fn text(text: &str) -> String {
    escape(&text.replace("\r\n", "\n"), &['\n', '\t'])
}

/// Escapes a text so that it stays on one line.
pub fn line(text: &str) -> String {
    escape(text, &[])
}

/// Like [`line()`], for an error that may quote a traceback. The cause is the last line, so that line comes first, where it
/// survives truncation. Stack frames after it, which some languages print, are skipped.
pub fn last_line_first(text: &str) -> String {
    /// What Node.js and Rust print after a traceback.
    const TRAILERS: [&str; 2] = ["Node.js v", "note: run with `RUST_BACKTRACE"];
    let is_cause = |line: &&str| {
        !line.starts_with(char::is_whitespace)
            && !TRAILERS.iter().any(|trailer| line.starts_with(trailer))
    };
    // The other lines are blank, or only underline the one above.
    let mut lines = Vec::from_iter(
        text.lines()
            .filter(|line| line.contains(char::is_alphanumeric)),
    );
    if lines.len() < 2 {
        return line(text.trim());
    }
    // Buffered standard output can arrive after a traceback of Python, whose cause follows its frames.
    let header = lines
        .iter()
        .rposition(|line| line.ends_with("Traceback (most recent call last):"));
    let of_python =
        header.and_then(|header| (header + 1..lines.len()).find(|index| is_cause(&lines[*index])));
    let index = of_python.or_else(|| lines.iter().rposition(is_cause));
    let cause = lines.remove(index.unwrap_or(0));
    let others = Vec::from_iter(lines.into_iter().map(str::trim)).join(" | ");
    line(&format!("{} (context: {others})", cause.trim()))
}

fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        // Unicode's property Bidi_Control, and its line and paragraph separators.
        let changes_layout = matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if (character.is_control() || changes_layout) && !kept.contains(&character) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn traceback_starts_with_its_cause() {
        for (text, expected) in [
            ("exit code 1\n", "exit code 1"),
            ("exit code 1: Traceback:\r\n  File \"a.py\"\r\n    ^^^\r\nKeyError: 'id'\r\n", "KeyError: 'id' (context: exit code 1: Traceback: | File \"a.py\")"),
            ("a.js:1\n\nError: boom\n    at f (a.js:1)\n\nNode.js v22.1.0", "Error: boom (context: a.js:1 | at f (a.js:1) | Node.js v22.1.0)"),
            ("Traceback (most recent call last):\n  File a\nValueError: x\nstarting", "ValueError: x (context: Traceback (most recent call last): | File a | starting)"),
            ("Exception: boom\n\tat A.main", "Exception: boom (context: at A.main)"),
            ("a\n\u{1b}[2J", r"\u001b[2J (context: a)"),
        ] {
            assert_eq!(last_line_first(text), expected);
        }
    }

    #[test]
    fn only_controls_are_escaped() {
        for (given, expected) in [
            ("\x1b]0;title\x07", r"\u001b]0;title\u0007"),
            ("a\rb\x08\x7f\u{9b}", r"a\u000db\u0008\u007f\u009b"),
            ("\u{202e}a\u{2066}", r"\u202ea\u2066"),
            ("ä\t日本 שלום\r\n", "ä\t日本 שלום\n"),
        ] {
            assert_eq!(text(given), expected);
        }
        assert_eq!(line("a\nb"), r"a\u000ab");
    }

    #[test]
    fn control_split_over_two_writes_does_not_pass() {
        let mut writer = Writer(Vec::new());
        for byte in "\u{9b}".bytes() {
            writer.write_all(&[byte]).unwrap();
        }
        assert_eq!(writer.0, "\u{fffd}\u{fffd}".as_bytes());
    }
}
