//! A keep-alive connection, driven by the request that uses it.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsRawFd;

use bytes::{Buf, Bytes, BytesMut};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpStream;
use tokio::sync::SetOnce;
use tokio::time::{Duration, Instant};

use super::Content;
use crate::Timer;
use crate::answer::{self, Answer, AnswerOptions, Parser, RemainingBody};

/// A connection. No task watches it while it is idle; `Connection::is_open` checks whether the other side has closed it.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    /// Bytes that were read and not parsed yet.
    read: BytesMut,
    /// The head of the request, and a small payload behind it; kept to reuse its memory.
    request: Vec<u8>,
    /// The part of the payload that is still to be sent while the answer streams.
    unsent: Bytes,
    /// When the server's announced keep-alive expires.
    kept_until: Option<Instant>,
    /// When the pool's idle timeout expires.
    idle_until: Option<Instant>,
    /// When its last request began.
    used_at: Option<Instant>,
    /// Whether that request was sent completely.
    is_sent: bool,
    /// Whether a byte has arrived since it began.
    has_received: bool,
    /// The length of its last payload.
    pub(super) payload_len: usize,
    pub(super) timer: Timer,
}

/// Why a request received no response.
#[derive(Debug)]
pub enum Error {
    /// No byte of the request was written.
    NotSent(io::Error),
    /// The connection broke for this reason; the request may have arrived.
    Broken(String),
    /// The answer is not valid HTTP.
    Malformed(String),
    /// The answer is larger than allowed.
    TooLarge,
    /// The request timed out.
    TimedOut,
}

/// Free space in the buffer before each read.
const READ_BYTES_MIN: usize = 1024;
const READ_BYTES: usize = 4096;
/// Free space before each read of a streamed body. With the piece copied from it, this is all that a streamed answer holds.
const STREAM_READ_BYTES: usize = 32 * 1024;
/// The maximum read size for a body of known length, which is rarely idle. Most web pages fit.
const SIZED_READ_BYTES_MAX: usize = 128 * 1024;

/// A payload up to this size is copied behind its head: one short write costs less than one of two pieces.
const COPY_BYTES_MAX: usize = 8 * 1024;

/// Stop reusing a connection this long before its keep-alive expires. A request that races with the close is
/// indistinguishable from one that ran.
const KEEP_ALIVE_MARGIN: Duration = Duration::from_millis(500);

impl Connection {
    pub fn new(stream: TcpStream) -> Self {
        // A request is one write; waiting for more of it would only delay it. A socket without the option still works.
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            read: BytesMut::new(),
            request: Vec::new(),
            unsent: Bytes::new(),
            kept_until: None,
            idle_until: None,
            used_at: None,
            is_sent: false,
            has_received: false,
            payload_len: 0,
            timer: Timer::default(),
        }
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Starts the idle timeout.
    pub(super) fn set_idle_timeout(&mut self, timeout: Duration) {
        self.idle_until = Some(Instant::now() + timeout);
    }

    /// Whether an idle connection can still take a request.
    pub(super) fn is_open(&self, now: Instant) -> bool {
        let has_passed = |until: Option<Instant>| until.is_some_and(|until| now >= until);
        if has_passed(self.kept_until) || has_passed(self.idle_until) || !self.read.is_empty() {
            return false;
        }
        // EOF, an error or unexpected bytes all make the connection unusable.
        peek(&self.stream) == Err(Errno::EAGAIN)
    }

    /// Whether its last request began at least this long ago.
    pub(super) fn is_unused_for(&self, time: Duration, now: Instant) -> bool {
        self.used_at.is_some_and(|used_at| now >= used_at + time)
    }

    /// Notes that a request begins.
    pub(super) fn note_request(&mut self, now: Instant) {
        self.used_at = Some(now);
        self.is_sent = false;
        self.has_received = false;
    }

    /// Whether the other side has begun to answer the last request.
    pub(super) fn has_received(&self) -> bool {
        self.has_received
    }

    /// Whether the other side has the whole request, and has not begun to respond.
    pub(super) fn awaits_response(&self) -> bool {
        self.is_sent && !self.has_received
    }

    /// Sends a TCP ACK immediately. With Nagle's algorithm, a server that writes its response in pieces waits for the
    /// ACK before sending the next one, and a delayed ACK takes up to 40 ms.
    fn acknowledge(&self) {
        // A failure only costs latency.
        let _ = self.stream.set_quickack(true);
    }

