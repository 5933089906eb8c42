//! Streamed responses of functions.

use std::time::Duration;

use futures_util::stream;
use protocol::Deadline;
use protocol::invocation::{Body, BodyStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::*;
use crate::support::{PATIENCE, eventually};

type Piece = Result<Bytes, protocol::Failure>;

/// The senders with which the function streams its responses, one for each call.
pub(crate) type Calls = mpsc::UnboundedReceiver<mpsc::UnboundedSender<Piece>>;

/// Makes the function `raw` respond with server-sent events that the test sends, with the deadline `time`.
pub(crate) fn stream_raw(sandbox: &Sandbox, length: Option<u64>, time: Duration) -> Calls {
    let (calls, received) = mpsc::unbounded_channel();
    sandbox.node.on_invoke(move |request| {
        let calls = calls.clone();
        async move {
            if request.function_id.as_str() != "raw" {
                return run(request);
            }
            let (pieces, receiver) = mpsc::unbounded_channel();
            calls.send(pieces).unwrap();
            let pieces = stream::unfold(receiver, |mut receiver| async move {
                let piece: Piece = receiver.recv().await?;
                Some((piece, receiver))
            });
            let deadline = Deadline::at((Instant::now() + time).into_std());
            let mut completed = replied(Some("text/event-stream"), "");
            completed.reply.body = Body::Stream(BodyStream::new(length, deadline, pieces));
            Ok(completed)
        }
    });
    received
}

fn streaming(length: Option<u64>) -> (Sandbox, Calls) {
    let sandbox = sandbox(&[("default", http("GET", "/s", "raw"))]);
    let calls = stream_raw(&sandbox, length, PATIENCE);
    (sandbox, calls)
}

/// A client of one connection, which buffers all that it receives.
pub(crate) struct Client {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Client {
    pub(crate) async fn get(sandbox: &Sandbox, path: &str) -> Self {
        let stream = TcpStream::connect(sandbox.addresses.events).await.unwrap();
        let mut client = Self {
            stream,
            received: Vec::new(),
        };
        client.request(path).await;
        client
    }

    async fn request(&mut self, path: &str) {
        let call = Call::get(path).header("connection", "keep-alive");
        self.stream.write_all(&call.bytes()).await.unwrap();
    }

    /// Reads until a text arrives. Returns all bytes up to its end, and removes them from the buffer.
    pub(crate) async fn until(&mut self, text: &str) -> String {
        let reading = async {
            loop {
                let position = self
                    .received
                    .windows(text.len())
                    .position(|window| window == text.as_bytes());
                if let Some(at) = position {
                    let rest = self.received.split_off(at + text.len());
                    return String::from_utf8(std::mem::replace(&mut self.received, rest)).unwrap();
                }
                let count = self.stream.read_buf(&mut self.received).await.unwrap();
                assert_ne!(count, 0, "it ended without {text:?}: {:?}", self.received);
            }
        };
        timeout(PATIENCE, reading)
            .await
            .unwrap_or_else(|_| panic!("{text:?} did not arrive"))
    }

    /// Reads until the connection is closed or reset.
    async fn rest(mut self) -> String {
        let reading = self.stream.read_to_end(&mut self.received);
        let _ = timeout(PATIENCE, reading)
            .await
            .expect("the connection ends");
        String::from_utf8(self.received).unwrap()
    }
}

fn piece(text: &'static str) -> Piece {
    Ok(Bytes::from_static(text.as_bytes()))
}

fn broke() -> Piece {
    Err(protocol::Failure::new(
        ErrorCode::FunctionFailed,
        Component::Function,
        Effect::Finished,
        "the function died",
    ))
}

#[tokio::test]
async fn streamed_chunks_reach_client_immediately() {
    let (sandbox, mut calls) = streaming(None);
    let mut client = Client::get(&sandbox, "/s").await;
    for _ in 0..2 {
        let pieces = calls.recv().await.unwrap();
        let head = client.until("\r\n\r\n").await.to_ascii_lowercase();
        for line in [
            "http/1.1 200 ok\r\n",
            "content-type: text/event-stream\r\n",
            "transfer-encoding: chunked\r\n",
            "x-hearth-start: warm\r\n",
            "server-timing: route;dur=0.004, run;dur=1.250\r\n",
        ] {
            assert!(head.contains(line), "{head}");
        }
        assert!(!head.contains("content-encoding"), "{head}");
        pieces.send(piece("data: 1\n\n")).unwrap();
        assert_eq!(
            client.until("data: 1\n\n\r\n").await,
            "9\r\ndata: 1\n\n\r\n"
        );
        pieces.send(piece("data: 2\n\n")).unwrap();
        client.until("data: 2\n\n\r\n").await;
        drop(pieces);
        assert_eq!(client.until("\r\n\r\n").await, "0\r\n\r\n");
        // The connection takes another request.
        client.request("/s").await;
    }
}

#[tokio::test]
async fn streamed_answer_keeps_content_length() {
    let (sandbox, mut calls) = streaming(Some(6));
    let mut client = Client::get(&sandbox, "/s").await;
    let pieces = calls.recv().await.unwrap();
    let head = client.until("\r\n\r\n").await;
    assert!(head.contains("content-length: 6\r\n"), "{head}");
    assert!(!head.contains("transfer-encoding"), "{head}");
    for text in ["one", "two"] {
        pieces.send(piece(text)).unwrap();
        client.until(text).await;
    }
    drop(pieces);
    client.request("/s").await;
    assert!(calls.recv().await.is_some(), "the connection goes on");
}

#[tokio::test]
async fn broken_stream_is_not_terminated_normally() {
    for length in [None, Some(100)] {
        let (sandbox, mut calls) = streaming(length);
        let mut client = Client::get(&sandbox, "/s").await;
        let pieces = calls.recv().await.unwrap();
        pieces.send(piece("one")).unwrap();
        client.until("one").await;
        pieces.send(broke()).unwrap();
        let rest = client.rest().await;
        assert!(!rest.contains("0\r\n\r\n"), "{rest:?}");
    }
}

/// HTTP/1.0 has no chunks, so the end of the connection ends the response. Some proxies use it.
#[tokio::test]
async fn http_1_0_client_can_detect_broken_stream() {
    for is_cut in [false, true] {
        let (sandbox, mut calls) = streaming(None);
        let mut client = TcpStream::connect(sandbox.addresses.events).await.unwrap();
        client.write_all(b"GET /s HTTP/1.0\r\n\r\n").await.unwrap();
        let pieces = calls.recv().await.unwrap();
        pieces.send(piece("one")).unwrap();
        let mut received = Vec::new();
        while !received.ends_with(b"\r\n\r\none") {
            assert_ne!(client.read_buf(&mut received).await.unwrap(), 0);
        }
        assert!(!String::from_utf8(received).unwrap().contains("chunked"));
        if is_cut {
            pieces.send(broke()).unwrap();
        }
        drop(pieces);
        let end = timeout(PATIENCE, client.read(&mut [0])).await.unwrap();
        assert_eq!(end.is_err(), is_cut, "{end:?}");
    }
}

#[tokio::test]
async fn disconnect_ends_streaming_run_and_frees_permit() {
    let sandbox = Sandbox::with(|settings| settings.limits.in_flight_max = 1);
    subscribe(&sandbox, &[("default", http("GET", "/s", "raw"))]);
    let mut calls = stream_raw(&sandbox, None, PATIENCE);
    let mut client = Client::get(&sandbox, "/s").await;
    let pieces = calls.recv().await.unwrap();
    client.until("\r\n\r\n").await;
    let shed = send(&sandbox, Call::get("/s")).await;
    assert_eq!(shed.status, 503, "a stream is in flight: {shed:?}");
    drop(client);
    timeout(PATIENCE, pieces.closed())
        .await
        .expect("the run is cancelled");
    // The permit is returned at the same moment.
    let mut next = Client::get(&sandbox, "/s").await;
    assert!(next.until("\r\n").await.contains("200 OK"));

    // The permit is also returned when a stream finishes.
    drop(calls.recv().await.unwrap());
    next.until("0\r\n\r\n").await;
    let mut last = Client::get(&sandbox, "/s").await;
    assert!(last.until("\r\n").await.contains("200 OK"));
}

#[tokio::test]
async fn client_that_resets_an_answer_with_a_length_ends_the_run() {
    let (sandbox, mut calls) = streaming(Some(100));
    let mut client = Client::get(&sandbox, "/s").await;
    let pieces = calls.recv().await.unwrap();
    client.until("\r\n\r\n").await;
    pieces.send(piece("one")).unwrap();
    // A connection that is closed with something unread is reset.
    client.stream.peek(&mut [0]).await.unwrap();
    drop(client);
    timeout(PATIENCE, pieces.closed())
        .await
        .expect("the run is cancelled");
}

/// The run's deadline holds whether or not its client reads.
#[tokio::test]
async fn slow_reader_does_not_extend_run_deadline() {
    let sandbox = sandbox(&[("default", http("GET", "/s", "raw"))]);
    let mut calls = stream_raw(&sandbox, None, Duration::from_millis(300));
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let mut stream = socket.connect(sandbox.addresses.events).await.unwrap();
    stream.write_all(&Call::get("/s").bytes()).await.unwrap();
    let pieces = calls.recv().await.unwrap();
    let large = Bytes::from(vec![b'x'; 64 * 1024 * 1024]);
    pieces.send(Ok(large)).unwrap();
    timeout(PATIENCE, pieces.closed())
        .await
        .expect("the run is cancelled");
    let broken = timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
    assert!(broken.expect("it ends").is_err(), "it is reset");
}

#[tokio::test]
async fn drain_finishes_stream_or_cuts_it_at_deadline() {
    for finishes in [true, false] {
        let (mut sandbox, mut calls) = streaming(None);
        let mut client = Client::get(&sandbox, "/s").await;
        let pieces = calls.recv().await.unwrap();
        client.until("\r\n\r\n").await;
        sandbox.shutdown.cancel();
        pieces.send(piece("one")).unwrap();
        client.until("one\r\n").await;
        if finishes {
            drop(pieces);
            assert!(sandbox.finish(PATIENCE).await);
            assert_eq!(client.rest().await, "0\r\n\r\n");
        } else {
            assert!(!sandbox.finish(Duration::from_millis(300)).await);
            assert_eq!(client.rest().await, "", "no end");
            assert!(pieces.is_closed());
        }
    }
}

/// Section 10: the system event about a streamed response follows when the stream ends.
#[tokio::test]
async fn system_event_reports_end_of_stream() {
    let watch = |name| ("default", json!({"event": name, "functionId": "g"}));
    let sandbox = sandbox(&[
        ("default", http("GET", "/s", "raw")),
        watch("gateway.function.invoked"),
        watch("gateway.function.invocationFailed"),
    ]);
    let mut calls = stream_raw(&sandbox, None, PATIENCE);
    let events = |sandbox: &Sandbox| {
        let requests = sandbox.node.requests.lock();
        let of_watcher = requests
            .iter()
            .filter(|request| request.function_id.as_str() == "g");
        let events = of_watcher.map(|request| serde_json::from_slice(&request.payload).unwrap());
        events.collect::<Vec<Value>>()
    };
    for (count, ends_well) in [(1, true), (2, false)] {
        let mut client = Client::get(&sandbox, "/s").await;
        let pieces = calls.recv().await.unwrap();
        pieces.send(piece("one")).unwrap();
        client.until("one").await;
        assert_eq!(events(&sandbox).len(), count - 1, "not before the end");
        if !ends_well {
            pieces.send(broke()).unwrap();
        }
        drop(pieces);
        eventually("the event is received", || events(&sandbox).len() == count).await;
        let event = events(&sandbox).pop().unwrap();
        let (name, field, text) = if ends_well {
            ("gateway.function.invoked", "result", "")
        } else {
            (
                "gateway.function.invocationFailed",
                "error",
                "the function died",
            )
        };
        assert_eq!(
            (&event["event"], &event["data"][field]),
            (&json!(name), &json!(text))
        );
    }
}

#[tokio::test]
async fn only_answers_passed_on_unchanged_may_stream() {
    let sandbox = sandbox(&[
        ("default", http("GET", "/raw", "raw")),
        ("default", http("HEAD", "/raw", "raw")),
        ("default", http("GET", "/binary", "binary")),
        ("default", http("GET", "/envelope", "f")),
        ("default", json!({"event": "invoke", "functionId": "raw"})),
        ("default", json!({"event": "a", "functionId": "raw"})),
    ]);
    let invoke = Call::post("/", "").header("event", "invoke");
    let cases = [
        (Call::get("/raw"), true),
        (Call::new("HEAD", "/raw"), false),
        (Call::get("/binary"), true),
        (Call::get("/envelope"), false),
        (invoke.header("function-id", "raw"), false),
        (Call::post("/", "").header("event", "a"), false),
    ];
    for (count, (call, expected)) in (1..).zip(cases) {
        send(&sandbox, call).await;
        eventually("the call", || sandbox.node.calls() == count).await;
        let requests = sandbox.node.requests.lock();
        let call = requests[count - 1].call.clone().unwrap();
        assert_eq!(call.may_stream, expected, "{call:?}");
    }
}
