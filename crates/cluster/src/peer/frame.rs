//! The HTTP form of messages between peers: the only place that knows their paths, statuses and bodies.
//!
//! `POST /peer/v1/invoke` carries `protocol::peer`'s frame both ways; the version in the path is `PROTOCOL_VERSION`. Status 200
//! means that the handler ran. Any other status means that it did not, so that the caller may try another node.
//!
//! A streamed body has no length; a trailer at its end tells how the run ended. If the trailer is missing, the peer was lost.
//! Only a caller that accepts trailers gets a streamed response.
//!
//! `POST /peer/v1/stream` carries an invocation with a streamed request, in chunks both ways. The caller sends the head, and the
//! client's bytes only after [`CONTINUE`] or the head of a streamed reply, so that it can try another node after a refusal.
//!
//! `POST /peer/v1/collect` exchanges a ticket for a reply that was too large for the link on which its call arrived.

use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, TRAILER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use http1::{Output, RemainingBody, write_content_length, write_field};
use protocol::api::NodeScaling;
use protocol::peer::{HEAD_BYTES_MAX, InvokeHead, PROTOCOL_VERSION, ReplyHead};
use protocol::{Failure, FunctionId, Space};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use super::{Error, Peer, TLS_NAME};

/// The largest message without a payload, and the largest explanation of a refusal.
pub(super) const SMALL_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of a scaling report. Fits the 10,000 instances that `scaling.max` allows.
pub(super) const SCALING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum size of a query response, which may contain a dead letter with its event.
pub(super) const QUERY_ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Maximum framing overhead of a message.
pub(super) const FRAME_BYTES_MAX: usize = HEAD_BYTES_MAX + 4;

/// The trailer that tells how a run with a streamed response ended.
const END: HeaderName = HeaderName::from_static("hearth-end");
/// The trailer's value when the run finished; otherwise it is the failure, as msgpack in hex.
const FINISHED: &str = "finished";
/// Maximum length of a failure message in a trailer. Hex-encoded, it needs up to 8 KiB of the 16 KiB trailer limit.
const END_MESSAGE_CHARS_MAX: usize = 1024;

/// Precedes the head of a reply when the function begins to read a streamed request. It is the length of an empty head.
pub(super) const CONTINUE: &[u8] = &[0; 4];
/// The trailer that confirms that a streamed request was fully read, so the connection can be reused.
pub(super) const KEPT: &str = "hearth-kept";

/// The body of a 503 from a draining node. Any other 503 means overload.
const DRAINING: &str = "draining";

/// The operations that peers call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Operation {
    Invoke,
    Probe,
    ResolveImage,
    Logs,
    Scaling,
    Query,
    Stream,
    Collect,
}

/// Why a peer did not call its handler, or why the handler of a query failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The node is draining.
    Draining,
    /// The message is longer than this many bytes.
    TooLarge(usize),
    /// The message cannot be decoded.
    Malformed(String),
    /// The caller's certificate belongs to no member.
    NotMember,
    /// The path names another version of the protocol.
    OtherVersion,
    /// The node has reached `cluster.peer_connections_max`.
    TooManyConnections,
    /// WebSockets have exhausted their share of the node's connections.
    TooManyWebSockets,
    /// The path, the method or the query is unknown.
    Unknown,
    /// The handler of a query failed.
    Failed(String),
}

/// The request to resolve an image reference.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResolveImage {
    pub(super) image: String,
}

/// The response with the image's digest.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResolvedImage {
    #[serde(default)]
    pub(super) digest: Option<String>,
}

/// The request for a function's output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Logs {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    #[serde(default)]
    pub(super) follow: bool,
}

/// The request for a report on how a function is scaled.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Scaling {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
}

impl Operation {
    const ALL: &[Self] = Self::VARIANTS;

    fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the request line, without the HTTP version.
    fn line(self) -> &'static str {
        static LINES: LazyLock<Vec<String>> = LazyLock::new(|| {
            let line = |operation: &Operation| {
                format!("POST /peer/v{PROTOCOL_VERSION}/{}", operation.name())
            };
            Operation::ALL.iter().map(line).collect()
        });
        &LINES[self as usize]
    }

    /// Determines the operation of a request.
    pub(super) fn of<B>(request: &Request<B>) -> Result<Self, Refusal> {
        let rest = request
            .uri()
            .path()
            .strip_prefix("/peer/v")
            .ok_or(Refusal::Unknown)?;
        let (version, name) = rest.split_once('/').ok_or(Refusal::Unknown)?;
        match version.parse::<u32>() {
            Ok(PROTOCOL_VERSION) => {}
            Ok(_) => return Err(Refusal::OtherVersion),
            Err(_) => return Err(Refusal::Unknown),
        }
        let operation = Self::ALL
            .iter()
            .copied()
            .find(|operation| operation.name() == name);
        operation
            .filter(|_| request.method() == Method::POST)
            .ok_or(Refusal::Unknown)
    }
}

/// Builds the request that forwards an invocation.
pub(super) fn invoke_request(head: &InvokeHead, payload: Bytes) -> PeerRequest {
    let message = Message::new(protocol::peer::encode(head, &[]), payload);
    PeerRequest {
        may_stream: head.call.as_ref().is_some_and(|call| call.may_stream),
        ..request(Operation::Invoke, message)
    }
}

/// Builds the beginning of a streamed request: its HTTP head, and the chunk with the head of the invocation.
pub(super) fn stream_request(head: &InvokeHead) -> Vec<u8> {
    let line = Operation::Stream.line();
    let message = protocol::peer::encode(head, &[]);
    let start = format!(
        "{line} HTTP/1.1\r\nhost: {TLS_NAME}\r\nte: trailers\r\ntransfer-encoding: chunked\r\n\r\n{:X}\r\n",
        message.len()
    );
    [start.as_bytes(), &message[..], b"\r\n".as_slice()].concat()
}

/// Whether the beginning of a message is enough for the decoder: it has the whole head, or announces one that is too long.
pub(super) fn has_head(start: &[u8]) -> bool {
    let length = start
        .first_chunk()
        .map(|length| u32::from_be_bytes(*length) as usize);
    length.is_some_and(|length| length > HEAD_BYTES_MAX || start.len() >= 4 + length)
}

/// Builds a request without a payload.
pub(super) fn small_request<T: Serialize>(operation: Operation, body: &T) -> PeerRequest {
    request(operation, Message::small(body))
}

/// Builds the request of a query.
pub(super) fn query_request(query: Bytes) -> PeerRequest {
    request(Operation::Query, Message::new(query, Bytes::new()))
}

/// Builds the request for a held reply.
pub(super) fn collect_request(ticket: Bytes) -> PeerRequest {
    request(Operation::Collect, Message::new(ticket, Bytes::new()))
}

/// Builds the request of a probe.
pub(super) fn probe_request() -> PeerRequest {
    request(Operation::Probe, Message::empty())
}

/// Builds a request that no peer of this version sends.
#[cfg(test)]
pub(super) fn raw_request(line: &'static str, body: Bytes) -> PeerRequest {
    PeerRequest {
        line,
        ..query_request(body)
    }
}

fn request(operation: Operation, message: Message) -> PeerRequest {
    PeerRequest {
        line: operation.line(),
        may_stream: operation == Operation::Logs,
        message,
    }
}

/// A request to a peer.
#[derive(Debug)]
pub(super) struct PeerRequest {
    line: &'static str,
    /// Whether its response may be streamed.
    pub(super) may_stream: bool,
    message: Message,
}

impl PeerRequest {
    pub(super) fn write(self, output: &mut Output) {
        let head = output.buffer();
        head.extend_from_slice(self.line.as_bytes());
        head.extend_from_slice(b" HTTP/1.1\r\n");
        write_field(head, "host", TLS_NAME.as_bytes());
        if self.may_stream {
            write_field(head, "te", b"trailers");
        }
        write_content_length(head, self.message.size_hint().lower());
        head.extend_from_slice(b"\r\n");
        output.push(self.message.head);
        output.push(self.message.payload);
    }
}

/// Builds the response to a forwarded invocation.
pub(super) fn invoke_response(head: &ReplyHead, payload: Bytes) -> Response<Message> {
    Response::new(Message::new(protocol::peer::encode(head, &[]), payload))
}

/// Builds the streamed response to a forwarded invocation; `body` builds its body from the encoded head.
pub(super) fn stream_response<B>(head: &ReplyHead, body: impl FnOnce(Bytes) -> B) -> Response<B> {
    let mut response = Response::new(body(protocol::peer::encode(head, &[])));
    let trailers = response.headers_mut();
    trailers.insert(TRAILER, HeaderValue::from_name(END));
    response
}

