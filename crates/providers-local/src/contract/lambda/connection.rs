//! One connection of a runtime to its Runtime API: reads requests, and writes the responses to all but `next`.

use std::io::{self, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http1::answer::{self, Framing};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_util::task::TaskTracker;

use super::request::{HeadReader, Path, Request};
use super::shared::{Link, NextRejected, Shared};

mod answers;
mod extensions;

/// One connection.
#[derive(Debug)]
pub(super) struct Connection {
    reader: OwnedReadHalf,
    pub(super) link: Arc<Link>,
    pub(super) read: BytesMut,
    /// A buffer for responses, kept to reuse its memory.
    written: Vec<u8>,
    shared: Arc<Shared>,
    tasks: TaskTracker,
}

/// The response to a request.
#[derive(Debug)]
enum Response {
    /// `202`: it was accepted.
    Accepted,
    /// `200`, with further header lines.
    Json { headers: String, body: String },
    /// An error, in AWS's form.
    Refused {
        status: &'static str,
        error_type: &'static str,
        message: String,
    },
}

/// Why a body could not be read.
#[derive(Debug)]
enum BodyError {
    TooLarge,
    /// It was cut off, is not valid HTTP, or took too long.
    Broken,
}

/// Free space in the buffer before each read.
const READ_BYTES: usize = 4096;
/// How long a request waits for the instance's address, which the engine reports right after the start.
const CALLER_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a connection until it is closed.
pub(super) async fn serve(
    shared: Arc<Shared>,
    stream: TcpStream,
    from: IpAddr,
    tasks: TaskTracker,
) {
    // An answer is one write; waiting for more of it would only delay it. A socket without the option still works.
    let _ = stream.set_nodelay(true);
    let (reader, writer) = stream.into_split();
    let link = shared.link(writer);
    let mut connection = Connection {
        reader,
        link,
        read: BytesMut::new(),
        written: Vec::new(),
        shared,
        tasks,
    };
    let caller = tokio::time::timeout(CALLER_TIMEOUT, connection.shared.caller.wait()).await;
    if caller.is_ok_and(|caller| *caller == from) {
        let _guard = ConnectionGuard {
            shared: Arc::clone(&connection.shared),
            link: Arc::clone(&connection.link),
        };
        while let Some(reusable) = connection.request().await {
            connection = reusable;
        }
    } else {
        connection.shared.log_foreign_caller(from);
        let response = Response::refused(
            "403 Forbidden",
            "Forbidden",
            "this Runtime API belongs to another instance",
        );
        // Its request is not read, so the connection can only be answered and closed.
        let _ = connection.write_response(&response, false).await;
    }
}

/// Removes a connection's waiting request for `next` when the connection ends.
struct ConnectionGuard {
    shared: Arc<Shared>,
    link: Arc<Link>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.shared.close_connection(&self.link);
    }
}

impl Connection {
    /// Serves one request. Returns the connection if it takes another.
    async fn request(mut self) -> Option<Self> {
        let request = match self.head().await {
            Ok(Some(request)) => request,
            Ok(None) => return None,
            Err(error) => {
                self.refuse_malformed(&error).await;
                return None;
            }
        };
        if self.link.is_asking.load(Ordering::Acquire) {
            self.shared
                .mark_broken("it sent another request before `next` was answered");
            return None;
        }
        let is_kept = request.is_kept;
        let connection = match request.path.clone() {
            Path::Next => self.next(request).await?,
            Path::Response(id) => self.response(request, &id).await?,
            Path::Error(id) => self.error(request, &id).await?,
            Path::InitError => self.init_error(request).await?,
            Path::Extension(path) => Box::pin(self.extension(request, path)).await?,
            Path::Restore => {
                let message = "instances are not restored from snapshots";
                let response = Response::refused("404 Not Found", "NotFound", message);
                self.refuse(request.body, &response).await?
            }
            Path::OtherMethod(what) => {
                let response =
                    Response::refused("405 Method Not Allowed", "MethodNotAllowed", what);
                self.refuse(request.body, &response).await?
            }
            Path::Unknown(path) => {
                let message = format!("the Runtime API has no {path}");
                let response = Response::refused("404 Not Found", "NotFound", message);
                self.refuse(request.body, &response).await?
            }
        };
        is_kept.then_some(connection)
    }

    /// Leaves a request for `next` to an invocation, which answers it.
    async fn next(mut self, request: Request) -> Option<Self> {
        if request.body != Framing::Length(0) {
            let message = "a request for `next` has no body";
            let response = Response::refused("400 Bad Request", "InvalidRequest", message);
            return self.refuse(request.body, &response).await;
        }
        match self.shared.request_next(&self.link) {
            Ok(()) if request.is_kept => return Some(self),
            // The invocation answers it, not this task, so the connection stays open until the other side closes it.
            Ok(()) => {
                while !matches!(self.fill().await, Ok(0) | Err(_)) {}
                return None;
            }
            Err(refused) => {
                self.link.is_asking.store(false, Ordering::Release);
                let message = "all slots (limits.concurrency) are in use: answer an invocation before the next request for `next`";
                if refused == NextRejected::TooMany {
                    self.shared
                        .mark_broken("it asked for more invocations than limits.concurrency");
                }
                let response =
                    Response::refused("403 Forbidden", "InvalidStateTransition", message);
                let _ = self.write_response(&response, false).await;
            }
        }
        None
    }

