//! A connection from a function's runtime, whose owner reads each request explicitly.
//!
//! [`serve`](super::serve) keeps a connection in one task, but a runtime's connection moves between tasks: an
//! invocation responds to its long poll, a consumer reads its streamed body, and raw output may follow a request. The
//! owner enforces timeouts.

use std::future::poll_fn;
use std::io::{self, Write};
use std::task::{Poll, ready};

use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::Connection;
use super::request::{Caller, HeadError};
use super::{Options, response};
use crate::RemainingBody;
use crate::answer::{Error, Framing};

const OPTIONS: Options = Options {
    head_bytes_max: 64 * 1024,
    allows_half_close: false,
    sends_date: false,
};
/// A runtime sends the error of a streamed answer as a trailer, with its stack trace.
const TRAILER_BYTES_MAX: usize = 64 * 1024;
/// Buffer size for the first read of a request.
const READ_BYTES: usize = 4096;

/// The server's end of a runtime's connection. Requests need no `Host`, since bootstrap scripts write them by hand.
#[derive(Debug)]
pub struct RuntimeConnection<S> {
    connection: Connection<S>,
    /// Whether the last request has a body that was not read to its end.
    has_unread_body: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> RuntimeConnection<S> {
    pub fn new(stream: S) -> Self {
        Self {
            connection: Connection::new(stream, OPTIONS, Caller::Runtime),
            has_unread_body: false,
        }
    }

    /// Whether another request may follow the last one.
    pub fn is_kept(&self) -> bool {
        self.connection.exchange.is_kept && !self.has_unread_body
    }

    /// Makes the current request the last one.
    pub fn close_after_request(&mut self) {
        self.connection.exchange.is_kept = false;
    }

    /// Waits for the first bytes of a request; false if the connection is closed.
    pub async fn wait_for_request(&mut self) -> bool {
        !self.connection.input.is_empty() || self.fill().await
    }

    /// Reads a head, and returns it with the framing of its body; `None` if the connection is closed.
    pub async fn read_head(&mut self) -> Result<Option<(Parts, Framing)>, HeadError> {
        let Ok(head) = poll_fn(|context| self.connection.poll_head(context)).await else {
            return Ok(None);
        };
        let length = self.connection.exchange.length;
        self.has_unread_body = length != Some(0);
        let body = length.map_or_else(|| Framing::chunked_with(TRAILER_BYTES_MAX), Framing::Length);
        Ok(head?.map(|request| (request.into_parts().0, body)))
    }

    /// Reads a whole body. Its trailers are in `body` afterwards.
    pub async fn read_body(
        &mut self,
        body: &mut Framing,
        bytes_max: usize,
    ) -> Result<Bytes, Error> {
        let connection = &mut self.connection;
        let reading = poll_fn(|context| {
            loop {
                if let Some(whole) = body.take_complete_body(&mut connection.input, bytes_max)? {
                    return Poll::Ready(Ok(whole));
                }
                connection.write_continue();
                ready!(connection.poll_send(context)).map_err(|_| Error::Cut)?;
                match body {
                    Framing::Length(_) => body.reserve(&mut connection.input),
                    _ => connection.input.reserve(READ_BYTES),
                }
                if !matches!(ready!(connection.poll_read(context)), Ok(1..)) {
                    return Poll::Ready(Err(Error::Cut));
                }
            }
        });
        let whole = reading.await?;
        self.has_unread_body = false;
        Ok(whole)
    }

    /// Reads the next piece of a body; `None` at its end. Its trailers are in `body` then.
    pub async fn read_piece(&mut self, body: &mut RemainingBody) -> Result<Option<Bytes>, Error> {
        if body.is_ended() {
            return Ok(None);
        }
        self.connection.write_continue();
        let piece = poll_fn(|context| self.connection.poll_piece(context, body)).await;
        let piece = piece.map_err(|error| error.downcast().unwrap_or(Error::Cut))?;
        self.has_unread_body = !body.is_ended();
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Waits for more bytes, and takes all that no request has used; `None` if the connection is closed.
    pub async fn read_raw(&mut self) -> Option<Bytes> {
        let is_open = self.fill().await;
        is_open.then(|| self.connection.input.split().freeze())
    }

    /// Sends a response with these header lines. Names keep their case, since scripts search for them as AWS writes them.
    pub async fn respond(
        &mut self,
        status: StatusCode,
        lines: &[&str],
        body: &[u8],
    ) -> io::Result<()> {
        let close = if self.is_kept() {
            ""
        } else {
            "Connection: close\r\n"
        };
        let output = self.connection.output.buffer();
        response::write_status(output, status, false);
        for line in lines {
            output.extend_from_slice(line.as_bytes());
        }
        write!(output, "{close}Content-Length: {}\r\n\r\n", body.len())?;
        output.extend_from_slice(body);
        poll_fn(|context| self.connection.poll_send(context)).await
    }

    async fn fill(&mut self) -> bool {
        self.connection.input.reserve(READ_BYTES);
        let read = poll_fn(|context| self.connection.poll_read(context)).await;
        matches!(read, Ok(1..))
    }
}