/// Builds the trailer of a streamed response.
pub(super) fn end_trailer(ended: Result<(), Failure>) -> HeaderMap {
    let value = match ended {
        Ok(()) => HeaderValue::from_static(FINISHED),
        Err(mut failure) => {
            failure.message = failure
                .message
                .chars()
                .take(END_MESSAGE_CHARS_MAX)
                .collect();
            let failure = rmp_serde::to_vec_named(&failure).expect("a failure can be serialized");
            HeaderValue::try_from(hex::encode(failure)).expect("hex digits are valid in headers")
        }
    };
    HeaderMap::from_iter([(END, value)])
}

/// Reads how a run ended; `None` if the trailer is missing or invalid.
pub(super) fn read_end(body: &RemainingBody) -> Option<Result<(), Failure>> {
    let value = body.trailer(END.as_str())?;
    if value == FINISHED {
        return Some(Ok(()));
    }
    let failure = hex::decode(value).ok()?;
    rmp_serde::from_slice(&failure).ok().map(Err)
}

/// Builds a response without a payload.
pub(super) fn small_response<T: Serialize>(body: &T) -> Response<Message> {
    Response::new(Message::small(body))
}

/// Builds the response to a query.
pub(super) fn query_response(answer: Bytes) -> Response<Message> {
    Response::new(Message::new(answer, Bytes::new()))
}

/// Builds the response to a probe.
pub(super) fn probe_response() -> Response<Message> {
    Response::new(Message::empty())
}

