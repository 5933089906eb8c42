//! The connection of a runtime.

use http::StatusCode;

use super::*;
use crate::RemainingBody;
use crate::answer::{Error, Framing};

type Server = RuntimeConnection<DuplexStream>;

/// A connection on which the text arrives in pieces of this length, with `|` for line ends. The task returns what the runtime
/// received.
fn connect(text: &str, piece_len: usize) -> (Server, JoinSet<String>) {
    let (client, server) = duplex(piece_len);
    let text = text.replace('|', "\r\n");
    let runtime = async move {
        let (mut reader, mut writer) = tokio::io::split(client);
        let mut received = String::new();
        // The server may close before it has read everything.
        let _ = tokio::join!(
            writer.write_all(text.as_bytes()),
            reader.read_to_string(&mut received)
        );
        received.replace("\r\n", "|")
    };
    (Server::new(server), JoinSet::from_iter([runtime]))
}

async fn next_request(server: &mut Server) -> (http::request::Parts, Framing) {
    assert!(server.wait_for_request().await);
    server.read_head().await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn request_is_read_however_it_is_split() {
    // The second trailer is longer than a client's may be.
    for (piece_len, trace) in [(1, "x".to_owned()), (4096, "x".repeat(40_000))] {
        let text = format!(
            "POST /a HTTP/1.1|Content-Type: text/plain|Transfer-Encoding: chunked|Expect: 100-continue||1|a|1|b|0|Error: {trace}||"
        );
        let (mut server, runtime) = connect(&text, piece_len);
        let (head, mut body) = next_request(&mut server).await;
        assert_eq!(head.uri, "/a");
        assert_eq!(head.headers["content-type"], "text/plain");
        assert_eq!(server.read_body(&mut body, 2).await.unwrap(), "ab");
        assert_eq!(body.trailer("error"), Some(trace.as_str()));
        server
            .respond(StatusCode::OK, &["A-B: c\r\n"], b"ok")
            .await
            .unwrap();
        drop(server);
        let expected = "HTTP/1.1 100 Continue||HTTP/1.1 200 OK|A-B: c|Content-Length: 2||ok";
        assert_eq!(runtime.join_all().await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_are_separated() {
    let text = "GET /a HTTP/1.1||GET /b HTTP/1.1|transfer-encoding:||GET /c HTTP/1.0||";
    for piece_len in [1, 4096] {
        let (mut server, _runtime) = connect(text, piece_len);
        for (path, is_kept) in [("/a", true), ("/b", true), ("/c", false)] {
            let (head, body) = next_request(&mut server).await;
            assert_eq!(
                (head.uri.path(), body, server.is_kept()),
                (path, Framing::Length(0), is_kept)
            );
        }
        assert!(timeout(SECOND, server.wait_for_request()).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn ambiguous_requests_are_refused() {
    let head = "POST / HTTP/1.1|";
    for text in [
        format!("{head}content-length: 1|content-length: 2||"),
        format!("{head}content-length: x||"),
        format!("{head}content-length: 1|transfer-encoding: chunked||"),
        format!("{head}transfer-encoding: gzip||"),
        format!("{head}transfer-encoding: chunked|transfer-encoding: chunked||"),
        format!("{head}x: {}", "y".repeat(70_000)),
        "nonsense||".to_owned(),
    ] {
        let (mut server, _runtime) = connect(&format!("{NEXT}{text}"), 4096);
        next_request(&mut server).await;
        assert!(server.read_head().await.is_err(), "{text}");
        assert!(!server.is_kept(), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn body_over_its_limit_ends_the_connection() {
    for is_streamed in [false, true] {
        let (mut server, runtime) = connect("POST / HTTP/1.1|content-length: 3||abc", 4096);
        let (_, mut body) = next_request(&mut server).await;
        let error = if is_streamed {
            server
                .read_piece(&mut RemainingBody::new(body, 2))
                .await
                .err()
        } else {
            server.read_body(&mut body, 2).await.err()
        };
        assert_eq!(error, Some(Error::TooLarge));
        server.respond(StatusCode::OK, &[], b"").await.unwrap();
        drop(server);
        let expected = "HTTP/1.1 200 OK|Connection: close|Content-Length: 0||";
        assert_eq!(runtime.join_all().await, [expected]);
    }
}
