//! Tells half-closed clients from disconnected ones. A client that has closed its writing side and waits, as `nc -N` and some
//! health checkers do, gets its answer; the call of a disconnected client is cancelled.
//!
//! TCP reports both alike until the node sends something, which a disconnected client answers with a reset. So while a
//! half-closed client waits, the node sends it single bytes of the answer early: every head begins with `HTTP/1.`, and every
//! chunk may begin with a zero. An answer without chunks has no such byte: there, a half-closed client counts as disconnected
//! when the answer pauses for too long.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// The first bytes of every answer's head.
const HEAD_START: &[u8] = b"HTTP/1.";

/// How long the node waits before each byte that it sends early. Most answers are ready before the first; the second finds out
/// whether the first was answered with a reset.
const PAUSES: [Duration; 7] = [
    Duration::from_millis(250),
    Duration::from_millis(50),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_secs(60),
    Duration::from_secs(240),
];

/// How long an answer without chunks may pause before its half-closed client counts as disconnected.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Zeros before one chunk: some clients accept no more than 16 digits for its length.
const ZEROS_MAX: usize = 6;

/// Bytes that are read ahead at most; clients rarely send their next request before they have an answer.
const AHEAD_MAX: usize = 512;

/// The state of the request that a connection serves; clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Exchange(Arc<ExchangeState>);

#[derive(Debug, Default)]
struct ExchangeState {
    answer: AtomicU8,
    /// Whether a write was tried since the last complete flush.
    is_writing: AtomicBool,
}

/// No bytes are sent early: there is no request, or its answer is sent whole.
const WHOLE: u8 = 0;
/// The answer has not begun.
const UNANSWERED: u8 = 1;
/// The answer is sent in chunks.
const CHUNKED: u8 = 2;
/// The answer is sent in pieces without chunks, so no byte can be added.
const UNCHUNKED: u8 = 3;

/// How an answer is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// At once.
    Whole,
    /// In chunks, as its function writes it.
    Chunked,
    /// As its function writes it, up to a declared length or to the end of the connection.
    Unchunked,
}

impl Exchange {
    /// Records that a request was read.
    pub(super) fn begin(&self) {
        self.0.answer.store(UNANSWERED, Ordering::Relaxed);
    }

    /// Records that the answer begins.
    pub(super) fn answer(&self, framing: Framing) {
        let state = match framing {
            Framing::Whole => WHOLE,
            Framing::Chunked => CHUNKED,
            Framing::Unchunked => UNCHUNKED,
        };
        self.0.answer.store(state, Ordering::Relaxed);
    }

    /// Whether all that hyper had to write has reached the socket.
    pub(super) fn is_flushed(&self) -> bool {
        !self.0.is_writing.load(Ordering::Relaxed)
    }

    fn set_writing(&self, is_writing: bool) {
        self.0.is_writing.store(is_writing, Ordering::Relaxed);
    }

    fn state(&self) -> u8 {
        self.0.answer.load(Ordering::Relaxed)
    }
}

/// A connection whose client may close its writing side.
#[derive(Debug)]
pub(super) struct HalfClose<S> {
    stream: S,
    exchange: Exchange,
    /// Whether hyper is already waiting for more bytes.
    is_reading: bool,
    /// Whether the client has closed its writing side.
    is_ended: bool,
    /// Bytes that were read to find that out, for hyper's next read.
    ahead: Vec<u8>,
    probes: Option<Box<Probes>>,
}

/// The bytes that were sent early, and the time of the next one.
#[derive(Debug)]
struct Probes {
    count: usize,
    /// Bytes of the head that were sent early.
    head_sent: usize,
    /// Zeros since the last chunk.
    zeros: usize,
    next: Pin<Box<Sleep>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> HalfClose<S> {
    pub(super) fn new(stream: S, exchange: Exchange) -> Self {
        Self {
            stream,
            exchange,
            is_reading: false,
            is_ended: false,
            ahead: Vec::new(),
            probes: None,
        }
    }

    pub(super) fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// Takes back bytes that hyper has read and not parsed.
    pub(super) fn unread(&mut self, bytes: &[u8]) {
        self.ahead = [bytes, &self.ahead].concat();
        self.is_reading = false;
    }

    /// Waits until the client has sent more or closed, and keeps that for hyper's next read.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(super) async fn read_ahead(&mut self) {
        self.is_ended = !matches!(self.stream.read_buf(&mut self.ahead).await, Ok(1..));
    }