    /// Reads the head of the next request; `None` if the connection is closed.
    async fn head(&mut self) -> Result<Option<Request>, answer::Error> {
        let mut reader = HeadReader::default();
        loop {
            if let Some(request) = reader.take(&mut self.read)? {
                return Ok(Some(request));
            }
            let filled = if self.read.is_empty() {
                self.fill().await
            } else {
                // The rest of a head that has begun must arrive in time.
                let within = self.shared.lambda.request_timeout;
                let filled = tokio::time::timeout(within, self.fill_rest()).await;
                filled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            };
            match filled {
                Ok(count) if count > 0 => {}
                Ok(_) | Err(_) => return Ok(None),
            }
        }
    }

    /// Reads a whole body.
    async fn body(
        &mut self,
        framing: &mut Framing,
        expects_continue: bool,
    ) -> Result<Bytes, BodyError> {
        let bytes_max = self.shared.limits.whole;
        let within = self.shared.lambda.request_timeout;
        let read = async {
            if expects_continue && self.read.is_empty() {
                self.send(b"HTTP/1.1 100 Continue\r\n\r\n")
                    .await
                    .map_err(|_| BodyError::Broken)?;
            }
            loop {
                match framing.take_complete_body(&mut self.read, bytes_max) {
                    Ok(Some(body)) => return Ok(body),
                    Ok(None) => framing.reserve(&mut self.read),
                    Err(answer::Error::TooLarge) => return Err(BodyError::TooLarge),
                    Err(answer::Error::Malformed(_) | answer::Error::Cut) => {
                        return Err(BodyError::Broken);
                    }
                }
                match self.fill_rest().await {
                    Ok(count) if count > 0 => {}
                    Ok(_) | Err(_) => return Err(BodyError::Broken),
                }
            }
        };
        tokio::time::timeout(within, read)
            .await
            .unwrap_or(Err(BodyError::Broken))
    }

    /// Reads the bytes that have arrived; 0 if the other side has closed.
    pub(super) async fn fill(&mut self) -> io::Result<usize> {
        if self.read.capacity() - self.read.len() < READ_BYTES / 4 {
            self.read.reserve(READ_BYTES);
        }
        self.reader.read_buf(&mut self.read).await
    }

    /// Reads more of a request that has begun. A runtime that uses Nagle's algorithm sends it only when the beginning is
    /// acknowledged, which the kernel would delay by 40 ms.
    pub(super) async fn fill_rest(&mut self) -> io::Result<usize> {
        // Without the option the rest only arrives later.
        let _ = self.reader.as_ref().set_quickack(true);
        self.fill().await
    }

    /// Refuses a request, and reads its body, so that the connection can be reused.
    async fn refuse(mut self, mut body: Framing, response: &Response) -> Option<Self> {
        // A runtime that waits for `100 Continue` gets the refusal instead.
        let is_read = self.body(&mut body, false).await.is_ok();
        let is_sent = self.write_response(response, is_read).await;
        (is_read && is_sent).then_some(self)
    }

    async fn refuse_malformed(&mut self, error: &answer::Error) {
        let message = match error {
            answer::Error::Malformed(why) => why.clone(),
            answer::Error::TooLarge | answer::Error::Cut => String::from("it is too large"),
        };
        self.shared
            .mark_broken(&format!("it sent an invalid HTTP request: {message}"));
        let response = Response::refused("400 Bad Request", "InvalidRequest", message);
        let _ = self.write_response(&response, false).await;
    }

    /// Writes a response; false if the connection is broken.
    async fn write_response(&mut self, response: &Response, is_kept: bool) -> bool {
        let (status, headers, body) = match response {
            Response::Json { headers, body } => ("200 OK", headers.as_str(), body.clone()),
            Response::Accepted => ("202 Accepted", "", String::from("{\"status\":\"OK\"}\n")),
            Response::Refused {
                status,
                error_type,
                message,
            } => {
                let body = serde_json::json!({"errorMessage": message, "errorType": error_type});
                (*status, "", format!("{body}\n"))
            }
        };
        let connection = if is_kept { "" } else { "Connection: close\r\n" };
        let mut head = std::mem::take(&mut self.written);
        head.clear();
        write!(
            head,
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\n{headers}{connection}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .expect("writing to a `Vec` cannot fail");
        let is_sent = self.send(&head).await.is_ok();
        self.written = head;
        is_sent
    }

    async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.link.send(bytes, &[]).await
    }
}

impl Link {
    /// Writes the head, then the body.
    pub(super) async fn send(&self, head: &[u8], body: &[u8]) -> io::Result<()> {
        let length = head.len() + body.len();
        let mut sent = 0;
        while sent < length {
            match self.try_send(head, body, sent) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.writer.writable().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes as much as the socket takes now of what follows the first `sent` bytes.
    pub(super) fn try_send(&self, head: &[u8], body: &[u8], sent: usize) -> io::Result<usize> {
        let left = head.get(sent..).unwrap_or_default();
        let body = &body[sent.saturating_sub(head.len())..];
        match (left, body) {
            (left, []) => self.writer.try_write(left),
            ([], body) => self.writer.try_write(body),
            (left, body) => {
                let pieces = [io::IoSlice::new(left), io::IoSlice::new(body)];
                self.writer.try_write_vectored(&pieces)
            }
        }
    }
}

impl Response {
    fn refused(status: &'static str, error_type: &'static str, message: impl Into<String>) -> Self {
        Self::Refused {
            status,
            error_type,
            message: message.into(),
        }
    }
}
