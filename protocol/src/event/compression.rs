//! Events with compressed data. The data is stored compressed, and decompressed for functions that need JSON or text.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Attributes, ContentCoding, Event, Payload};

/// How the data of an event is compressed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compression {
    /// The content codings.
    pub coding: ContentCoding,
    /// The decompressed length, measured when the event was accepted. Absent if the data cannot be decompressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_bytes: Option<u64>,
}

impl Event {
    /// Returns the event with decompressed data, or unchanged if that is not possible.
    pub fn plain(&self) -> Cow<'_, Self> {
        match self.plain_data() {
            None => Cow::Borrowed(self),
            Some(data) => Cow::Owned(Self {
                data,
                attributes: Attributes {
                    compression: None,
                    ..self.attributes.clone()
                },
                ..self.clone()
            }),
        }
    }

    /// The `content-encoding` header, if the data is compressed.
    pub(super) fn content_encoding(&self) -> Option<(String, Bytes)> {
        let compression = self.attributes.compression.as_ref()?;
        let value = Bytes::copy_from_slice(compression.coding.as_str().as_bytes());
        Some(("content-encoding".to_owned(), value))
    }

    fn plain_data(&self) -> Option<Payload> {
        let compression = self.attributes.compression.as_ref()?;
        let bytes_max = usize::try_from(compression.plain_bytes?).ok()?;
        let plain = compression.coding.decode(self.data.bytes(), bytes_max);
        let plain = plain.ok()?;
        let data = Payload::parse(Some(&self.data_type), plain.clone());
        Some(data.unwrap_or(Payload::Bytes(plain)))
    }
}
