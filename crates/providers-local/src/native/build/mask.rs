//! Replaces the values of secrets in a stream of output.

use aho_corasick::{AhoCorasick, AhoCorasickKind, BuildError, MatchKind};

const MASK: &[u8] = b"***";
/// Shorter lines of a secret that has several, such as the braces of a JSON file, would garble unrelated output.
const LINE_BYTES_MIN: usize = 4;
/// Longer lines are masked in parts. This limits how much output is held back and searched again.
const LINE_BYTES_MAX: usize = 256;
/// A word of this length that contains a digit is probably a token, such as the one in an `.npmrc` file or a URL.
const TOKEN_BYTES_MIN: usize = 12;

/// Masks each line of each secret, and the tokens within it, also if they arrive in several pieces.
#[derive(Debug, Clone)]
pub(super) struct Masker {
    lines: AhoCorasick,
    /// The end of an incomplete line, which may be the start of a secret.
    pending: Vec<u8>,
}

impl Masker {
    pub(super) fn new<'a>(secrets: impl Iterator<Item = &'a [u8]>) -> Result<Self, BuildError> {
        let lines = secrets.map(<[u8]>::trim_ascii).flat_map(|secret| {
            let bytes_min = secret.len().clamp(1, LINE_BYTES_MIN);
            let lines = secret.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
            let words = secret.split(|byte| b" \t\r\n=:@\"'<>".contains(byte));
            let tokens = words.filter(|word| {
                word.len() >= TOKEN_BYTES_MIN && word.iter().any(u8::is_ascii_digit)
            });
            let parts = lines
                .chain(tokens)
                .flat_map(|text| text.chunks(LINE_BYTES_MAX));
            parts.filter(move |part| part.len() >= bytes_min)
        });
        let mut builder = AhoCorasick::builder();
        // The default for few patterns is a table that takes up to 1 KiB for each byte of the secrets.
        builder.kind(Some(AhoCorasickKind::ContiguousNFA));
        Ok(Self {
            lines: builder
                .match_kind(MatchKind::LeftmostLongest)
                .build(lines)?,
            pending: Vec::new(),
        })
    }

    /// Adds a piece of the stream, and returns the output that is now safe to show.
    pub(super) fn push(&mut self, piece: &[u8]) -> Vec<u8> {
        self.pending.extend_from_slice(piece);
        let line_break = self.pending.iter().rposition(|byte| *byte == b'\n');
        let line_start = line_break.map_or(0, |at| at + 1);
        let tail_start = (self.pending.len()).saturating_sub(self.lines.max_pattern_len());
        self.take(line_start.max(tail_start))
    }

    /// Returns the rest, at the end of the stream.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.take(self.pending.len())
    }

    /// Removes and masks the bytes before `end`, with the rest of a secret that starts among them.
    fn take(&mut self, end: usize) -> Vec<u8> {
        let mut masked = Vec::new();
        let mut done = 0;
        let secrets = self.lines.find_iter(&self.pending);
        for secret in secrets.take_while(|secret| secret.start() < end) {
            masked.extend_from_slice(&self.pending[done..secret.start()]);
            masked.extend_from_slice(MASK);
            done = secret.end();
        }
        masked.extend(self.pending.drain(..end.max(done)).skip(done));
        masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_wherever_the_stream_is_split() {
        let json = "{\r\n  \"key\": \"value\"\r\n}\r\n";
        let long = "a".repeat(LINE_BYTES_MAX) + "tail";
        for (secrets, output, expected) in [
            (&[][..], "a\nb", "a\nb"),
            (&["", "\n"], "a\nb", "a\nb"),
            (&["token\n"], "a token\ntokentoken to", "a ***\n****** to"),
            (&["ab"], "aab b", "a*** b"),
            (&["token", "token-2"], "token-2 token-", "*** ***-"),
            (&[long.as_str()], long.as_str(), "******"),
            (
                &["url = https://user:pypi-0123456789@host"],
                "user:pypi-0123456789@",
                "user:***@",
            ),
            (&[json], json, "{\r\n  ***\r\n}\r\n"),
        ] {
            for piece_len in 1..=output.len() {
                let values = secrets.iter().map(|secret| secret.as_bytes());
                let mut masker = Masker::new(values).unwrap();
                let pieces = output.as_bytes().chunks(piece_len);
                let mut masked: Vec<u8> = pieces.flat_map(|piece| masker.push(piece)).collect();
                masked.extend(masker.finish());
                assert_eq!(String::from_utf8(masked).unwrap(), expected, "{piece_len}");
            }
        }
    }

    #[test]
    fn only_the_end_of_an_incomplete_line_is_held_back() {
        let mut masker = Masker::new([&b"token"[..]].into_iter()).unwrap();
        assert_eq!(masker.push(b"one\ntwo"), b"one\n");
        assert_eq!(masker.push(b" three"), b"two ");
        let mut without_secrets = Masker::new(std::iter::empty()).unwrap();
        assert_eq!(without_secrets.push(b"50%"), b"50%");
    }
}
