//! The body of a streamed response.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use http1::{RemainingBody, Timer};
use protocol::invocation::{Body, BodyStream};
use protocol::peer::ReplyHead;
use protocol::{Deadline, Failure};
use tokio::time::Instant;

use super::connection::Connection;
use super::pool::PeerConnections;
use super::{Error, until_peer_gone};
use crate::peer::frame;

/// A response whose head was read. Dropping it before its end closes the connection, which cancels the run at the peer.
pub(super) struct Streaming {
    pub(super) connections: Arc<PeerConnections>,
    pub(super) connection: Box<Connection>,
    pub(super) body: Box<RemainingBody>,
    /// When the caller stops waiting.
    pub(super) deadline: Instant,
    pub(super) timer: Timer,
}

impl Streaming {
    /// Streams the body without a deadline. The stream ends with an error when the peer is lost.
    pub(super) fn into_pieces(self) -> BoxStream<'static, io::Result<Bytes>> {
        Box::pin(stream::try_unfold(self, |mut streaming| async move {
            let next = streaming.connection.next(&mut streaming.body);
            match streaming.connections.gone.run_until_cancelled(next).await {
                Some(Ok(piece)) => Ok(piece.map(|piece| (piece, streaming))),
                Some(Err(error)) => Err(io::Error::other(
                    error.into_error(&streaming.connections.peer),
                )),
                None => Err(io::Error::new(
                    io::ErrorKind::ConnectionAborted,
                    "the peer is dead or restarted",
                )),
            }
        }))
    }

    /// Reads the head of the reply to an invocation, and returns it with its body.
    ///
    /// # Errors
    /// When the head does not arrive, or does not announce a streamed body.
    pub(super) async fn into_reply(mut self, is_visit: bool) -> Result<(ReplyHead, Body), Error> {
        let peer = &self.connections.peer;
        let start = Box::pin(self.connection.read_start(&mut self.body));
        let start =
            until_peer_gone(&self.connections, &mut self.timer, self.deadline, start).await?;
        let (head, first) =
            frame::read_reply(peer, start.map_err(|error| error.into_error(peer))?)?;
        let Some(stream) = head.stream else {
            return Err(self.protocol("the response has neither a length nor a stream head"));
        };
        // The peer's value could overflow `Instant`.
        let run = Duration::from_millis(stream.remaining_ms);
        let run_until = Instant::now().checked_add(run).unwrap_or(self.deadline);
        if is_visit {
            // The peer enforces the time limit of a client's download.
            self.deadline = self.deadline.max(run_until);
        }
        let deadline = Deadline::at(run_until.min(self.deadline).into_std());
        let pieces = stream::try_unfold((self, first), |(mut streaming, first)| async move {
            if !first.is_empty() {
                return Ok(Some((first, (streaming, Bytes::new()))));
            }
            match streaming.next().await? {
                Some(piece) => Ok(Some((piece, (streaming, Bytes::new())))),
                None => {
                    streaming.connections.put(streaming.connection);
                    Ok(None)
                }
            }
        });
        let body = BodyStream::new(stream.length, deadline, pieces);
        Ok((head, Body::Stream(body)))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let peer = &self.connections.peer;
        let next = {
            let next = pin!(self.connection.next(&mut self.body));
            until_peer_gone(&self.connections, &mut self.timer, self.deadline, next).await
        };
        match next.and_then(|next| next.map_err(|error| error.into_error(peer))) {
            Ok(Some(piece)) => Ok(Some(piece)),
            Ok(None) => match frame::read_end(&self.body) {
                Some(Ok(())) => Ok(None),
                Some(Err(failure)) => Err(failure.at_node(&peer.name)),
                None => Err(self.lost("the response ended without a valid trailer")),
            },
            Err(error) => Err(self.failure(&error)),
        }
    }

    fn lost(&self, why: impl Into<String>) -> Failure {
        self.failure(&Error::Interrupted {
            peer: self.connections.peer.name.clone(),
            why: why.into(),
        })
    }

    fn protocol(&self, why: &str) -> Error {
        Error::Protocol {
            peer: self.connections.peer.name.clone(),
            why: why.to_owned(),
        }
    }

    fn failure(&self, error: &Error) -> Failure {
        Failure::from(error).at_node(&self.connections.peer.name)
    }
}
