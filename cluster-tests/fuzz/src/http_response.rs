//! Responses of functions: the client reads none that hyper refuses or reads differently, however the bytes are split or streamed.
//!
//! The first byte of an input is the length of a read. The lowest bit of the second one is set for a response to `HEAD`.

use bytes::{Bytes, BytesMut};
use http::{Method, Request};
use http_body_util::Empty;
use http1::answer::Parser;
use http1::{Answer, AnswerOptions};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::http_request::{WORDS, piece_len, read_body};
use crate::target::{Target, block_on, expand, text_seeds};

/// Above the length from which a body is streamed.
const BODY_BYTES_MAX: usize = 70_000;

pub const TARGET: Target = Target {
    check,
    seeds: || text_seeds(SEEDS, "\r\n"),
    words: WORDS,
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "\x010HTTP/1.1 200 OK|content-type: a/b|keep-alive: timeout=5|content-length: 2, 2||okay"),
    (true, "\x030HTTP/1.1 100 Continue||HTTP/1.1 503 No|retry-after: 1|transfer-encoding: chunked||2;a=b|ok|0|t: 1||"),
    (true, "\x020HTTP/1.0 302 Found|location: /|connection: keep-alive, a|a: b||until the end"),
    (true, "\x011HTTP/1.1 200 OK|content-length: 5||"),
    (true, "~0HTTP/1.1 200 OK|content-length: 70000||{70000*a}"),
    (false, "~0HTTP/1.1 200 OK|transfer-encoding: chunked||11171|{70001*a}|0||"),
    (true, "~0HTTP/1.1 204 No|a: {65000*a}||"),
    // Inputs that found a bug.
    (false, "~0HTTP/1.1 204 No|a: {65000*Da}||"),
    (false, "~0HTTP/1.1 099 Low||"),
];

fn check(input: &[u8]) -> bool {
    let [piece, flags, input @ ..] = input else {
        return false;
    };
    let bytes = expand(input);
    let buffered = AnswerOptions {
        body_bytes_max: BODY_BYTES_MAX,
        stream_bytes_max: None,
        has_headers: true,
        is_of_head: flags % 2 == 1,
    };
    let streamed = AnswerOptions {
        stream_bytes_max: Some(BODY_BYTES_MAX),
        ..buffered
    };
    let whole = read(&bytes, usize::MAX, buffered);
    for options in [buffered, streamed] {
        let split = read(&bytes, piece_len(*piece, &bytes), options);
        assert_eq!(split, whole, "split, with {options:?}");
    }
    let Some((answer, _)) = whole else {
        return false;
    };
    assert!(answer.body.len() <= BODY_BYTES_MAX);
    let hypers = block_on(read_with_hyper(&bytes, buffered.is_of_head));
    assert_eq!(Some((answer.status, answer.body.to_vec())), hypers);
    true
}

/// The answer with all of its body, and how many bytes follow it.
fn read(bytes: &[u8], piece_len: usize, options: AnswerOptions) -> Option<(Answer, usize)> {
    let mut parser = Parser::new(options);
    let mut buffer = BytesMut::new();
    let mut pieces = bytes.chunks(piece_len);
    let mut answer = loop {
        let Some(piece) = pieces.next() else {
            break parser.end(&mut buffer).ok()?;
        };
        buffer.extend_from_slice(piece);
        if let Some(answer) = parser.take(&mut buffer).ok()? {
            break answer;
        }
    };
    if let Some(mut rest) = answer.rest.take() {
        let mut body = rest.take(&mut buffer).ok()?.to_vec();
        while !rest.is_ended() {
            match pieces.next() {
                Some(piece) => {
                    buffer.extend_from_slice(piece);
                    body.extend_from_slice(&rest.take(&mut buffer).ok()?);
                }
                None => rest.end().ok()?,
            }
        }
        answer.body = body.into();
    }
    let unread: usize = pieces.map(<[u8]>::len).sum();
    Some((answer, buffer.len() + unread))
}

async fn read_with_hyper(bytes: &[u8], is_of_head: bool) -> Option<(u16, Vec<u8>)> {
    let (client, mut server) = duplex(bytes.len().max(64));
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(client));
    let (mut sender, connection) = handshake.await.ok()?;
    // hyper refuses bytes that arrive before its request was sent.
    let answering = async {
        server.read_u8().await?;
        server.write_all(bytes).await?;
        server.shutdown().await
    };
    let calling = async move {
        let mut request = Request::new(Empty::<Bytes>::new());
        if is_of_head {
            *request.method_mut() = Method::HEAD;
        }
        let response = sender.send_request(request).await.ok()?;
        let status = response.status().as_u16();
        Some((status, read_body(response.into_body()).await?))
    };
    tokio::join!(calling, connection, answering).0
}
