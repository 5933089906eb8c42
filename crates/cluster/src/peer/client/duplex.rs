//! Forwards an invocation whose request is streamed.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use http1::answer::{self, Framing, take_head};
use http1::{AnswerOptions, Duplex, DuplexError, RemainingBody, Timer};
use protocol::invocation::{Body, BodyStream, RequestStream, StreamKind};
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::time::duration_ms;
use protocol::{Deadline, Failure};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;

use super::connection::Connection;
use super::pool::PeerConnections;
use super::{acquire, until_peer_gone};
use crate::peer::frame::{self, CONTINUE, KEPT, SMALL_BYTES_MAX};
use crate::peer::{Error, Peer};

type PeerDuplex = Duplex<TlsStream<TcpStream>>;

/// A call that the peer has accepted. Dropping it closes the connection, which cancels the run.
struct Exchange {
    connections: Arc<PeerConnections>,
    duplex: PeerDuplex,
    body: RemainingBody,
    deadline: Instant,
    timer: Timer,
}

/// Forwards a streamed request. The stream is consumed only after the call reaches the peer's function. From then on,
/// the peer enforces the timeouts.
pub(super) async fn invoke(
    connections: Arc<PeerConnections>,
    mut head: InvokeHead,
    request: RequestStream,
    deadline: Instant,
    bytes_max: usize,
) -> Result<(ReplyHead, Body), Error> {
    let socket = connect(&connections, deadline).await?;
    head.remaining_ms = duration_ms(deadline.saturating_duration_since(Instant::now()));
    let mut timer = Timer::default();
    let beginning = Box::pin(begin(&connections.peer, socket, &head));
    let begun = until_peer_gone(&connections, &mut timer, deadline, beginning).await?;
    if matches!(begun, Err(Error::Interrupted { .. })) {
        connections.stop_reuse();
    }
    let (duplex, framing) = begun?;
    let mut exchange = Box::new(Exchange {
        connections,
        duplex,
        body: RemainingBody::new(framing, usize::MAX),
        deadline,
        timer,
    });
    let (reply, first) = exchange.read_reply(&request).await?;
    let Some(streamed) = reply.stream else {
        let body = exchange.read_rest(&first, bytes_max).await?;
        exchange.release();
        return Ok((reply, Body::Whole(body)));
    };
    exchange.send(&request);
    let remaining = Duration::from_millis(streamed.remaining_ms).min(RequestStream::DURATION_MAX);
    let until = Deadline::at((Instant::now() + remaining).into_std());
    let rest = stream::try_unfold(exchange, |mut exchange| async move {
        let next = exchange.next_of_run().await?;
        let Some(piece) = next else {
            exchange.release();
            return Ok::<_, Failure>(None);
        };
        Ok(Some((piece, exchange)))
    });
    let first = (!first.is_empty()).then_some(Ok::<_, Failure>(first));
    let body = BodyStream::new(streamed.length, until, stream::iter(first).chain(rest));
    Ok((reply, Body::Stream(body)))
}

async fn connect(
    connections: &PeerConnections,
    deadline: Instant,
) -> Result<TlsStream<TcpStream>, Error> {
    loop {
        let (mut connection, is_reused) = match connections.take() {
            Some(connection) => (connection, true),
            None => Box::pin(acquire(connections, deadline)).await?,
        };
        if !is_reused || connection.is_open().await {
            return Ok(connection.into_stream());
        }
    }
}

/// Sends the head of the invocation, and reads the HTTP head of the response.
async fn begin(
    peer: &Peer,
    socket: TlsStream<TcpStream>,
    head: &InvokeHead,
) -> Result<(PeerDuplex, Framing), Error> {
    let request = frame::stream_request(head);
    let begun = Duplex::begin(socket, &request).await;
    let mut duplex = begun.map_err(|error| lost(peer, error))?;
    let response = read_response(&mut duplex).await;
    let (status, framing, text) = response.map_err(|error| lost(peer, error))?;
    match StatusCode::from_u16(status).map_err(|error| lost(peer, error))? {
        StatusCode::OK => Ok((duplex, framing)),
        status => Err(frame::refusal_error(peer, status, &text)),
    }
}

