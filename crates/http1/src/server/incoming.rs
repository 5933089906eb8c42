//! The body of a request.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::{fmt, io};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

/// The body of a request. What has not arrived with the head is read only on demand, and only until the response begins,
/// unless that has the extension [`FullDuplex`].
pub struct Incoming(Source);

enum Source {
    Whole(Bytes),
    Streamed(Pin<Box<dyn Body<Data = Bytes, Error = io::Error> + Send + Sync>>),
}

/// A response extension that keeps the request body readable until the response finishes.
#[derive(Debug, Clone, Copy)]
pub struct FullDuplex;

/// An extension for 101 responses. The body is sent without framing, and all client bytes go to an [`Incoming`].
#[derive(Debug, Clone)]
pub struct Tunnel(Arc<Mutex<Handover>>);

impl Tunnel {
    /// Makes a tunnel, and the body that gets the client's bytes once the response begins.
    pub fn new() -> (Self, Incoming) {
        let (handover, body) = streamed(None, Waker::noop());
        (Self(handover), body)
    }

    pub(super) fn attach(&self, connection: &Waker) -> Sender {
        self.0.lock().connection.clone_from(connection);
        Sender(Arc::clone(&self.0))
    }
}

impl Incoming {
    /// Wraps the body of a request of another version of HTTP.
    pub fn new(body: impl Body<Data = Bytes, Error = io::Error> + Send + Sync + 'static) -> Self {
        Self(Source::Streamed(Box::pin(body)))
    }

    /// Takes the body if it arrived with the head, and has at most this many bytes.
    pub fn take_whole(&mut self, bytes_max: u64) -> Option<Bytes> {
        match &mut self.0 {
            Source::Whole(body) if body.len() as u64 <= bytes_max => Some(std::mem::take(body)),
            Source::Whole(_) | Source::Streamed(_) => None,
        }
    }

    /// How many bytes are left, if the client announced that.
    pub fn length(&self) -> Option<u64> {
        self.size_hint().exact()
    }

    /// Reads the next piece; `None` at the end. Trailers are skipped. The caller limits size and time.
    ///
    /// # Errors
    /// When the body is malformed or incomplete.
    pub async fn next_piece(&mut self) -> io::Result<Option<Bytes>> {
        while let Some(frame) = poll_fn(|context| Pin::new(&mut *self).poll_frame(context)).await {
            if let Ok(piece) = frame?.into_data() {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }
}

impl From<Bytes> for Incoming {
    fn from(body: Bytes) -> Self {
        Self(Source::Whole(body))
    }
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = io::Error;

    #[inline]
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut self.0 {
            Source::Whole(body) if body.is_empty() => Poll::Ready(None),
            Source::Whole(body) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(body))))),
            Source::Streamed(body) => body.as_mut().poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Whole(body) => body.is_empty(),
            Source::Streamed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Source::Whole(body) => SizeHint::with_exact(body.len() as u64),
            Source::Streamed(body) => body.size_hint(),
        }
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Incoming").field(&self.size_hint()).finish()
    }
}

/// The connection's end of a streamed body. Dropping it before the last piece fails the body.
///
/// Both ends are usually in one task. A channel would make that task wake itself for each piece, and the runtime another worker.
#[derive(Debug)]
pub(super) struct Sender(Arc<Mutex<Handover>>);

struct Receiver {
    handover: Arc<Mutex<Handover>>,
    /// Bytes that are still to come, if the client announced a length.
    remaining: Option<u64>,
}

#[derive(Debug)]
struct Handover {
    piece: Option<io::Result<Bytes>>,
    is_ended: bool,
    /// Set while the reader waits for a piece.
    reader: Option<Waker>,
    connection: Waker,
}

impl Sender {
    /// Makes a streamed body. The connection's task must check [`Sender::is_wanted`] after each poll of the handler.
    pub(super) fn new(length: Option<u64>, connection: &Waker) -> (Self, Incoming) {
        let (handover, body) = streamed(length, connection);
        (Self(handover), body)
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.0.lock().reader.is_some()
    }

    /// Hands over a wanted piece. The connection's task must poll the handler next.
    pub(super) fn send(&self, piece: io::Result<Bytes>, is_last: bool) {
        let mut handover = self.0.lock();
        (handover.piece, handover.is_ended) = (Some(piece), is_last);
        if let Some(reader) = handover.reader.take()
            && !reader.will_wake(&handover.connection)
        {
            reader.wake();
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if !self.0.lock().is_ended {
            self.send(Err(broken("the request has ended")), true);
        }
    }
}

impl Body for Receiver {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self {
            handover,
            remaining,
        } = self.get_mut();
        let mut handover = handover.lock();
        if let Some(piece) = handover.piece.take().transpose()?
            && !piece.is_empty()
        {
            *remaining = remaining.map(|bytes| bytes - piece.len() as u64);
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        if handover.is_ended {
            return Poll::Ready(None);
        }
        let is_new = handover.reader.replace(context.waker().clone()).is_none();
        if is_new && !handover.connection.will_wake(context.waker()) {
            handover.connection.wake_by_ref();
        }
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

fn streamed(length: Option<u64>, connection: &Waker) -> (Arc<Mutex<Handover>>, Incoming) {
    let handover = Arc::new(Mutex::new(Handover {
        piece: None,
        is_ended: false,
        reader: None,
        connection: connection.clone(),
    }));
    let receiver = Receiver {
        handover: Arc::clone(&handover),
        remaining: length,
    };
    (handover, Incoming::new(receiver))
}

/// The error of a body that cannot be read to its end.
pub(super) fn broken(why: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
