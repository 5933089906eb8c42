//! Webhooks that accept a large payload without reading it, and do not announce that the connection is unusable
//! (docs/adr/0035).

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;

use super::*;

const ACCEPTED: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const BAD_REQUEST: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";

/// What a server does after its handler has responded without reading the payload.
#[derive(Debug, Clone, Copy)]
enum Aftermath {
    /// Closes at once, which resets the connection.
    Resets,
    /// Closes so late that the next request is already on its way.
    ClosesLate,
    /// Mistakes the payload for the start of the next request.
    RejectsNextRequest,
    /// Keeps the connection open, but never responds on it again.
    Hangs,
}

async fn serve(stream: TcpStream, payload_len: usize, aftermath: Aftermath) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    stream.write_all(ACCEPTED).await.unwrap();
    match aftermath {
        Aftermath::Resets => {}
        Aftermath::ClosesLate => {
            await_next_request(&mut stream, payload_len).await;
        }
        Aftermath::RejectsNextRequest => {
            if await_next_request(&mut stream, payload_len).await {
                stream.write_all(BAD_REQUEST).await.unwrap();
            }
        }
        Aftermath::Hangs => std::future::pending().await,
    }
}

/// Returns whether anything follows the payload before the client closes.
async fn await_next_request(stream: &mut BufReader<TcpStream>, payload_len: usize) -> bool {
    let mut bytes = vec![0; payload_len + 1];
    stream.read_exact(&mut bytes).await.is_ok()
}

async fn check_calls_succeed(payload_len: usize, aftermath: Aftermath) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let function = function("f", listener.local_addr().unwrap(), "{}");
    let serving = async {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => connections.push(serve(accepted.unwrap().0, payload_len, aftermath)),
                Some(()) = connections.next() => {}
            }
        }
    };
    let calling = async {
        let webhook = webhook();
        let large = Invocation {
            payload: vec![b'x'; payload_len].into(),
            ..invocation()
        };
        for _ in 0..3 {
            let reply = webhook.invoke(&function, &large).await;
            let reply =
                reply.unwrap_or_else(|error| panic!("{aftermath:?}, {payload_len} bytes: {error}"));
            assert_eq!(reply.body.expect_whole(), "ok");
        }
    };
    tokio::select! {
        () = calling => {}
        _ = serving => {}
    }
}

#[tokio::test]
async fn unread_large_payload_fails_neither_its_call_nor_the_next() {
    // The first payload fits in the socket's buffers. The response to the second arrives while it is still being sent.
    for payload_len in [64 * 1024, 16 * 1024 * 1024] {
        for aftermath in [
            Aftermath::Resets,
            Aftermath::ClosesLate,
            Aftermath::RejectsNextRequest,
            Aftermath::Hangs,
        ] {
            check_calls_succeed(payload_len, aftermath).await;
        }
    }
}
