//! Content codings (RFC 9110, section 8.4): how senders compress bodies, and how they are decompressed.

use std::io::Read;

use bytes::Bytes;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// Maximum number of codings per body, because each costs a full pass over it.
const CODINGS_MAX: usize = 4;

/// The codings of a body in the order in which they were applied, as `Content-Encoding` names them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContentCoding(String);

/// Why a body cannot be decompressed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecompressError {
    /// A coding is not supported.
    #[error(
        "content-encoding is \"{0}\", expected gzip, deflate or none, because the node must decompress this body"
    )]
    Unsupported(String),
    /// The body does not match its declared coding.
    #[error("content-encoding is \"{0}\", but the body is not compressed with it")]
    Malformed(String),
    /// The decompressed body is over the limit.
    #[error(
        "the body has more than {bytes_max} bytes after decompression (content-encoding \"{coding}\")"
    )]
    TooLarge {
        /// The value of `Content-Encoding`.
        coding: String,
        /// The limit.
        bytes_max: usize,
    },
}

impl ContentCoding {
    /// Reads the values of `Content-Encoding`; `None` when the body is not compressed.
    pub fn read<'a>(values: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let mut codings = String::new();
        for value in values {
            let value = String::from_utf8_lossy(value);
            let named = value.split(',').map(str::trim);
            for coding in named.filter(|name| !is_identity(name)) {
                if !codings.is_empty() {
                    codings.push_str(", ");
                }
                codings.push_str(coding);
            }
        }
        (!codings.is_empty()).then_some(Self(codings))
    }

    /// The value of the header.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Decompresses a body to at most `bytes_max` bytes. An empty body and valid JSON are returned unchanged: some proxies
    /// decompress a body and leave its header.
    ///
    /// # Errors
    /// When a coding is not supported, the body is not compressed with it, or the decompressed body is larger than that.
    pub fn decode(&self, body: &Bytes, bytes_max: usize) -> Result<Bytes, DecompressError> {
        // Compressed data fails to parse as JSON at its first byte, so this check costs nothing for it.
        if body.is_empty() || (body.len() <= bytes_max && is_json(body)) {
            return Ok(body.clone());
        }
        let codings: Vec<_> = self.0.split(", ").map(Coding::parse).collect();
        let unsupported = || DecompressError::Unsupported(self.0.clone());
        if codings.len() > CODINGS_MAX {
            return Err(unsupported());
        }
        // Checked before anything is decompressed.
        let codings: Option<Vec<_>> = codings.into_iter().collect();
        let codings = codings.ok_or_else(unsupported)?.into_iter().enumerate();
        let mut body = body.clone();
        for (remaining, coding) in codings.rev() {
            let bytes_max = match remaining {
                0 => bytes_max,
                // Compressing incompressible data adds less than a thousandth and a header.
                _ => bytes_max.saturating_add(bytes_max / 1000 + 64),
            };
            let decoded = coding.decode(&body, bytes_max);
            let decoded = decoded.map_err(|_| DecompressError::Malformed(self.0.clone()))?;
            if decoded.len() > bytes_max {
                let coding = self.0.clone();
                return Err(DecompressError::TooLarge { coding, bytes_max });
            }
            body = decoded.into();
        }
        Ok(body)
    }
}

/// A supported coding.
#[derive(Debug, Clone, Copy)]
enum Coding {
    Gzip,
    Deflate,
}

impl Coding {
    fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" => Some(Self::Gzip),
            "deflate" => Some(Self::Deflate),
            _ => None,
        }
    }

    /// Decompresses no more than one byte beyond the limit.
    fn decode(self, body: &[u8], bytes_max: usize) -> std::io::Result<Vec<u8>> {
        match self {
            Self::Gzip => read(MultiGzDecoder::new(body), bytes_max),
            // Some clients leave out the header of RFC 1950, as section 8.4.1.2 notes.
            Self::Deflate => read(ZlibDecoder::new(body), bytes_max)
                .or_else(|_| read(DeflateDecoder::new(body), bytes_max)),
        }
    }
}

/// Whether a name in `Content-Encoding` means no compression. Many clients send a charset there.
fn is_identity(name: &str) -> bool {
    matches!(
        name.to_ascii_lowercase().as_str(),
        "" | "identity" | "utf-8" | "utf8" | "us-ascii" | "iso-8859-1" | "windows-1252"
    )
}