    /// Sends a request, whose head is written by `head`, and reads the answer. Also returns whether the connection takes another
    /// request; if the answer streams, only after [`Connection::next`] has read all of it.
    ///
    /// # Cancel safety
    /// A connection whose exchange was dropped must not be used again.
    pub(super) async fn exchange(
        &mut self,
        head: impl FnOnce(&mut Vec<u8>),
        content: &Content<'_>,
        options: AnswerOptions,
    ) -> Result<(Answer, bool), Error> {
        let whole_payload = content.payload;
        self.payload_len = whole_payload.len();
        self.request.clear();
        head(&mut self.request);
        let mut payload: &[u8] = whole_payload;
        if payload.len() <= COPY_BYTES_MAX {
            self.request.extend_from_slice(payload);
            payload = &[];
        }
        let mut parser = Parser::new(options);
        let mut sent = match self.write(payload, 0) {
            Ok(sent) => sent,
            Err(error) => return Err(Error::NotSent(error)),
        };
        let request_len = self.request.len() + payload.len();
        while sent < request_len {
            match Box::pin(self.send_rest(payload, sent, &mut parser)).await? {
                Progress::Sent(count) => sent += count,
                // The other side answers while it still reads.
                Progress::Answered(answer) if answer.rest.is_some() => {
                    let sent = sent.checked_sub(self.request.len());
                    self.unsent = sent.map_or(Bytes::new(), |sent| whole_payload.slice(sent..));
                    let is_kept = allows_reuse(&answer, whole_payload) && sent.is_some();
                    return Ok((answer, is_kept));
                }
                // The answer is complete before the request was read, so the other side reads no more of it.
                Progress::Answered(answer) => return Ok((answer, false)),
                Progress::Refused => break,
            }
        }
        self.is_sent = sent == request_len;
        let answer = self.receive(&mut parser, content.stoppable).await?;
        let is_kept = allows_reuse(&answer, whole_payload) && sent == request_len;
        let is_reusable = is_kept && (answer.rest.is_some() || self.is_reusable(answer.kept_for));
        if is_reusable && (options.is_of_head || answer::has_no_body(answer.status)) {
            // If the server wrongly sends a body, make it arrive before the next request goes out.
            self.acknowledge();
        }
        Ok((answer, is_reusable))
    }

    /// Reads the next piece of a body; `None` at its end.
    ///
    /// # Cancel safety
    /// Nothing is lost when it is dropped.
    pub async fn next(&mut self, rest: &mut RemainingBody) -> Result<Option<Bytes>, Error> {
        while !rest.is_ended() {
            let piece = rest.take(&mut self.read)?;
            if !piece.is_empty() {
                return Ok(Some(piece));
            }
            if rest.is_ended() {
                break;
            }
            let left = rest.length().and_then(|left| usize::try_from(left).ok());
            // A short read tells the runtime that the socket is drained, which saves a system call.
            self.read.reserve(left.map_or(STREAM_READ_BYTES, |left| {
                left.min(SIZED_READ_BYTES_MAX - 1) + 1
            }));
            let count = if self.unsent.is_empty() {
                Some(self.stream.read_buf(&mut self.read).await.map_err(broken)?)
            } else {
                self.read_or_send().await?
            };
            if count == Some(0) {
                rest.end()?;
            }
        }
        if self.read.is_empty() {
            // An idle connection must not keep the memory of a large body.
            self.read = BytesMut::new();
        }
        Ok(None)
    }