impl Refusal {
    /// Builds the response; it closes the connection.
    pub(super) fn response(&self) -> Response<Message> {
        let (status, text) = match self {
            Self::Draining => (StatusCode::SERVICE_UNAVAILABLE, DRAINING.to_owned()),
            Self::TooLarge(bytes) => (
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("at most {bytes} bytes are accepted"),
            ),
            Self::Malformed(why) => (StatusCode::BAD_REQUEST, why.clone()),
            Self::NotMember => (
                StatusCode::FORBIDDEN,
                "no member of the cluster has this certificate".to_owned(),
            ),
            Self::OtherVersion => (
                StatusCode::UPGRADE_REQUIRED,
                format!("this node uses peer protocol version {PROTOCOL_VERSION}"),
            ),
            Self::TooManyConnections => (
                StatusCode::SERVICE_UNAVAILABLE,
                "it has reached cluster.peer_connections_max".to_owned(),
            ),
            Self::TooManyWebSockets => (
                StatusCode::SERVICE_UNAVAILABLE,
                "WebSockets use three quarters of cluster.peer_connections_max".to_owned(),
            ),
            Self::Unknown => (StatusCode::NOT_FOUND, "no such peer operation".to_owned()),
            Self::Failed(why) => (StatusCode::INTERNAL_SERVER_ERROR, why.clone()),
        };
        let mut response = Response::new(Message::new(text.into(), Bytes::new()));
        *response.status_mut() = status;
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

/// Converts a response with a status other than 200 to an error; `text` is its body.
pub(super) fn refusal_error(peer: &Peer, status: StatusCode, text: &[u8]) -> Error {
    let peer = peer.name.clone();
    let text: String = String::from_utf8_lossy(text).chars().take(256).collect();
    match status {
        StatusCode::SERVICE_UNAVAILABLE if text == DRAINING => Error::Draining { peer },
        StatusCode::SERVICE_UNAVAILABLE => Error::Overloaded { peer, why: text },
        StatusCode::PAYLOAD_TOO_LARGE
        | StatusCode::BAD_REQUEST
        | StatusCode::FORBIDDEN
        | StatusCode::UPGRADE_REQUIRED
        | StatusCode::NOT_FOUND => Error::Rejected {
            peer,
            status: status.as_u16(),
            why: text,
        },
        StatusCode::INTERNAL_SERVER_ERROR => Error::Failed { peer, why: text },
        _ => Error::Protocol {
            peer,
            why: format!("status {}", status.as_u16()),
        },
    }
}

/// Decodes the response to a forwarded invocation.
pub(super) fn read_reply(peer: &Peer, message: Bytes) -> Result<(ReplyHead, Bytes), Error> {
    protocol::peer::decode(message).map_err(|error| Error::Protocol {
        peer: peer.name.clone(),
        why: error.to_string(),
    })
}

/// Decodes the response with an image's digest.
pub(super) fn read_resolved_image(peer: &Peer, message: &[u8]) -> Result<Option<String>, Error> {
    match rmp_serde::from_slice::<ResolvedImage>(message) {
        Ok(resolved) => Ok(resolved.digest),
        Err(error) => Err(Error::Protocol {
            peer: peer.name.clone(),
            why: error.to_string(),
        }),
    }
}

/// Decodes a report on scaling.
pub(super) fn read_scaling(peer: &Peer, message: &[u8]) -> Result<NodeScaling, Error> {
    rmp_serde::from_slice(message).map_err(|error| Error::Protocol {
        peer: peer.name.clone(),
        why: error.to_string(),
    })
}

/// Decodes a request without a payload.
pub(super) fn read_small<'a, T: Deserialize<'a>>(message: &'a [u8]) -> Result<T, Refusal> {
    rmp_serde::from_slice(message).map_err(|error| Refusal::Malformed(error.to_string()))
}

/// A message in one or two pieces, so that the payload need not be copied to follow the head.
#[derive(Debug)]
pub(super) struct Message {
    head: Bytes,
    payload: Bytes,
}

impl Message {
    fn new(head: Bytes, payload: Bytes) -> Self {
        Self { head, payload }
    }

    pub(super) fn pieces(&self) -> [&[u8]; 2] {
        [&self.head, &self.payload]
    }

    fn empty() -> Self {
        Self::new(Bytes::new(), Bytes::new())
    }

    fn small<T: Serialize>(body: &T) -> Self {
        let body =
            rmp_serde::to_vec_named(body).expect("structs of strings and flags can be serialized");
        Self::new(body.into(), Bytes::new())
    }
}

impl Body for Message {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let message = &mut *self;
        let piece = if message.head.is_empty() {
            &mut message.payload
        } else {
            &mut message.head
        };
        let piece = std::mem::take(piece);
        Poll::Ready((!piece.is_empty()).then(|| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.head.is_empty() && self.payload.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact((self.head.len() + self.payload.len()) as u64)
    }
}

/// Why a body could not be read.
#[derive(Debug)]
pub(super) enum BodyError<E> {
    /// It is longer than the limit.
    TooLarge,
    /// The connection failed.
    Lost(E),
}

/// Reads a body of at most `bytes_max`; one that arrives in one piece is not copied.
pub(super) async fn read_body<B>(
    body: &mut B,
    bytes_max: usize,
) -> Result<Bytes, BodyError<B::Error>>
where
    B: Body<Data = Bytes> + Unpin,
{
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if announced > bytes_max {
        return Err(BodyError::TooLarge);
    }
    let Some(first) = next_piece(body).await? else {
        return Ok(Bytes::new());
    };
    if first.len() > bytes_max {
        return Err(BodyError::TooLarge);
    }
    if body.is_end_stream() {
        return Ok(first);
    }
    let mut whole = BytesMut::with_capacity(announced.max(first.len()));
    whole.extend_from_slice(&first);
    while let Some(piece) = next_piece(body).await? {
        if piece.len() > bytes_max - whole.len() {
            return Err(BodyError::TooLarge);
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.freeze())
}

/// Reads and drops up to `bytes_max` of a body, so that the caller receives the refusal: closing a connection with unread bytes
/// resets it, which may discard the response.
pub(super) async fn discard_body<B>(body: &mut B, mut bytes_max: usize)
where
    B: Body<Data = Bytes> + Unpin,
{
    while let Ok(Some(piece)) = next_piece(body).await {
        match bytes_max.checked_sub(piece.len()) {
            Some(remaining) => bytes_max = remaining,
            None => return,
        }
    }
}

async fn next_piece<B>(body: &mut B) -> Result<Option<Bytes>, BodyError<B::Error>>
where
    B: Body<Data = Bytes> + Unpin,
{
    loop {
        match body.frame().await {
            None => return Ok(None),
            Some(Err(error)) => return Err(BodyError::Lost(error)),
            Some(Ok(frame)) => {
                if let Ok(piece) = frame.into_data() {
                    return Ok(Some(piece));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
