//! One connection of a runtime to its Runtime API: dispatches its requests, and responds to all but `next`.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http1::answer::{self, Framing};
use http1::server::RuntimeConnection;
use http1::{RemainingBody, Timer};
use tokio::io::{AsyncWrite, Join};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::request::{Path, Request};
use super::shared::{Link, NextRejected, Shared};

mod answers;
mod extensions;

/// One connection.
#[derive(Debug)]
pub(super) struct Connection {
    http: Box<RuntimeConnection<Join<OwnedReadHalf, Writer>>>,
    link: Arc<Link>,
    shared: Arc<Shared>,
    tasks: TaskTracker,
}

/// Writes to a connection, for its own task or for the invocation that responds to `next`.
#[derive(Debug)]
pub(super) struct Writer(pub(super) Arc<Link>);

/// The response to a request.
#[derive(Debug)]
enum Response {
    /// `202`: it was accepted.
    Accepted,
    /// `200`, with further header lines.
    Json { headers: String, body: String },
    /// An error, in AWS's form.
    Refused {
        status: StatusCode,
        error_type: &'static str,
        message: String,
    },
}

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
        http: Box::new(RuntimeConnection::new(tokio::io::join(
            reader,
            Writer(Arc::clone(&link)),
        ))),
        link,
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
            StatusCode::FORBIDDEN,
            "Forbidden",
            "this Runtime API belongs to another instance",
        );
        // The request is not read, so all that can be done is to respond and close the connection.
        connection.respond(&response).await;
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
        if !self.http.wait_for_request().await {
            return None;
        }
        let within = self.shared.lambda.request_timeout;
        let (path, request) = match read_rest(&self.link, within, self.http.read_head()).await? {
            Ok(head) => head.map(|(head, body)| Request::new(head, body))?,
            Err(error) => {
                self.shared
                    .mark_broken(&format!("it sent an invalid HTTP request: {error}"));
                let response =
                    Response::refused(StatusCode::BAD_REQUEST, "InvalidRequest", error.to_string());
                return self.respond(&response).await;
            }
        };
        if self.link.is_asking.load(Ordering::Acquire) {
            self.shared
                .mark_broken("it sent another request before receiving the response to `next`");
            return None;
        }
        match path {
            Path::Next => self.next(request).await,
            Path::Response(id) => self.response(request, &id).await,
            Path::Error(id) => self.error(request, &id).await,
            Path::InitError => self.init_error(request).await,
            Path::Extension(path) => Box::pin(self.extension(request, path)).await,
            Path::Restore => {
                let message = "instances are not restored from snapshots";
                let response = Response::refused(StatusCode::NOT_FOUND, "NotFound", message);
                self.refuse(request.body, &response).await
            }
            Path::OtherMethod(what) => {
                let response =
                    Response::refused(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", what);
                self.refuse(request.body, &response).await
            }
            Path::Unknown(path) => {
                let message = format!("the Runtime API has no {path}");
                let response = Response::refused(StatusCode::NOT_FOUND, "NotFound", message);
                self.refuse(request.body, &response).await
            }
        }
    }

    /// Leaves a request for `next` to an invocation, which answers it.
    async fn next(mut self, request: Request) -> Option<Self> {
        if request.body != Framing::Length(0) {
            let message = "a request for `next` must not have a body";
            let response = Response::refused(StatusCode::BAD_REQUEST, "InvalidRequest", message);
            return self.refuse(request.body, &response).await;
        }
        match self.shared.request_next(&self.link) {
            Ok(()) if self.http.is_kept() => Some(self),
            // The invocation answers it, not this task, so the connection stays open until the other side closes it.
            Ok(()) => {
                while self.http.read_raw().await.is_some() {}
                None
            }
            Err(refused) => {
                self.link.is_asking.store(false, Ordering::Release);
                let message = "all slots (limits.concurrency) are in use: respond to an invocation before requesting `next` again";
                if refused == NextRejected::TooMany {
                    self.shared
                        .mark_broken("it asked for more invocations than limits.concurrency");
                }
                let response =
                    Response::refused(StatusCode::FORBIDDEN, "InvalidStateTransition", message);
                self.http.close_after_request();
                self.respond(&response).await
            }
        }
    }

    /// Reads a whole body. One that takes too long counts as cut off.
    async fn body(&mut self, body: &mut Framing) -> Result<Bytes, answer::Error> {
        let reading = self.http.read_body(body, self.shared.limits.whole);
        let read = read_rest(&self.link, self.shared.lambda.request_timeout, reading).await;
        read.unwrap_or(Err(answer::Error::Cut))
    }

    /// Reads the next piece of a streamed body; `None` if that takes too long.
    pub(super) async fn piece(
        &mut self,
        body: &mut RemainingBody,
        within: Duration,
    ) -> Option<Result<Option<Bytes>, answer::Error>> {
        read_rest(&self.link, within, self.http.read_piece(body)).await
    }

    /// Refuses a request, and reads its body, so that the connection can be reused.
    async fn refuse(mut self, mut body: Framing, response: &Response) -> Option<Self> {
        // If that fails, the response closes the connection.
        let _ = self.body(&mut body).await;
        self.respond(response).await
    }

    /// Writes a response. Returns the connection if it takes another request.
    async fn respond(mut self, response: &Response) -> Option<Self> {
        (self.write_response(response).await && self.http.is_kept()).then_some(self)
    }

    /// Writes a response; false if the connection is broken.
    async fn write_response(&mut self, response: &Response) -> bool {
        let refusal;
        let (status, headers, body) = match response {
            Response::Json { headers, body } => (StatusCode::OK, headers.as_str(), body.as_str()),
            Response::Accepted => (StatusCode::ACCEPTED, "", "{\"status\":\"OK\"}\n"),
            Response::Refused {
                status,
                error_type,
                message,
            } => {
                let body = serde_json::json!({"errorMessage": message, "errorType": error_type});
                refusal = format!("{body}\n");
                (*status, "", refusal.as_str())
            }
        };
        let lines = ["Content-Type: application/json\r\n", headers];
        self.http
            .respond(status, &lines, body.as_bytes())
            .await
            .is_ok()
    }
}

/// Reads more of a request that has begun; `None` if that takes too long. A runtime that uses Nagle's algorithm sends it only when
/// the beginning is acknowledged, which the kernel would delay by 40 ms.
async fn read_rest<F: Future>(link: &Link, within: Duration, reading: F) -> Option<F::Output> {
    let mut reading = pin!(reading);
    let mut timer = Timer::default();
    let mut deadline = None;
    poll_fn(|context| {
        if let Poll::Ready(read) = reading.as_mut().poll(context) {
            return Poll::Ready(Some(read));
        }
        // Without the option the rest only arrives later.
        let _ = link.writer.as_ref().set_quickack(true);
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + within);
        timer.poll_until(context, deadline).map(|()| None)
    })
    .await
}

impl Writer {
    fn poll_with(
        &self,
        context: &mut Context<'_>,
        write: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let socket = self.0.writer.as_ref();
        loop {
            match write(socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(socket.poll_write_ready(context))?;
                }
                written => return Poll::Ready(written),
            }
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(context, |socket| socket.try_write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(context, |socket| socket.try_write_vectored(pieces))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The socket closes with the last reference to its link.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Response {
    fn refused(status: StatusCode, error_type: &'static str, message: impl Into<String>) -> Self {
        Self::Refused {
            status,
            error_type,
            message: message.into(),
        }
    }
}
