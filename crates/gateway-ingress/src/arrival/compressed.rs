//! Requests with a compressed body. Functions that can see the content encoding receive the original bytes. The body is
//! decompressed where JSON or text is needed.

use background::emit;
use bytes::Bytes;
use gateway_core::body::{self, EdgeLimits};
use gateway_core::{Error, GatewayState};
use http::HeaderMap;
use protocol::event::{Compression, ContentCoding, EncodedEvent, Payload, is_json};
use protocol::{Event, Function};

use super::BufferedRequest;
use crate::dispatch::Kind;
use crate::request_headers::{JoinedHeaders, joined_headers, with_canonical_names};

/// A compressed body that an event contains as JSON or text.
#[derive(Clone)]
pub(crate) struct CompressedBody {
    coding: ContentCoding,
    /// The body decompressed, or why that is not possible.
    plain: Result<Bytes, Error>,
}

impl CompressedBody {
    /// Decompresses the body of a request if its event contains it as JSON or text. An `http` event of another media type
    /// contains the compressed bytes, beside the headers that name their coding.
    pub(crate) fn read(
        kind: &Kind,
        fields: &HeaderMap,
        body: &Bytes,
        limits: &EdgeLimits,
    ) -> Option<Self> {
        let coding = body::coding(fields)?;
        let content_type = fields.get(http::header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        if *kind == Kind::Http && !content_type.is_some_and(is_text_payload) {
            return None;
        }
        let plain = body::decompress(&coding, body, limits);
        Some(Self { coding, plain })
    }

    /// Whether decompression succeeded.
    pub(crate) fn is_readable(&self) -> bool {
        self.plain.is_ok()
    }
}

/// Whether events contain a body of this media type as JSON or, for typed subscriptions, as text.
fn is_text_payload(content_type: &str) -> bool {
    let empty = Payload::Bytes(Bytes::new());
    is_json(content_type) || empty.form_text(content_type).is_some()
}

impl BufferedRequest {
    /// The body as JSON or text.
    ///
    /// # Errors
    /// When it cannot be decompressed.
    pub(crate) fn plain_body(&self) -> Result<&Bytes, Error> {
        match &self.compressed {
            None => Ok(&self.body),
            Some(compressed) => compressed.plain.as_ref().map_err(Error::clone),
        }
    }

    /// Why the body is not available as JSON or text.
    pub(crate) fn unreadable(&self) -> Option<&Error> {
        self.compressed.as_ref()?.plain.as_ref().err()
    }

    /// The error for the client when its events are not accepted.
    pub(crate) fn not_emitted(&self, error: emit::Error) -> Error {
        match (error, self.unreadable()) {
            (emit::Error::Failed(failure), _) => failure.into(),
            (emit::Error::Unreadable, Some(why)) => why.clone(),
            (error @ emit::Error::Unreadable, None) => Error::invalid(error.to_string()),
        }
    }

    /// Converts the body to event data. A body that cannot be decompressed stays as bytes.
    ///
    /// # Errors
    /// Fails if the media type is JSON, but the body is not.
    pub(crate) fn payload(&self) -> Result<Payload, Error> {
        let Ok(body) = self.plain_body() else {
            return Ok(Payload::Bytes(self.body.clone()));
        };
        let payload = Payload::parse(self.content_type(), body.clone());
        payload.map_err(|error| Error::invalid(error.to_string()))
    }

    /// The headers for an event's data. For a decompressed body, `content-encoding` is removed and `content-length` is
    /// updated.
    pub(crate) fn joined_headers(&self) -> JoinedHeaders<'_> {
        let mut headers = joined_headers(&self.parts.headers);
        if let Some(CompressedBody {
            plain: Ok(plain), ..
        }) = &self.compressed
        {
            headers.retain(|(name, _)| *name != "content-encoding");
            let length = headers
                .iter_mut()
                .find(|(name, _)| *name == "content-length");
            if let Some((_, length)) = length {
                *length = plain.len().to_string().into();
            }
        }
        headers
    }

    /// Like [`Self::joined_headers`], with canonical names.
    pub(crate) fn event_headers(&self) -> Vec<(String, String)> {
        with_canonical_names(self.joined_headers())
    }

    /// If the body is compressed, makes its original bytes the event's data.
    pub(crate) fn with_sent_data(&self, mut event: Event) -> Event {
        if let Some(CompressedBody { coding, plain }) = &self.compressed {
            event.data = Payload::Bytes(self.body.clone());
            event.attributes.compression = Some(Compression {
                coding: coding.clone(),
                plain_bytes: plain.as_ref().ok().map(|plain| plain.len() as u64),
            });
        }
        event
    }

    /// Encodes an event of this request for a function.
    ///
    /// # Errors
    /// When the function needs the body decompressed, and that is not possible.
    pub(crate) fn encode(
        &self,
        shared: &GatewayState,
        event: &Event,
        function: &Function,
        is_typed: bool,
    ) -> Result<EncodedEvent, Error> {
        let encoded = event.encode_for(function, is_typed, shared.emitter.aws_account());
        encoded.map_err(|why| match self.unreadable() {
            Some(error) => error.clone(),
            None => Error::invalid(why.to_string()),
        })
    }
}
