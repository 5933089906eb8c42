//! Writes a response: its head, and its body with a length, in chunks, or until the connection ends.

use std::cell::RefCell;
use std::error::Error;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, TRANSFER_ENCODING};
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body, Frame};
use tokio::io::{AsyncRead, AsyncWrite};

use super::FieldLines;
use super::connection::Connection;
use super::half_close::Stage;
use super::request::{Exchange, has_option};
use crate::answer::{decimal, has_no_body};
use crate::{Output, write_content_length, write_field};

/// A response that is being sent.
pub(super) struct ResponseWriter<B> {
    /// Dropped before the last bytes are sent, so that the body's permits are free once the client has the response.
    body: Option<B>,
    framing: Framing,
    /// A chunk that does not fit in the output buffer yet.
    piece: Option<Bytes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    /// Method or status allow no body.
    NoBody,
    /// Bytes that are still to come.
    Length(u64),
    Chunked,
    UntilClose,
}

impl<B> ResponseWriter<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin,
{
    /// Buffers the head.
    pub(super) fn begin<S: AsyncRead + AsyncWrite + Unpin>(
        connection: &mut Connection<S>,
        response: Response<B>,
    ) -> Self {
        let mut exchange = connection.exchange;
        let sends_date = connection.options.sends_date;
        let is_tunnel = connection.is_tunnel;
        let head = connection.begin_head();
        write_status(head, response.status(), exchange.is_http_10);
        let declared = write_fields(head, response.headers(), &mut exchange, sends_date);
        if let Some(lines) = response.extensions().get::<FieldLines>() {
            head.extend_from_slice(lines.as_bytes());
        }
        let known = response.body().size_hint().exact();
        let length = if exchange.is_head {
            // An empty body says nothing about the one that GET would have.
            declared.or_else(|| known.filter(|length| *length > 0))
        } else {
            known.or(declared)
        };
        let framing = if is_tunnel {
            head.extend_from_slice(b"connection: upgrade\r\n\r\n");
            exchange.is_kept = false;
            Framing::UntilClose
        } else {
            write_framing(head, response.status(), length, &mut exchange)
        };
        connection.exchange = exchange;
        Self {
            body: (framing != Framing::NoBody).then(|| response.into_body()),
            framing,
            piece: None,
        }
    }

    /// Sends head and body, and meanwhile reads as much of the request's body as is asked for.
    pub(super) fn poll<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<S>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        connection.feed_body(context);
        while self.poll_response(connection, context)?.is_pending() {
            if !connection.feed_body(context) {
                return Poll::Pending;
            }
        }
        connection.end_request_body(context);
        Poll::Ready(Ok(()))
    }

    /// Sends the response, coalescing ready chunks into one write.
    fn poll_response<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<S>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while let Some(body) = &mut self.body {
            if (self.piece.as_ref())
                .is_some_and(|piece| !connection.output.has_capacity(piece.len()))
            {
                ready!(connection.poll_send(context))?;
            }
            if let Some(piece) = self.piece.take() {
                self.framing.write_piece(&mut connection.output, piece)?;
            }
            let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
                let stage = match self.framing {
                    Framing::Chunked => Stage::Chunked,
                    _ => Stage::Unchunked,
                };
                return connection.poll_disconnect(context, stage).map(Err);
            };
            let trailers = match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(piece))) => {
                    self.piece = (!piece.is_empty()).then_some(piece);
                    continue;
                }
                Some(Ok(Err(frame))) => frame.into_trailers().ok(),
                Some(Err(error)) => {
                    // The client gets what the socket takes now, and then an incomplete response.
                    let _ = connection.poll_send(context);
                    return Poll::Ready(Err(io::Error::other(error)));
                }
                None => None,
            };
            self.body = None;
            self.framing
                .write_end(connection.output.buffer(), trailers.as_ref())?;
        }
        connection.poll_send(context)
    }
}

