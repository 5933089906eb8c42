use std::net::SocketAddr;

use futures_util::StreamExt;
use protocol::ErrorCode;
use protocol::invocation::{AnswerRule, Call, RequestChunks, StreamKind};
use providers::Invoke;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::http::tests::{function, instance, invocation};

const WEBSOCKET: StreamKind = StreamKind::WebSocket { grace_ms: 0 };

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn pieces(texts: &'static [&'static str]) -> RequestChunks {
    let pieces = texts.iter().copied().map(Bytes::from).map(Ok);
    stream::iter(pieces).boxed()
}

async fn call(address: SocketAddr, timeout_ms: u32, sent: &RequestStream) -> Result<Reply, Error> {
    let call = Call {
        answer: AnswerRule::Whole,
        may_stream: true,
        stream: Some(sent.clone()),
        ..Call::default()
    };
    let invocation = Invocation {
        call: Some(Arc::new(call)),
        ..invocation("")
    };
    let instance = instance(address);
    let function = function(timeout_ms);
    instance.invoke(&function, &invocation).await
}

/// Accepts a connection, reads until `end` has arrived, and answers. Returns the connection and what was read.
async fn serve(listener: &TcpListener, end: &str, answer: &str) -> (TcpStream, String) {
    let (mut socket, _) = listener.accept().await.unwrap();
    let mut read = String::new();
    while !read.ends_with(end) {
        read.push(char::from(socket.read_u8().await.unwrap()));
    }
    socket.write_all(answer.as_bytes()).await.unwrap();
    (socket, read)
}

#[tokio::test]
async fn upload_that_makes_progress_outlasts_the_timeout() {
    let (listener, address) = listen().await;
    let slow = pieces(&["ab", "", "c"]).then(|piece| async move {
        tokio::time::sleep(Duration::from_millis(500)).await;
        piece
    });
    let sent = RequestStream::new(StreamKind::Chunked, slow.boxed());
    let answer = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    let (reply, (_, read)) = tokio::join!(
        call(address, 1_000, &sent),
        serve(&listener, "\r\n0\r\n\r\n", answer)
    );
    assert_eq!(reply.unwrap().body.expect_whole(), "ok");
    let body = "transfer-encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
    assert!(read.ends_with(body), "{read}");
}

#[tokio::test]
async fn function_that_reads_nothing_may_answer_or_times_out() {
    for (answer, timeout_ms, expected) in [
        (
            "HTTP/1.1 413 x\r\ncontent-length: 0\r\n\r\n",
            20_000,
            Ok(413),
        ),
        ("", 100, Err(ErrorCode::DeadlineExceeded)),
    ] {
        let (listener, address) = listen().await;
        let endless = stream::repeat(Bytes::from(vec![0; 65_536])).map(Ok);
        let sent = RequestStream::new(StreamKind::Length(1 << 40), endless.boxed());
        let (reply, _open) = tokio::join!(
            call(address, timeout_ms, &sent),
            serve(&listener, "\r\n\r\n", answer)
        );
        let outcome = reply.map(|reply| reply.status);
        assert_eq!(outcome.map_err(|error| error.code()), expected);
    }
}

#[tokio::test]
async fn body_of_another_length_interrupts_the_call() {
    for length in [2, 4] {
        let (_listener, address) = listen().await;
        let sent = RequestStream::new(StreamKind::Length(length), pieces(&["abc"]));
        let error = call(address, 20_000, &sent).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Interrupted, "{error}");
    }
}

#[tokio::test]
async fn websocket_passes_bytes_only_after_status_101() {
    let (listener, address) = listen().await;
    let sent = RequestStream::new(WEBSOCKET, pieces(&["ping"]));
    let refusal = "HTTP/1.1 403 x\r\ncontent-length: 0\r\n\r\n";
    let (reply, _) = tokio::join!(
        call(address, 20_000, &sent),
        serve(&listener, "\r\n\r\n", refusal)
    );
    assert_eq!((reply.unwrap().status, sent.is_taken()), (403, false));

    let switch = "HTTP/1.1 101 x\r\nupgrade: websocket\r\nsec-websocket-accept: a\r\n\r\nhello";
    let (reply, (mut socket, read)) = tokio::join!(
        call(address, 20_000, &sent),
        serve(&listener, "\r\n\r\n", switch)
    );
    assert!(read.ends_with("upgrade: websocket\r\n\r\n"), "{read}");
    let reply = reply.unwrap();
    assert_eq!((reply.status, reply.headers.iter().count()), (101, 1));
    let mut received = String::new();
    socket.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "ping");
    drop(socket);
    let Body::Stream(body) = reply.body else {
        panic!("the answer is not streamed");
    };
    let answered: Vec<_> = body.map(Result::unwrap).collect().await;
    assert_eq!(answered.concat(), b"hello");
}
