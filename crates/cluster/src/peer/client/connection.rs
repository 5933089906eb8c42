//! One HTTP/1.1 connection to a peer, polled by its user.
//!
//! A connection has no task of its own: the future of a call polls it. That saves two task switches per call, and dropping the
//! future closes the connection, which tells the peer that the call is cancelled.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http1::answer::{self, Framing, take_head};
use http1::{AnswerOptions, Output, RemainingBody, Timer};
use rustls::ClientConfig;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::peer::frame::{self, PeerRequest, SMALL_BYTES_MAX};
use crate::peer::{Error, Peer, tls};

/// Read buffer sizes for a response head and for a streamed body. The latter fits one TLS record.
const READ_BYTES: usize = 2 * 1024;
const STREAM_READ_BYTES: usize = 16 * 1024;

/// One connection; it carries at most one request at a time.
#[derive(Debug)]
pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    input: BytesMut,
    output: Output,
    is_kept: bool,
    pub(super) timer: Timer,
    /// When it was last returned to the pool.
    pub(super) idle_since: Instant,
}

/// A response.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    /// The body, unless it is streamed.
    pub(super) message: Bytes,
    pub(super) rest: Option<Box<RemainingBody>>,
}

/// Why there is no [`Answer`].
#[derive(Debug)]
pub(super) enum ExchangeError {
    /// The connection had ended before a byte of the request was written.
    Unsent,
    /// The connection closed after writing began.
    Lost(String),
    TooLarge(usize),
}

impl Connection {
    /// Connects, with the TLS handshake.
    pub(super) async fn open(address: SocketAddr, tls: Arc<ClientConfig>) -> io::Result<Box<Self>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(tls)
            .connect(tls::server_name(), stream)
            .await?;
        Ok(Self::new(stream))
    }

    /// Wraps a connection without a request.
    pub(super) fn new(stream: TlsStream<TcpStream>) -> Box<Self> {
        Box::new(Self {
            stream,
            input: BytesMut::new(),
            output: Output::default(),
            is_kept: true,
            timer: Timer::default(),
            idle_since: Instant::now(),
        })
    }

    pub(super) fn into_stream(self) -> TlsStream<TcpStream> {
        self.stream
    }

    /// Whether an idle connection is still open. The only thing to read from one is EOF.
    pub(super) async fn is_open(&mut self) -> bool {
        poll_fn(|context| Poll::Ready(pin!(self.read(READ_BYTES)).poll(context).is_pending())).await
    }

    /// Sends a request, and reads the whole response or the HTTP head of a streamed one.
    pub(super) async fn exchange(
        &mut self,
        request: PeerRequest,
        bytes_max: usize,
    ) -> Result<Answer, ExchangeError> {
        if !self.is_open().await {
            return Err(ExchangeError::Unsent);
        }
        let may_stream = request.may_stream;
        request.write(&mut self.output);
        // Read even if the write fails: the peer may have sent a rejection before it stopped reading.
        let sent = poll_fn(|context| self.output.poll_send(&mut self.stream, context)).await;
        self.is_kept = sent.is_ok();
        let mut seen = 0;
        let (status, mut framing) = loop {
            self.read(READ_BYTES).await?;
            let head = take_head(&mut self.input, &mut seen, AnswerOptions::default());
            if let Some((head, framing)) = head.map_err(lost)? {
                self.is_kept &= head.is_kept;
                break (StatusCode::from_u16(head.status).map_err(lost)?, framing);
            }
        };
        let is_ok = status == StatusCode::OK;
        // Only a streamed response has no length. The peer limits its size.
        if may_stream && is_ok && !matches!(framing, Framing::Length(_)) {
            let rest = Some(Box::new(RemainingBody::new(framing, usize::MAX)));
            return Ok(Answer {
                status,
                message: Bytes::new(),
                rest,
            });
        }
        let bytes_max = if is_ok { bytes_max } else { SMALL_BYTES_MAX };
        loop {
            match framing.take_complete_body(&mut self.input, bytes_max) {
                Ok(Some(message)) => {
                    if message.len() > STREAM_READ_BYTES {
                        // An idle connection must not keep the memory of a large message.
                        self.input = BytesMut::from(&self.input[..]);
                    }
                    return Ok(Answer {
                        status,
                        message,
                        rest: None,
                    });
                }
                Ok(None) => framing.reserve(&mut self.input),
                Err(answer::Error::TooLarge) => return Err(ExchangeError::TooLarge(bytes_max)),
                Err(error) => return Err(lost(error)),
            }
            self.read(1).await?;
        }
    }

    /// Reads a streamed body until the head of its message is complete; returns all bytes read.
    pub(super) async fn read_start(
        &mut self,
        rest: &mut RemainingBody,
    ) -> Result<Bytes, ExchangeError> {
        let mut start = BytesMut::new();
        // The decoder reports a message that is incomplete, or whose head is too long.
        while let Some(piece) = self.next(rest).await? {
            start.extend_from_slice(&piece);
            if frame::has_head(&start) {
                break;
            }
        }
        Ok(start.freeze())
    }

    /// Reads the next piece of a streamed body; `None` at its end.
    ///
    /// # Cancel safety
    /// Dropping the future loses no data.
    pub(super) async fn next(
        &mut self,
        rest: &mut RemainingBody,
    ) -> Result<Option<Bytes>, ExchangeError> {
        while !rest.is_ended() {
            let piece = rest.take(&mut self.input).map_err(lost)?;
            if !piece.is_empty() {
                return Ok(Some(piece));
            }
            if !rest.is_ended() {
                self.read(STREAM_READ_BYTES).await?;
            }
        }
        Ok(None)
    }

    /// Whether the connection can take another request, after a response was read to its end.
    pub(super) fn is_reusable(&self) -> bool {
        self.is_kept && self.input.is_empty()
    }

    async fn read(&mut self, room: usize) -> Result<(), ExchangeError> {
        self.input.reserve(room);
        match self.stream.read_buf(&mut self.input).await {
            Ok(1..) => Ok(()),
            // A killed peer does not close its TLS session. Replace rustls's verbose error for that case.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(lost(error)),
            Ok(0) | Err(_) => Err(lost(answer::Error::Cut)),
        }
    }
}

impl Answer {
    pub(super) fn into_message(self, peer: &Peer) -> Result<Bytes, Error> {
        match self.status {
            StatusCode::OK => Ok(self.message),
            status => Err(frame::refusal_error(peer, status, &self.message)),
        }
    }
}

impl ExchangeError {
    pub(super) fn into_error(self, peer: &Peer) -> Error {
        let peer = peer.name.clone();
        match self {
            Self::Unsent => Error::Refused {
                peer,
                why: "the connection ended before the request was written".into(),
            },
            Self::Lost(why) => Error::Interrupted { peer, why },
            Self::TooLarge(bytes_max) => Error::Protocol {
                peer,
                why: format!("more than {bytes_max} bytes"),
            },
        }
    }
}

fn lost(error: impl std::error::Error) -> ExchangeError {
    ExchangeError::Lost(error.to_string())
}
