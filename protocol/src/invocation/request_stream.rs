//! The bytes that a client sends while its call runs: a streamed body, or its side of a WebSocket.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::code::Failure;

/// The chunks of a [`RequestStream`]. A failure is the last item.
pub type RequestChunks = BoxStream<'static, Result<Bytes, Failure>>;

/// A stream that only one attempt can take; clones share it. The call can be retried only until the stream is taken.
#[derive(Clone, Serialize, Deserialize)]
pub struct RequestStream {
    /// What the bytes are.
    pub kind: StreamKind,
    #[serde(skip)]
    pieces: Arc<Mutex<Option<RequestChunks>>>,
}

/// What the bytes of a [`RequestStream`] are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamKind {
    /// A body of this length.
    Length(u64),
    /// A body of unknown length.
    Chunked,
    /// Everything that the client sends after the function responds with status 101.
    WebSocket {
        /// How long the connection stays open once its instance or node is retired.
        grace_ms: u64,
    },
}

impl RequestStream {
    /// A placeholder deadline for a call whose client is still sending. Idle timeouts bound such a call instead.
    pub const DURATION_MAX: Duration = Duration::from_hours(365 * 24);

    /// Creates a stream that was not taken yet.
    pub fn new(kind: StreamKind, pieces: RequestChunks) -> Self {
        Self {
            kind,
            pieces: Arc::new(Mutex::new(Some(pieces))),
        }
    }

    /// Attaches the chunks to a stream that was deserialized from a peer's message.
    pub fn attach(&self, pieces: RequestChunks) {
        *self.pieces.lock() = Some(pieces);
    }

    /// Takes the chunks; `None` if they were already taken.
    pub fn take(&self) -> Option<RequestChunks> {
        self.pieces.lock().take()
    }

    /// Whether any bytes may have been consumed.
    pub fn is_taken(&self) -> bool {
        self.pieces.lock().is_none()
    }

    /// Whether the request asks for a WebSocket.
    pub fn is_websocket(&self) -> bool {
        matches!(self.kind, StreamKind::WebSocket { .. })
    }
}

/// Compares what is sent to a peer.
impl PartialEq for RequestStream {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind
    }
}

impl Eq for RequestStream {}

impl fmt::Debug for RequestStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RequestStream").field(&self.kind).finish()
    }
}