/// Reads the status, the framing of the body, and the text of a refusal.
async fn read_response(duplex: &mut PeerDuplex) -> Result<(u16, Framing, Bytes), DuplexError> {
    let mut seen = 0;
    let (head, mut framing) = loop {
        read_more(duplex).await?;
        if let Some(head) = take_head(&mut duplex.input, &mut seen, AnswerOptions::default())? {
            break head;
        }
    };
    if head.status == 200 {
        return Ok((head.status, framing, Bytes::new()));
    }
    loop {
        if let Some(text) = framing.take_complete_body(&mut duplex.input, SMALL_BYTES_MAX)? {
            return Ok((head.status, framing, text));
        }
        read_more(duplex).await?;
    }
}

async fn read_more(duplex: &mut PeerDuplex) -> Result<(), DuplexError> {
    if duplex.read().await? {
        Ok(())
    } else {
        Err(answer::Error::Cut.into())
    }
}

impl Exchange {
    /// Starts to send the client's bytes, unless that has begun.
    fn send(&mut self, request: &RequestStream) {
        if let Some(pieces) = request.take() {
            self.duplex.send(pieces, StreamKind::Chunked);
            self.deadline = Instant::now() + RequestStream::DURATION_MAX;
        }
    }

    /// Reads the head of the reply, and returns it with the first bytes of the body.
    async fn read_reply(&mut self, request: &RequestStream) -> Result<(ReplyHead, Bytes), Error> {
        let mut start = BytesMut::new();
        while let Some(piece) = self.next().await? {
            start.extend_from_slice(&piece);
            if start.starts_with(CONTINUE) {
                start.advance(CONTINUE.len());
                self.send(request);
            }
            if frame::has_head(&start) {
                break;
            }
        }
        frame::read_reply(&self.connections.peer, start.freeze())
    }

    /// Reads a body that is not streamed.
    async fn read_rest(&mut self, first: &[u8], bytes_max: usize) -> Result<Bytes, Error> {
        let mut whole = BytesMut::from(first);
        while let Some(piece) = self.next().await? {
            whole.extend_from_slice(&piece);
            if whole.len() > bytes_max {
                return Err(Error::Protocol {
                    peer: self.connections.peer.name.clone(),
                    why: format!("more than {bytes_max} bytes"),
                });
            }
        }
        Ok(whole.freeze())
    }

    /// Reads the next piece of a streamed body, or how its run ended.
    async fn next_of_run(&mut self) -> Result<Option<Bytes>, Failure> {
        let next = self.next().await;
        let peer = &self.connections.peer;
        let error = match next {
            Ok(Some(piece)) => return Ok(Some(piece)),
            Ok(None) => match frame::read_end(&self.body) {
                Some(Ok(())) => return Ok(None),
                Some(Err(failure)) => return Err(failure.at_node(&peer.name)),
                None => lost(peer, "the response ended without a valid trailer"),
            },
            Err(error) => error,
        };
        Err(Failure::from(&error).at_node(&peer.name))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let next = pin!(self.duplex.next(&mut self.body));
        let next = until_peer_gone(&self.connections, &mut self.timer, self.deadline, next).await?;
        next.map_err(|error| lost(&self.connections.peer, error))
    }

    /// Keeps the connection for another call, if both sides have read everything.
    fn release(self) {
        if self.body.trailer(KEPT).is_some()
            && let Some(socket) = self.duplex.into_stream()
        {
            self.connections.put(Connection::new(socket));
        }
    }
}

fn lost(peer: &Peer, why: impl Display) -> Error {
    Error::Interrupted {
        peer: peer.name.clone(),
        why: why.to_string(),
    }
}
