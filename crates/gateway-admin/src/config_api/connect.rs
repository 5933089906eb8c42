//! Relays a user's TCP connection to a private port of a function. See docs/adr/0097.

use std::io;
use std::sync::Arc;

use accounts::Caller;
use accounts::audit::AuditOutcome;
use actors::Tunnel;
use axum::Extension;
use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use futures_util::future::try_join;
use futures_util::{TryStreamExt, stream};
use gateway_core::revocation::Interactive;
use gateway_core::{AuditNote, Error, GatewayState, PathParams};
use http::{HeaderValue, StatusCode, header};
use protocol::api::Errors;
use protocol::one_off::{ConnectRequest, DURATION_MAX};
use protocol::tunnel::{DATA_BYTES_MAX, Decoder, Encoding, Message, UPGRADE_PROTOCOL};
use protocol::{Component, Effect, ErrorCode, Failure, Function, FunctionId, Space};
use support::tunnel::{KEEP_ALIVE_INTERVAL, read_message};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::run::{find_in_service, interactive_response, read_first_line};

/// What the client sends after its first line.
struct Input {
    encoding: Encoding,
    /// The bytes that arrived with the first line.
    start: Bytes,
    body: BodyDataStream,
}

/// The messages for the client.
struct Output {
    encoding: Encoding,
    sender: mpsc::Sender<Bytes>,
}