    /// Waits until there is something to read, and meanwhile sends as much of the payload as the socket takes. Returns how much
    /// was read, or `None` if the socket was not readable.
    async fn read_or_send(&mut self) -> Result<Option<usize>, Error> {
        let both = Interest::READABLE | Interest::WRITABLE;
        let ready = self.stream.ready(both).await.map_err(broken)?;
        if ready.is_writable() {
            match self.stream.try_write(&self.unsent) {
                Ok(count) => self.unsent.advance(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The server stopped reading, but may still respond.
                Err(_) => self.unsent.clear(),
            }
        }
        if !ready.is_readable() {
            return Ok(None);
        }
        match self.stream.try_read_buf(&mut self.read) {
            Ok(count) => Ok(Some(count)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(broken(error)),
        }
    }

    /// Whether another request may follow an answer that was read to its end; `kept_for` is how long the other side keeps the
    /// connection open, as it announced.
    pub fn is_reusable(&mut self, kept_for: Option<Duration>) -> bool {
        if let Some(kept_for) = kept_for {
            self.kept_until = Some(Instant::now() + kept_for.saturating_sub(KEEP_ALIVE_MARGIN));
        }
        self.read.is_empty() && self.unsent.is_empty()
    }

    /// Writes as much as the socket takes now.
    fn write(&self, payload: &[u8], sent: usize) -> io::Result<usize> {
        let head = self.request.get(sent..).unwrap_or_default();
        let rest = &payload[sent.saturating_sub(self.request.len())..];
        let written = match (head, rest) {
            (head, []) => self.stream.try_write(head),
            ([], rest) => self.stream.try_write(rest),
            (head, rest) => {
                let pieces = [IoSlice::new(head), IoSlice::new(rest)];
                self.stream.try_write_vectored(&pieces)
            }
        };
        match written {
            Ok(0) => Err(ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            written => written,
        }
    }

    /// Waits until the socket takes more, and reads meanwhile: a function may answer before it has read the whole request, and
    /// may read on only after its answer was read.
    async fn send_rest(
        &mut self,
        payload: &[u8],
        sent: usize,
        parser: &mut Parser,
    ) -> Result<Progress, Error> {
        let both = Interest::READABLE | Interest::WRITABLE;
        let ready = self.stream.ready(both).await.map_err(broken)?;
        if ready.is_readable() {
            self.reserve();
            match self.stream.try_read_buf(&mut self.read) {
                Ok(0) => return Ok(Progress::Answered(parser.end(&mut self.read)?)),
                Ok(_) => {
                    self.has_received = true;
                    if let Some(answer) = parser.take(&mut self.read)? {
                        return Ok(Progress::Answered(answer));
                    }
                    self.acknowledge();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(broken(error)),
            }
        }
        if !ready.is_writable() {
            return Ok(Progress::Sent(0));
        }
        match self.write(payload, sent) {
            Ok(count) => Ok(Progress::Sent(count)),
            Err(error) if sent == 0 => Err(Error::NotSent(error)),
            // An answer may have come before the other side closed.
            Err(_) => Ok(Progress::Refused),
        }
    }

    async fn receive(
        &mut self,
        parser: &mut Parser,
        stoppable: Option<&SetOnce<()>>,
    ) -> Result<Answer, Error> {
        let mut is_acknowledged = false;
        loop {
            if let Some(stoppable) = stoppable.filter(|_| parser.is_stoppable()) {
                // An error means that it is set already.
                let _ = stoppable.set(());
            }
            self.reserve();
            let count = self.stream.read_buf(&mut self.read).await;
            if count.map_err(broken)? == 0 {
                return Ok(parser.end(&mut self.read)?);
            }
            self.has_received = true;
            let answer = parser.take(&mut self.read)?;
            let is_whole = answer.as_ref().is_some_and(|answer| answer.rest.is_none());
            // Most answers arrive in one piece and need no early acknowledgement. Once is enough: the kernel delays none before
            // the next request.
            if !is_whole && !is_acknowledged {
                self.acknowledge();
                is_acknowledged = true;
            }
            if let Some(answer) = answer {
                return Ok(answer);
            }
        }
    }

    /// Reserves capacity for the next read. The parser has already done so for a body of known length.
    fn reserve(&mut self) {
        if self.read.capacity() - self.read.len() < READ_BYTES_MIN {
            self.read.reserve(READ_BYTES.max(self.read.len()));
        }
    }
}

/// The result of waiting for a full socket.
enum Progress {
    /// The socket accepted this many bytes.
    Sent(usize),
    /// The answer came before the whole request was sent.
    Answered(Answer),
    /// The socket accepts no more bytes.
    Refused,
}

impl From<answer::Error> for Error {
    fn from(error: answer::Error) -> Self {
        match error {
            answer::Error::Malformed(why) => Self::Malformed(why),
            answer::Error::TooLarge => Self::TooLarge,
            answer::Error::Cut => Self::Broken("it closed before the answer was whole".to_owned()),
        }
    }
}

/// Reads the next byte and leaves it in the socket. This asks the socket itself, since the async runtime only knows its state
/// from the last poll.
pub fn peek(stream: &TcpStream) -> nix::Result<usize> {
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    recv(stream.as_raw_fd(), &mut [0], flags)
}

/// Whether the other side is expected to keep the connection after this answer. Servers close it without notice after an error of
/// their own (uvicorn), and after a payload that they have not read (gunicorn), which any status but 2xx suggests.
fn allows_reuse(answer: &Answer, payload: &Bytes) -> bool {
    let status_max = if payload.is_empty() { 499 } else { 299 };
    answer.is_kept && answer.status <= status_max
}

fn broken(error: io::Error) -> Error {
    Error::Broken(error.to_string())
}