fn is_json(body: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

fn read(decoder: impl Read, bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut decoded = Vec::new();
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    decoder
        .take(limit.saturating_add(1))
        .read_to_end(&mut decoded)?;
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::{DeflateEncoder, GzEncoder, ZlibEncoder};

    use super::*;

    fn gzip(body: &[u8]) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(body).unwrap();
        encoder.finish().unwrap().into()
    }

    fn zlib(body: &[u8]) -> Bytes {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(body).unwrap();
        encoder.finish().unwrap().into()
    }

    fn raw_deflate(body: &[u8]) -> Bytes {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(body).unwrap();
        encoder.finish().unwrap().into()
    }

    fn decode(coding: &str, body: &Bytes, bytes_max: usize) -> Result<Bytes, DecompressError> {
        let coding = ContentCoding::read([coding.as_bytes()].into_iter());
        coding.expect("a coding").decode(body, bytes_max)
    }

    #[test]
    fn codings_are_removed_in_reverse_order() {
        let text = b"to be or not to be";
        for (coding, body) in [
            ("gzip", gzip(text)),
            ("X-GZIP", gzip(text)),
            ("deflate", zlib(text)),
            ("deflate", raw_deflate(text)),
            ("gzip, deflate", zlib(&gzip(text))),
            ("deflate,identity , gzip", gzip(&zlib(text))),
            (
                "gzip",
                [gzip(b"to be "), gzip(b"or not to be")].concat().into(),
            ),
        ] {
            assert_eq!(
                decode(coding, &body, 18).as_deref(),
                Ok(&text[..]),
                "{coding}"
            );
        }
        assert_eq!(decode("br", &Bytes::new(), 0), Ok(Bytes::new()));
    }

    #[test]
    fn an_uncompressed_body_has_no_coding() {
        for values in [
            &[][..],
            &[""],
            &["identity"],
            &["Identity, ", "identity"],
            &["UTF-8"],
            &["utf8, identity"],
            &["iso-8859-1"],
        ] {
            let values = values.iter().map(|value| value.as_bytes());
            assert_eq!(ContentCoding::read(values), None);
        }
        let lines = [&b"gzip"[..], b"br ,identity"];
        let coding = ContentCoding::read(lines.into_iter()).unwrap();
        assert_eq!(coding.as_str(), "gzip, br");
    }

    #[test]
    fn json_is_taken_as_it_was_sent_whatever_its_coding() {
        let body = Bytes::from_static(b"{\"n\": 1.0}");
        for coding in ["gzip", "deflate", "br", "json"] {
            assert_eq!(decode(coding, &body, 10), Ok(body.clone()), "{coding}");
            assert!(decode(coding, &body, 9).is_err(), "{coding}");
        }
    }

    #[test]
    fn unsupported_coding_is_named_in_refusal() {
        let check = |coding: &str, body: &Bytes, expected: &str| {
            let why = decode(coding, body, 1000).expect_err(coding).to_string();
            assert!(why.contains(expected), "{coding}: {why}");
        };
        let body = gzip(b"x");
        check(
            "br",
            &body,
            "content-encoding is \"br\", expected gzip, deflate",
        );
        check(
            "gzip, zstd",
            &body,
            "content-encoding is \"gzip, zstd\", expected",
        );
        check("gzip,gzip,gzip,gzip,gzip", &body, "expected gzip, deflate");
        check(
            "gzip",
            &Bytes::from_static(b"{"),
            "the body is not compressed with it",
        );
        check(
            "gzip",
            &body.slice(..body.len() - 4),
            "is not compressed with it",
        );
        check("deflate", &body, "is not compressed with it");
        let bomb = gzip(&vec![0; 1_000_000]);
        check("gzip", &bomb, "more than 1000 bytes");
        check("gzip, gzip", &gzip(&bomb), "more than 1000 bytes");
    }

    #[test]
    fn a_bomb_is_read_no_further_than_the_limit() {
        let bomb = gzip(&vec![0; 1_000_000]);
        let read = Coding::Gzip.decode(&bomb, 1000).unwrap();
        assert_eq!(read.len(), 1001);
    }
}