/// Connect to a private port of the live version.
///
/// The request and response are JSON Lines, as for a command. After the first line, `stdin` lines carry the bytes for the
/// function, and `stdout` lines its bytes. The end of the request closes the client's direction. The last line is `exit` if
/// the function closed the connection, and `error` if it broke.
///
/// An HTTP/1.1 request with `Connection: upgrade`, `Upgrade: hearth-tunnel` and a `Content-Length` gets 101 instead, and both
/// sides then send binary frames: one byte for the kind, a 32-bit big-endian length of at most 65,536, and that many bytes.
/// Kind 0 is data, 1 closes the sender's direction, and 2 is the text of an error.
#[utoipa::path(
    post,
    operation_id = "connect_to_port",
    path = "/v1/spaces/{space}/functions/{id}/connect",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    request_body(content = ConnectRequest, description = "The first line"),
    responses(
        (status = 101, description = "The connection continues with binary frames"),
        (status = 200, description = "The function's bytes", content_type = "application/x-ndjson", body = String),
        (status = 400, description = "The first line is not valid, or the port is not a private port", body = Errors),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "No instance accepted the connection", body = Errors),
    ),
)]
pub(super) async fn connect(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let is_upgrade = is_upgrade(&request);
    let mut body = request.into_body().into_data_stream();
    let (ConnectRequest { port }, start) =
        read_first_line(&mut body, r#"{"port": NUMBER}"#).await?;
    note.detail("port", port);
    let function = find_in_service(&shared, &caller, &space, &id)?;
    check_port(&function, port)?;
    let opened = match shared.node.tunnels() {
        Some(tunnels) => tunnels.open(&function, port).await,
        None => Err("this node runs no instances".to_owned()),
    };
    let tunnel = opened.map_err(|why| {
        let message = format!("cannot connect to port {port} of function {id}: {why}");
        Failure::new(
            ErrorCode::Conflict,
            Component::Gateway,
            Effect::Refused,
            message,
        )
    })?;
    note.outcome(AuditOutcome::Accepted);

    if !is_upgrade {
        let input = Input {
            encoding: Encoding::RequestLines,
            start,
            body,
        };
        let lines = spawn_relay(&shared, tunnel, input, Encoding::ResponseLines);
        return Ok(interactive_response(shared, function, lines));
    }
    let (handover, incoming) = http1::server::Tunnel::new();
    let input = Input {
        encoding: Encoding::Frames,
        start,
        body: Body::new(incoming).into_data_stream(),
    };
    let frames = spawn_relay(&shared, tunnel, input, Encoding::Frames);
    let response = interactive_response(shared, function, frames);
    Ok(switch_protocols(response, handover))
}

/// The end of a chunked body could be mistaken for frames, so such a request is served without an upgrade.
fn is_upgrade(request: &Request) -> bool {
    let fields = request.headers();
    let lists = |name: header::HeaderName, option: &str| {
        let value = fields.get(name).and_then(|value| value.to_str().ok());
        let mut listed = value.unwrap_or_default().split(',');
        listed.any(|listed| listed.trim().eq_ignore_ascii_case(option))
    };
    lists(header::UPGRADE, UPGRADE_PROTOCOL)
        && lists(header::CONNECTION, "upgrade")
        && request.version() == http::Version::HTTP_11
        && fields.contains_key(header::CONTENT_LENGTH)
}

fn switch_protocols(mut response: Response, handover: http1::server::Tunnel) -> Response {
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let fields = response.headers_mut();
    fields.remove(header::CONTENT_TYPE);
    fields.insert(header::UPGRADE, HeaderValue::from_static(UPGRADE_PROTOCOL));
    let extensions = response.extensions_mut();
    extensions.insert(handover);
    if let Some(interactive) = extensions.get_mut::<Interactive>() {
        interactive.last_piece =
            |failure| Encoding::Frames.encode(Message::Error(failure.to_string()));
    }
    response
}

fn check_port(function: &Function, port: u16) -> Result<(), Error> {
    if port > 0 && function.has_private_port(port) {
        return Ok(());
    }
    let id = &function.function_id;
    let ports: Vec<_> = function
        .private_ports()
        .map(|port| port.to_string())
        .collect();
    let expected = if function.has_all_ports() {
        "1 to 65535".to_owned()
    } else if ports.is_empty() {
        format!("a private port, but function {id} has none; add it to `ports`")
    } else {
        format!("a private port of function {id}: {}", ports.join(", "))
    };
    Err(Error::invalid(format!(
        "port is {port}, expected {expected}"
    )))
}

/// Relays in a task of its own, and returns the encoded messages for the client. Dropping them resets the connection.
fn spawn_relay(shared: &GatewayState, tunnel: Tunnel, input: Input, encoding: Encoding) -> Body {
    let (sender, mut receiver) = mpsc::channel(1);
    let output = Output { encoding, sender };
    let closing = shared.closing.clone();
    shared.tasks.spawn(async move {
        let relaying = timeout(DURATION_MAX, Box::pin(relay(tunnel, input, &output)));
        let why = tokio::select! {
            outcome = relaying => match outcome {
                Ok(Ok(())) => return,
                Ok(Err(error)) => format!("the connection broke: {error}"),
                Err(_) => "the connection was open for 24 hours, the limit".to_owned(),
            },
            () = closing.cancelled() => "the node is stopping".to_owned(),
            () = output.sender.closed() => return,
        };
        let _ = timeout(KEEP_ALIVE_INTERVAL, output.send(Message::Error(why))).await;
    });
    Body::from_stream(stream::poll_fn(move |context| {
        let next = receiver.poll_recv(context);
        next.map(|piece| piece.map(Ok::<_, !>))
    }))
}

/// Relays until both sides have closed their direction, or either breaks. A response in lines ends with the function's
/// direction.
async fn relay(tunnel: Tunnel, input: Input, output: &Output) -> io::Result<()> {
    let (near, mut far) = tokio::io::duplex(DATA_BYTES_MAX);
    let (from_function, to_function) = tokio::io::split(near);
    // `far` outlives a broken relay, so that the output never mistakes that for its end.
    let relaying = tunnel.relay(&mut far);
    let reading = output.read_from(from_function);
    let finished = async {
        if output.encoding == Encoding::Frames {
            return try_join(relaying, reading).await.map(drop);
        }
        tokio::select! {
            biased;
            Err(error) = relaying => Err(error),
            outcome = reading => outcome,
        }
    };
    tokio::select! {
        biased;
        Err(error) = input.write_to(to_function) => Err(error),
        outcome = finished => outcome,
    }
}

impl Input {
    /// Passes on the client's bytes, and the end of its direction.
    async fn write_to(mut self, mut function: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut decoder = Decoder::new(self.encoding);
        decoder.push(&self.start);
        loop {
            match decoder.take().map_err(io::Error::other)? {
                Some(Message::Data(bytes)) => function.write_all(&bytes).await?,
                Some(Message::Eof) => return function.shutdown().await,
                Some(Message::Error(why)) => return Err(io::Error::other(why)),
                None => match self.body.try_next().await.map_err(io::Error::other)? {
                    Some(piece) => decoder.push(&piece),
                    None if self.encoding == Encoding::Frames => {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    None => return function.shutdown().await,
                },
            }
        }
    }
}

impl Output {
    /// Passes on the function's bytes, and the end of its direction.
    async fn read_from(&self, mut function: impl AsyncRead + Unpin) -> io::Result<()> {
        loop {
            match read_message(&mut function).await? {
                Message::Eof => return self.send(Message::Eof).await,
                message => self.send(message).await?,
            }
        }
    }

    async fn send(&self, message: Message) -> io::Result<()> {
        let sent = self.sender.send(self.encoding.encode(message)).await;
        sent.map_err(io::Error::other)
    }
}
