//! The headers that are passed to a function or from it, in one buffer.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const LENGTH_BYTES: usize = size_of::<usize>();
/// The typical size of a browser's request header, including its two length prefixes.
const USUAL_HEADER_BYTES: usize = 64;

/// An ordered list of headers with lower-case names, which may repeat. Nothing is validated, and values need not be
/// text.
///
/// Names and values are length-prefixed in one buffer, so all headers of a request cost one allocation. Serialized as a
/// list of pairs.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<u8>);

impl Headers {
    /// Allocates capacity for this many headers of typical size.
    pub fn with_capacity(count: usize) -> Self {
        Self(Vec::with_capacity(count * USUAL_HEADER_BYTES))
    }

    /// Appends a header without normalizing its name.
    #[inline]
    pub fn push(&mut self, name: &str, value: impl AsRef<[u8]>) {
        for part in [name.as_bytes(), value.as_ref()] {
            self.0.extend_from_slice(&part.len().to_ne_bytes());
            self.0.extend_from_slice(part);
        }
    }

    /// Whether there is no header.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first value of a name.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let mut all = self.iter_bytes();
        all.find_map(|(known, value)| (known == name.as_bytes()).then_some(value))
    }

    /// All names with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.iter_bytes().map(|(name, value)| {
            let name = std::str::from_utf8(name).expect("a name was added as text");
            (name, value)
        })
    }

    /// Like [`Self::iter`], without UTF-8 validation of names.
    #[inline]
    pub fn iter_bytes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || Some((take_part(&mut rest)?, take_part(&mut rest)?)))
    }

    /// Copies each name and value.
    pub fn to_pairs(&self) -> Vec<(String, Bytes)> {
        let all = self.iter();
        all.map(|(name, value)| (name.to_owned(), Bytes::copy_from_slice(value)))
            .collect()
    }
}

impl<Name: AsRef<str>, Value: AsRef<[u8]>> Extend<(Name, Value)> for Headers {
    fn extend<Pairs: IntoIterator<Item = (Name, Value)>>(&mut self, pairs: Pairs) {
        for (name, value) in pairs {
            self.push(name.as_ref(), value);
        }
    }
}

impl<Name: AsRef<str>, Value: AsRef<[u8]>> FromIterator<(Name, Value)> for Headers {
    fn from_iter<Pairs: IntoIterator<Item = (Name, Value)>>(pairs: Pairs) -> Self {
        let mut headers = Self::default();
        headers.extend(pairs);
        headers
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_pairs().fmt(f)
    }
}

impl Serialize for Headers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_pairs().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<(String, Bytes)>::deserialize(deserializer).map(Self::from_iter)
    }
}

#[inline]
fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<LENGTH_BYTES>()?;
    let (part, after) = after.split_at_checked(usize::from_ne_bytes(*length))?;
    *rest = after;
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_headers_keep_their_order_and_the_wire_format_of_pairs() {
        let pairs = [("a", &b"1\r\nb: 2"[..]), ("", b""), ("a", b"\xff")];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), Bytes::from(value)));
        let headers = Headers::from_iter(pairs.clone());
        assert_eq!(headers.to_pairs(), pairs);
        assert_eq!(headers.get("a"), Some(&pairs[0].1[..]));
        assert_eq!(headers.get("b"), None);
        let sent = rmp_serde::to_vec(&pairs.to_vec()).unwrap();
        assert_eq!(rmp_serde::to_vec(&headers).unwrap(), sent);
        assert_eq!(rmp_serde::from_slice::<Headers>(&sent).unwrap(), headers);
    }
}
