//! Streamed requests.

use protocol::Component;
use protocol::invocation::{RequestChunks, RequestStream, StreamKind};

use super::*;

const WEBSOCKET: StreamKind = StreamKind::WebSocket { grace_ms: 0 };

/// Counts the bytes of the request, echoes them, or ignores them, as the target says.
pub(super) async fn answer(call: &Call) -> (ReplyHead, Body) {
    let request = call.stream.as_ref().unwrap();
    let body = match call.target.as_str() {
        "/count" => {
            let mut pieces = request.take().unwrap();
            let mut bytes = 0;
            while let Some(Ok(piece)) = pieces.next().await {
                bytes += piece.len();
            }
            Body::Whole(bytes.to_string().into())
        }
        "/echo" => {
            let deadline = Deadline::at((Instant::now() + BOUND).into_std());
            Body::Stream(BodyStream::new(None, deadline, request.take().unwrap()))
        }
        _ => Body::default(),
    };
    let head = ReplyHead {
        outcome: ReplyOutcome::Replied {
            status: 200,
            content_type: None,
            headers: Headers::default(),
            start: StartKind::Warm,
            ended: None,
        },
        free_slots: 0,
        instances: 1,
        busy: 0,
        phases: Phases::default(),
        stream: matches!(body, Body::Stream(_)).then_some(StreamHead {
            length: None,
            remaining_ms: 5_000,
        }),
    };
    (head, body)
}

pub(super) async fn call(
    pair: &Pair,
    target: &str,
    request: &RequestStream,
) -> Result<Body, Error> {
    let call = Call {
        target: target.to_owned(),
        may_stream: true,
        stream: Some(request.clone()),
        ..Call::default()
    };
    let head = InvokeHead {
        call: Some(Arc::new(call)),
        ..head()
    };
    let deadline = Deadline::at((Instant::now() + BOUND).into_std());
    let call = pair.client.invoke(&pair.peer, head, Bytes::new(), deadline);
    let (_, body) = timeout(BOUND, call).await.expect("a reply in time")?;
    Ok(body)
}

pub(super) fn zeros(pieces: usize) -> RequestChunks {
    let piece = Bytes::from(vec![0; 100_000]);
    streams::repeat(piece).take(pieces).map(Ok).boxed()
}

#[tokio::test]
async fn stream_is_taken_only_when_the_peer_reads_it() {
    let pair = Pair::new();
    let request = RequestStream::new(StreamKind::Chunked, zeros(30));
    call(&pair, "/ignore", &request).await.unwrap();
    let connections = pair.client.pool.connections_to(&pair.peer).unwrap();
    assert!(!request.is_taken() && connections.take().is_none());

    let body = call(&pair, "/count", &request).await.unwrap();
    assert_eq!(body.expect_whole(), "3000000");
    connections.put(connections.take().expect("the connection is kept"));
    assert_eq!(pair.invoke(b"next").await.unwrap().1, "next");
}

#[tokio::test]
async fn both_directions_stream_at_once() {
    let pair = Pair::new();
    let request = RequestStream::new(WEBSOCKET, zeros(200));
    let Ok(Body::Stream(mut body)) = call(&pair, "/echo", &request).await else {
        panic!("the reply is not streamed");
    };
    let mut bytes = 0;
    while let Some(piece) = timeout(BOUND, body.next()).await.unwrap() {
        bytes += piece.unwrap().len();
    }
    assert_eq!(bytes, 20_000_000);
}

#[tokio::test]
async fn request_that_breaks_off_interrupts_the_call() {
    let pair = Pair::new();
    let code = ErrorCode::InvalidRequest;
    let component = Component::Gateway;
    let failure = Failure::new(code, component, Effect::Interrupted, "the client left");
    let pieces = zeros(1).chain(streams::iter([Err(failure)]));
    let request = RequestStream::new(StreamKind::Chunked, pieces.boxed());
    let error = call(&pair, "/count", &request).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Interrupted);
    assert!(error.to_string().contains("the client left"), "{error}");
}

#[tokio::test]
async fn websockets_leave_connections_for_short_calls() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 7,
        ..settings()
    });
    let idle = || RequestStream::new(WEBSOCKET, streams::pending().boxed());
    let mut sockets = Vec::new();
    for _ in 0..3 {
        sockets.push(call(&pair, "/echo", &idle()).await.unwrap());
    }
    let refused = idle();
    let error = call(&pair, "/echo", &refused).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Refused, "{error}");
    assert!(!refused.is_taken());
    assert_eq!(pair.invoke(b"short").await.unwrap().1, "short");
    drop(sockets);
}