impl Framing {
    fn write_piece(&mut self, output: &mut Output, piece: Bytes) -> io::Result<()> {
        match self {
            Self::Length(left) => {
                *left = (left.checked_sub(piece.len() as u64))
                    .ok_or_else(|| io::Error::other("the response is longer than announced"))?;
            }
            Self::Chunked => write!(output.buffer(), "{:X}\r\n", piece.len())?,
            Self::NoBody | Self::UntilClose => {}
        }
        output.push(piece);
        if *self == Self::Chunked {
            output.buffer().extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    fn write_end(self, output: &mut Vec<u8>, trailers: Option<&HeaderMap>) -> io::Result<()> {
        match self {
            Self::Length(1..) => {
                return Err(io::Error::other("the response is shorter than announced"));
            }
            Self::Chunked => {
                output.extend_from_slice(b"0\r\n");
                for (name, value) in trailers.into_iter().flatten() {
                    write_field(output, name.as_str(), value.as_bytes());
                }
                output.extend_from_slice(b"\r\n");
            }
            Self::Length(0) | Self::NoBody | Self::UntilClose => {}
        }
        Ok(())
    }
}

/// Writes the response to a head that cannot be served.
pub(super) fn write_refusal(head: &mut Vec<u8>, status: StatusCode) {
    write_status(head, status, false);
    write_date(head);
    write_framing(head, status, Some(0), &mut Exchange::default());
}

pub(super) fn write_status(head: &mut Vec<u8>, status: StatusCode, is_http_10: bool) {
    head.extend_from_slice(if is_http_10 {
        b"HTTP/1.0 "
    } else {
        b"HTTP/1.1 "
    });
    head.extend_from_slice(status.as_str().as_bytes());
    head.push(b' ');
    head.extend_from_slice(status.canonical_reason().unwrap_or_default().as_bytes());
    head.extend_from_slice(b"\r\n");
}

/// Writes all fields but those of framing. Returns the length that they declare.
fn write_fields(
    head: &mut Vec<u8>,
    fields: &HeaderMap,
    exchange: &mut Exchange,
    mut needs_date: bool,
) -> Option<u64> {
    let mut length = None;
    for (name, value) in fields {
        match *name {
            CONTENT_LENGTH => length = decimal(value.as_bytes()),
            CONNECTION => exchange.is_kept &= !has_option(value.as_bytes(), b"close"),
            TRANSFER_ENCODING => {}
            _ => {
                needs_date &= !matches!(*name, DATE);
                write_field(head, name.as_str(), value.as_bytes());
            }
        }
    }
    if needs_date {
        write_date(head);
    }
    length.map(|length| length as u64)
}

/// Ends the head with the fields that say where the body ends, and whether the connection does.
fn write_framing(
    head: &mut Vec<u8>,
    status: StatusCode,
    length: Option<u64>,
    exchange: &mut Exchange,
) -> Framing {
    let has_body = !has_no_body(status.as_u16());
    if let Some(length) = length.filter(|_| has_body) {
        write_content_length(head, length);
    }
    let framing = match length {
        _ if exchange.is_head || !has_body => Framing::NoBody,
        Some(length) => Framing::Length(length),
        None if exchange.is_http_10 => Framing::UntilClose,
        None => Framing::Chunked,
    };
    if framing == Framing::Chunked {
        write_field(head, "transfer-encoding", b"chunked");
    }
    exchange.is_kept &= framing != Framing::UntilClose;
    if !exchange.is_kept {
        write_field(head, "connection", b"close");
    } else if exchange.is_http_10 {
        write_field(head, "connection", b"keep-alive");
    }
    head.extend_from_slice(b"\r\n");
    framing
}

fn write_date(head: &mut Vec<u8>) {
    thread_local! {
        /// The second that was formatted last, and its text.
        static LAST: RefCell<(u64, String)> = const { RefCell::new((u64::MAX, String::new())) };
    }
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    LAST.with_borrow_mut(|(second, text)| {
        if *second != now.as_secs() {
            (*second, *text) = (now.as_secs(), httpdate::fmt_http_date(UNIX_EPOCH + now));
        }
        write_field(head, "date", text.as_bytes());
    });
}
