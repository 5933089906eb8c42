//! The reading side of a server's connection: heads, bodies, and the client's disconnect.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::half_close::{Probes, Stage};
use super::incoming::{Sender, broken};
use super::request::{Caller, Exchange, HeadError, take_head};
use super::{FullDuplex, Incoming, Options, Tunnel, response};
use crate::Output;
use crate::answer::{Framing, RemainingBody};

/// The buffer of an idle connection.
const INPUT_BYTES: usize = 2 * 1024;
/// Maximum size of one body read.
const BODY_READ_BYTES_MAX: usize = 128 * 1024;
const CHUNKED_READ_BYTES: usize = 64 * 1024;

/// How long the unread rest of a request is discarded before the connection is closed. Closing with unread bytes resets the
/// connection, and the client may not see its response.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Connection<S> {
    stream: S,
    caller: Caller,
    pub(super) options: Options,
    pub(super) exchange: Exchange,
    pub(super) output: Output,
    pub(super) input: BytesMut,
    /// Whether the input buffer has grown beyond [`INPUT_BYTES`].
    is_grown: bool,
    /// Bytes of the input that do not contain the end of a head.
    seen: usize,
    /// The part of the request's body that was not read yet.
    body: Option<Box<(RemainingBody, Sender)>>,
    /// Whether a request was not read to its end.
    must_linger: bool,
    /// Whether the response switches to another protocol.
    pub(super) is_tunnel: bool,
    /// Set once the client has closed its writing side.
    probes: Option<Box<Probes>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(super) fn new(stream: S, options: Options, caller: Caller) -> Self {
        Self {
            stream,
            caller,
            options,
            exchange: Exchange::default(),
            output: Output::default(),
            input: BytesMut::with_capacity(INPUT_BYTES),
            is_grown: false,
            seen: 0,
            body: None,
            must_linger: false,
            is_tunnel: false,
            probes: None,
        }
    }

    /// Reads the next request; `None` if the client has closed, or its request is refused.
    pub(super) fn poll_request(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Request<Incoming>>>> {
        Poll::Ready(Ok(match ready!(self.poll_head(context))? {
            Ok(Some(mut request)) => {
                *request.body_mut() = self.begin_body(context);
                Some(request)
            }
            Ok(None) => None,
            Err(error) => {
                response::write_refusal(self.output.buffer(), error.status());
                None
            }
        }))
    }

    /// Reads the next head; `None` if the client has closed.
    #[inline]
    pub(super) fn poll_head(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Result<Option<Request<Incoming>>, HeadError>>> {
        loop {
            if self.input.len() > self.seen {
                match take_head(
                    &mut self.input,
                    &mut self.seen,
                    self.options.head_bytes_max,
                    self.caller,
                    &mut self.exchange,
                ) {
                    Ok(Some(request)) => return Poll::Ready(Ok(Ok(Some(request)))),
                    Ok(None) => self.grow_input(INPUT_BYTES),
                    Err(error) => {
                        self.abandon_request();
                        return Poll::Ready(Ok(Err(error)));
                    }
                }
            }
            if ready!(self.poll_read(context))? == 0 {
                return Poll::Ready(Ok(Ok(None)));
            }
        }
    }

    fn begin_body(&mut self, context: &Context<'_>) -> Incoming {
        let framing = match self.exchange.length {
            Some(length) if length <= self.input.len() => {
                return self.input.split_to(length).freeze().into();
            }
            Some(length) => Framing::Length(length),
            None => Framing::chunked(),
        };
        // The handler limits the size.
        let rest = RemainingBody::new(framing, usize::MAX);
        let (sender, body) = Sender::new(rest.length(), context.waker());
        self.body = Some(Box::new((rest, sender)));
        body
    }

    /// Polls the handler, and reads as much of the request's body as it asks for.
    pub(super) fn poll_handler<F: Future>(
        &mut self,
        context: &mut Context<'_>,
        mut handler: Pin<&mut F>,
    ) -> Poll<io::Result<F::Output>> {
        loop {
            if let Poll::Ready(response) = handler.as_mut().poll(context) {
                return Poll::Ready(Ok(response));
            }
            let Some(mut body) = self.body.take_if(|body| body.1.is_wanted()) else {
                return self.poll_disconnect(context, Stage::Unanswered).map(Err);
            };
            self.write_continue();
            let piece = self.poll_piece(context, &mut body.0);
            if !self.hand_over(body, piece) {
                return Poll::Pending;
            }
        }
    }

    /// Decides whether the client's remaining bytes go to a tunnel, stay readable, or are discarded.
    pub(super) fn begin_response<B>(&mut self, context: &mut Context<'_>, response: &Response<B>) {
        let extensions = response.extensions();
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(tunnel) = extensions.get::<Tunnel>()
        {
            let rest = RemainingBody::new(Framing::UntilClose, usize::MAX);
            self.body = Some(Box::new((rest, tunnel.attach(context.waker()))));
            self.is_tunnel = true;
        } else if self.body.is_some() && extensions.get::<FullDuplex>().is_some() {
            // No interim response may follow the head.
            self.write_continue();
        } else {
            self.end_request_body(context);
        }
    }

    /// Reads a request body chunk on demand during the response, even while writes are blocked. Returns whether a chunk
    /// was delivered.
    #[inline]
    pub(super) fn feed_body(&mut self, context: &mut Context<'_>) -> bool {
        let Some(mut body) = self.body.take_if(|body| body.1.is_wanted()) else {
            return false;
        };
        let piece = self.poll_take(context, &mut body.0);
        self.hand_over(body, piece)
    }

    /// Passes a piece to the body's reader; false if there is none yet.
    fn hand_over(
        &mut self,
        body: Box<(RemainingBody, Sender)>,
        piece: Poll<io::Result<Bytes>>,
    ) -> bool {
        let Poll::Ready(piece) = piece else {
            self.body = Some(body);
            return false;
        };
        let is_last = piece.is_err() || body.0.is_ended();
        if piece.is_err() {
            self.abandon_request();
        }
        body.1.send(piece, is_last);
        self.body = (!is_last).then_some(body);
        true
    }

    /// Buffers `100 Continue`, if the client waits for it.
    pub(super) fn write_continue(&mut self) {
        if std::mem::take(&mut self.exchange.expects_continue) {
            self.begin_head()
                .extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
    }

    /// Reads the next piece of a body. Only the last one may be empty.
    pub(super) fn poll_piece(
        &mut self,
        context: &mut Context<'_>,
        rest: &mut RemainingBody,
    ) -> Poll<io::Result<Bytes>> {
        ready!(self.poll_send(context))?;
        self.complete_body(context, rest)?;
        self.poll_take(context, rest)
    }

    /// Tries to read the rest of a body that started in the head's buffer, so that the handler receives one chunk and
    /// need not copy it.
    fn complete_body(&mut self, context: &mut Context<'_>, rest: &RemainingBody) -> io::Result<()> {
        if let Some(length) = rest
            .length()
            .and_then(|length| usize::try_from(length).ok())
            && length <= BODY_READ_BYTES_MAX
            && (1..length).contains(&self.input.len())
        {
            self.grow_input(length - self.input.len() + 1);
            if let Poll::Ready(read) = self.poll_read(context) {
                read?;
            }
        }
        Ok(())
    }

    fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        rest: &mut RemainingBody,
    ) -> Poll<io::Result<Bytes>> {
        loop {
            let piece = rest.take(&mut self.input).map_err(broken)?;
            if !piece.is_empty() || rest.is_ended() {
                return Poll::Ready(Ok(piece));
            }
            if ready!(self.poll_read_body(context, rest.length()))? == 0 && rest.end().is_err() {
                return Poll::Ready(Err(broken("the connection closed before its end")));
            }
        }
    }

    /// Reads into a buffer that suits the rest of a body or a tunnel, of which `length` bytes are left if that is known.
    fn poll_read_body(
        &mut self,
        context: &mut Context<'_>,
        length: Option<u64>,
    ) -> Poll<io::Result<usize>> {
        let length = length.and_then(|length| usize::try_from(length).ok());
        // A short read tells the runtime that the socket is drained, which saves a system call.
        self.grow_input(
            length
                .unwrap_or(CHUNKED_READ_BYTES)
                .min(BODY_READ_BYTES_MAX)
                + 1,
        );
        let read = self.poll_read(context);
        if read.is_pending() && self.input.is_empty() {
            // A slow client or an idle tunnel must not hold a large buffer.
            self.input = BytesMut::new();
        }
        read
    }

    /// Discards the unread request body. The connection stays reusable only if the remainder is small and has already
    /// arrived.
    pub(super) fn end_request_body(&mut self, context: &mut Context<'_>) {
        let Some(mut body) = self.body.take() else {
            return;
        };
        let rest = &mut body.0;
        // One piece from the buffer, and one from the socket.
        for _ in 0..2 {
            match self.poll_piece(context, rest) {
                Poll::Ready(Ok(_)) if rest.is_ended() => return,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(_)) | Poll::Pending => break,
            }
        }
        self.abandon_request();
    }

    fn abandon_request(&mut self) {
        (self.exchange.is_kept, self.must_linger) = (false, true);
    }

    /// Flushes the output, then waits for the client to disconnect. Does not read while unparsed input is buffered.
    pub(super) fn poll_disconnect(
        &mut self,
        context: &mut Context<'_>,
        stage: Stage,
    ) -> Poll<io::Error> {
        if let Err(error) = ready!(self.poll_send(context)) {
            return Poll::Ready(error);
        }
        if self.input.is_empty() {
            // What this reads of a body becomes its next piece, so it must not be a small one.
            let read = match self.body.as_ref().map(|body| body.0.length()) {
                Some(length) => self.poll_read_body(context, length),
                None => self.poll_read(context),
            };
            if let Err(error) = ready!(read) {
                return Poll::Ready(error);
            }
        }
        match &mut self.probes {
            None => Poll::Pending,
            Some(probes) if self.options.allows_half_close => {
                probes.poll(&mut self.stream, context, stage)
            }
            Some(_) => Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// The buffer for the head of a response, whose first bytes may have been sent as probes.
    pub(super) fn begin_head(&mut self) -> &mut Vec<u8> {
        if let Some(probes) = &mut self.probes {
            self.output.skip(probes.restart());
        }
        self.output.buffer()
    }

    /// Sends what is buffered.
    pub(super) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            return Poll::Ready(Ok(()));
        }
        if let Some(probes) = &mut self.probes {
            probes.restart();
        }
        self.output.poll_send(&mut self.stream, context)
    }

    /// Prepares the buffer for the next request.
    pub(super) fn reset_input(&mut self) {
        if self.input.is_empty()
            && (std::mem::take(&mut self.is_grown) || !self.input.try_reclaim(INPUT_BYTES))
        {
            self.input = BytesMut::with_capacity(INPUT_BYTES);
        }
    }

    pub(super) async fn close(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_send(context)).await?;
        self.stream.shutdown().await?;
        if self.must_linger || !self.input.is_empty() {
            let mut sink = tokio::io::sink();
            let discarding = tokio::io::copy(&mut self.stream, &mut sink);
            // The response is already sent, so errors do not matter.
            let _ = tokio::time::timeout(LINGER_TIMEOUT, discarding).await;
        }
        Ok(())
    }

    fn grow_input(&mut self, room: usize) {
        if !self.input.try_reclaim(room) {
            self.input.reserve(room);
            self.is_grown = true;
        }
    }

    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.probes.is_some() {
            return Poll::Ready(Ok(0));
        }
        let count = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context))?;
        if count == 0 {
            self.probes = Some(Box::default());
        }
        Poll::Ready(Ok(count))
    }
}