    /// Checks whether the client has closed its writing side and, if so, whether it is still connected.
    ///
    /// # Errors
    /// When it has disconnected.
    fn watch(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let state = self.exchange.state();
        if state == WHOLE {
            return Ok(());
        }
        if !self.is_ended && !self.is_reading && self.ahead.is_empty() {
            let mut space = [MaybeUninit::uninit(); AHEAD_MAX];
            let mut buffer = ReadBuf::uninit(&mut space);
            if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
                read?;
                self.is_ended = buffer.filled().is_empty();
                self.ahead.extend_from_slice(buffer.filled());
            }
        }
        match self.is_ended {
            true => self.probe(context, state),
            false => Ok(()),
        }
    }

    fn probe(&mut self, context: &mut Context<'_>, state: u8) -> io::Result<()> {
        let probes = (self.probes).get_or_insert_with(|| Box::new(Probes::new(state)));
        if state == UNCHUNKED {
            return match probes.next.as_mut().poll(context) {
                Poll::Ready(()) => Err(io::ErrorKind::BrokenPipe.into()),
                Poll::Pending => Ok(()),
            };
        }
        loop {
            let byte = match state {
                UNANSWERED => HEAD_START.get(probes.head_sent),
                _ => b"0".first().filter(|_| probes.zeros < ZEROS_MAX),
            };
            let Some(byte) = byte else {
                return Ok(());
            };
            if probes.next.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            let stream = Pin::new(&mut self.stream);
            match stream.poll_write(context, std::slice::from_ref(byte)) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => written?,
                // The client has not read what it was sent, so the write timeout applies.
                Poll::Pending => return Ok(()),
            };
            if let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(context) {
                flushed?;
            }
            match state {
                UNANSWERED => probes.head_sent += 1,
                _ => probes.zeros += 1,
            }
            probes.count += 1;
            probes.schedule_next(state);
        }
    }

    /// How many of the next bytes to write were sent early.
    fn head_sent(&self) -> usize {
        self.probes.as_ref().map_or(0, |probes| probes.head_sent)
    }

    /// Restarts the pause after a write, whose outcome shows whether the client is still connected.
    fn on_write(&mut self) {
        if let Some(probes) = &mut self.probes {
            (probes.head_sent, probes.zeros) = (0, 0);
            probes.schedule_next(self.exchange.state());
        }
    }
}

impl Probes {
    fn new(state: u8) -> Self {
        Self {
            count: 0,
            head_sent: 0,
            zeros: 0,
            next: Box::pin(sleep_until(Instant::now() + pause(state, 0))),
        }
    }

    fn schedule_next(&mut self, state: u8) {
        let pause = pause(state, self.count);
        self.next.as_mut().reset(Instant::now() + pause);
    }
}

fn pause(state: u8, count: usize) -> Duration {
    match state {
        UNCHUNKED => PAUSE_MAX,
        _ => PAUSES[count.min(PAUSES.len() - 1)],
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for HalfClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let len = self.ahead.len().min(buffer.remaining());
            buffer.put_slice(&self.ahead[..len]);
            self.ahead.drain(..len);
            // More of a body may have arrived, which should not be read in pieces of this size. If nothing was read, the next
            // read reports why.
            if buffer.remaining() > 0 {
                let _ = Pin::new(&mut self.stream).poll_read(context, buffer);
            }
            return Poll::Ready(Ok(()));
        }
        if self.is_ended {
            return Poll::Ready(Ok(()));
        }
        let outcome = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.is_reading = outcome.is_pending();
        outcome
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HalfClose<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.exchange.set_writing(true);
        let sent = self.head_sent().min(bytes.len());
        if sent < bytes.len() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &bytes[sent..]))?;
            self.on_write();
            return Poll::Ready(Ok(sent + written));
        }
        if let Some(probes) = &mut self.probes {
            probes.head_sent -= sent;
        }
        Poll::Ready(Ok(sent))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.exchange.set_writing(true);
        if self.probes.is_none() {
            return Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        }
        let first = pieces.iter().find(|piece| !piece.is_empty());
        self.poll_write(context, first.map_or(&[][..], |piece| &piece[..]))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.exchange.set_writing(false);
        Poll::Ready(self.watch(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// Polls as the connection's task does while an answer is made, until the client has disconnected.
    async fn watch(stream: &mut HalfClose<DuplexStream>) -> io::Error {
        poll_fn(|context| match Pin::new(&mut *stream).poll_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(error),
            _ => Poll::Pending,
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn half_closed_chunked_client_is_probed_with_zeros() {
        let (mut client, server) = duplex(64);
        let exchange = Exchange::default();
        let mut stream = HalfClose::new(server, exchange.clone());
        exchange.answer(Framing::Chunked);
        client.shutdown().await.unwrap();
        tokio::select! {
            error = watch(&mut stream) => panic!("{error}"),
            read = client.read_u8() => assert_eq!(read.unwrap(), b'0'),
        }
        stream.write_all(b"5\r\nhello\r\n").await.unwrap();
        let mut chunk = [0; 10];
        client.read_exact(&mut chunk).await.unwrap();
        assert_eq!(&chunk, b"5\r\nhello\r\n");
        drop(client);
        assert_eq!(watch(&mut stream).await.kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test(start_paused = true)]
    async fn client_of_an_answer_with_a_length_is_gone_when_that_pauses_for_long() {
        let (mut client, server) = duplex(64);
        let exchange = Exchange::default();
        let mut stream = HalfClose::new(server, exchange.clone());
        exchange.answer(Framing::Unchunked);
        client.shutdown().await.unwrap();
        for _ in 0..3 {
            tokio::select! {
                error = watch(&mut stream) => panic!("{error}"),
                () = tokio::time::sleep(PAUSE_MAX - Duration::from_secs(1)) => {}
            }
            stream.write_all(b"piece").await.unwrap();
        }
        let written_at = Instant::now();
        assert_eq!(watch(&mut stream).await.kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(written_at.elapsed(), PAUSE_MAX);
        drop(stream);
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "piecepiecepiece", "nothing else is sent");
    }

    #[tokio::test(start_paused = true)]
    async fn open_client_is_sent_no_early_bytes() {
        let (mut client, server) = duplex(64);
        let exchange = Exchange::default();
        let mut stream = HalfClose::new(server, exchange.clone());
        exchange.begin();
        client.write_all(b"next").await.unwrap();
        tokio::select! {
            error = watch(&mut stream) => panic!("{error}"),
            read = client.read_u8() => panic!("{read:?}"),
            () = tokio::time::sleep(PAUSES[6] * 4) => {}
        }
        let mut next = [0; 4];
        stream.read_exact(&mut next).await.unwrap();
        assert_eq!(&next, b"next");
    }
}
