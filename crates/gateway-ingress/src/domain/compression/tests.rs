use std::io::Read;
use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::Request;
use protocol::invocation::BodyStream;
use protocol::{Component, Deadline, Effect, ErrorCode, Failure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;

use super::body::SLICE_BYTES;
use super::*;

type Fields<'a> = &'a [(&'a str, &'a str)];

const HTML: (&str, &str) = ("content-type", "text/html; charset=utf-8");
const GZIP: (&str, &str) = ("accept-encoding", "gzip");
const CODINGS: [&str; 2] = ["gzip", "zstd"];

/// Text that compresses to about half its size.
fn text(bytes: usize) -> Bytes {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = vec![0_u8; 2 * SLICE_BYTES];
        StdRng::seed_from_u64(1).fill(&mut random[..]);
        hex::encode(random).into()
    });
    TEXT.slice(..bytes)
}

fn request(method: &str, fields: Fields<'_>) -> Parts {
    let builder = Request::builder().method(method);
    let builder = (fields.iter()).fold(builder, |builder, (name, value)| {
        builder.header(*name, *value)
    });
    builder.body(()).unwrap().into_parts().0
}

async fn respond(
    request: &Parts,
    status: u16,
    fields: Fields<'_>,
    body: AnswerBody,
) -> Response<AnswerBody> {
    let builder = Response::builder().status(status);
    let builder = (fields.iter()).fold(builder, |builder, (name, value)| {
        builder.header(*name, *value)
    });
    let mut response = builder.body(body).unwrap();
    Compression::prepare(&mut request.clone())
        .apply(&mut response)
        .await;
    response
}

fn joined(response: &Response<AnswerBody>, name: &str) -> String {
    Vec::from_iter(list(response.headers(), name.parse().unwrap())).join(", ")
}

/// Returns what a client can decode, and whether the body is complete.
fn decode(coding: &str, body: &[u8]) -> (Vec<u8>, bool) {
    let mut decoded = Vec::new();
    let read = if coding == "gzip" {
        flate2::read::GzDecoder::new(body).read_to_end(&mut decoded)
    } else {
        let mut decoder = zstd::Decoder::new(body).unwrap();
        // The limit of browsers.
        decoder.window_log_max(23).unwrap();
        decoder.read_to_end(&mut decoded)
    };
    (decoded, read.is_ok())
}

/// A compressed stream, and the function's end of it.
async fn open_stream(coding: &str) -> (mpsc::UnboundedSender<Result<Bytes, Failure>>, BodyStream) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
    let deadline = Deadline::at(tokio::time::Instant::now().into_std());
    let body = AnswerBody::Stream(BodyStream::new(Some(1 << 30), deadline, chunks));
    let request = request("GET", &[("accept-encoding", coding)]);
    let AnswerBody::Stream(stream) = respond(&request, 200, &[HTML], body).await.into_body() else {
        panic!("the stream was buffered");
    };
    assert_eq!(stream.length(), None);
    (sender, stream)
}

#[test]
fn coding_with_the_highest_weight_is_chosen() {
    for (accepted, expected) in [
        ("gzip, deflate, br, zstd", Some("zstd")),
        ("GZip", Some("gzip")),
        ("x-gzip", Some("gzip")),
        ("zstd;q=0.5, gzip ; Q=0.8", Some("gzip")),
        ("zstd;q=0, *", Some("gzip")),
        ("*", Some("gzip")),
        ("gzip;q=0.001, identity;q=0", Some("gzip")),
        ("gzip;q=0, *", None),
        ("gzip;q=0.000", None),
        ("gzip;q=0.5, identity", None),
        ("gzip;q=NaN, zstd;q=7, *;q", None),
        ("br, notgzip,,;", None),
        ("", None),
    ] {
        let parts = request("GET", &[("accept-encoding", accepted)]);
        assert_eq!(
            negotiate(&parts.headers).map(Coding::name),
            expected,
            "{accepted}"
        );
    }
    assert_eq!(negotiate(&HeaderMap::new()), None);
}

#[tokio::test]
async fn only_whole_unencoded_text_of_some_size_is_compressed() {
    #[rustfmt::skip]
    let cases: [(u16, Fields<'_>, usize, bool); 12] = [
        (200, &[HTML], 1024, true),
        (404, &[("content-type", "Application/JSON")], 2000, true),
        (200, &[("content-type", "image/svg+xml")], 2000, true),
        (200, &[HTML], 1023, false),
        (200, &[], 2000, false),
        (200, &[("content-type", "image/png")], 2000, false),
        (200, &[("content-type", "text/event-stream; charset=utf-8")], 2000, false),
        (200, &[HTML, ("content-encoding", "br")], 2000, false),
        (200, &[HTML, ("cache-control", "public, No-Transform")], 2000, false),
        (206, &[HTML], 2000, false),
        (416, &[HTML, ("content-range", "bytes */5")], 2000, false),
        (101, &[HTML], 2000, false),
    ];
    for (status, fields, bytes, expected) in cases {
        let body = AnswerBody::full(text(bytes));
        let response = respond(&request("GET", &[GZIP]), status, fields, body).await;
        let found = (
            joined(&response, "content-encoding") == "gzip",
            response.headers().contains_key(VARY),
            response.body().size_hint().exact() < Some(bytes as u64),
        );
        assert_eq!(found, (expected, expected, expected), "{status} {fields:?}");
    }
}

#[tokio::test]
async fn get_head_and_not_modified_agree_on_their_headers() {
    let strong = ("etag", "\"a\"");
    let sent = [
        HTML,
        strong,
        ("vary", "Cookie"),
        ("accept-ranges", "bytes"),
        ("content-md5", "x"),
    ];
    let names = [
        "content-encoding",
        "etag",
        "vary",
        "accept-ranges",
        "content-md5",
        "content-length",
    ];
    let shown =
        |response: Response<AnswerBody>| names.map(|name| joined(&response, name)).join("|");
    let page = || AnswerBody::full(text(2000));
    let empty = || AnswerBody::full("");
    let compressed = "gzip|\"a-hearth-gzip\"|Cookie, Accept-Encoding|||";

    let get = respond(&request("GET", &[GZIP]), 200, &sent, page()).await;
    assert_eq!(shown(get), compressed);
    let with_length = [&sent[..], &[("content-length", "2000")]].concat();
    let head = respond(&request("HEAD", &[GZIP]), 200, &with_length, empty()).await;
    assert_eq!(shown(head), compressed);
    let tiny = [HTML, strong, ("content-length", "5")];
    let head = respond(&request("HEAD", &[GZIP]), 200, &tiny, empty()).await;
    assert_eq!(shown(head), "|\"a\"||||5");
    let plain = respond(&request("GET", &[]), 200, &sent, page()).await;
    assert_eq!(shown(plain), "|\"a\"|Cookie, Accept-Encoding|bytes|x|");
    let weak = [HTML, ("etag", "W/\"a\""), ("vary", "accept-encoding")];
    let get = respond(&request("GET", &[GZIP]), 200, &weak, page()).await;
    assert_eq!(shown(get), "gzip|W/\"a\"|accept-encoding|||");

    for cached in ["\"a-hearth-gzip\"", "\"a-hearth-zstd\"", "\"a\""] {
        let conditional = request("GET", &[GZIP, ("if-none-match", cached)]);
        let confirmed = respond(&conditional, 304, &[strong], empty()).await;
        assert_eq!(shown(confirmed), format!("|{cached}|Accept-Encoding|||"));
    }
}

#[tokio::test]
async fn reused_encoders_reproduce_each_body_and_large_ones_yield() {
    for coding in CODINGS {
        for bytes in [5000, 3 * SLICE_BYTES + 1, SLICE_BYTES, 1024] {
            let request = request("GET", &[("accept-encoding", coding)]);
            let page = text(bytes);
            let responding = respond(&request, 200, &[HTML], AnswerBody::full(page.clone()));
            let mut responding = Box::pin(responding);
            let at_once = (&mut responding).now_or_never();
            assert_eq!(at_once.is_some(), bytes <= SLICE_BYTES, "{coding} {bytes}");
            let response = match at_once {
                Some(response) => response,
                None => responding.await,
            };
            let AnswerBody::Pieces(pieces) = response.into_body() else {
                panic!("the body has no length");
            };
            assert!(
                decode(coding, &pieces.concat()) == (page.to_vec(), true),
                "{coding} {bytes}"
            );
        }
    }
}

#[tokio::test]
async fn each_chunk_of_a_stream_can_be_decoded_before_the_next_arrives() {
    for coding in CODINGS {
        let (sender, mut stream) = open_stream(coding).await;
        let mut sent = Vec::new();
        let mut received = Vec::new();
        for bytes in [10, 1, 60_000, 7] {
            sent.extend(text(bytes));
            sender.send(Ok(text(bytes))).unwrap();
            while let Some(chunk) = stream.next().now_or_never() {
                received.extend(chunk.unwrap().unwrap());
            }
            assert!(
                decode(coding, &received) == (sent.clone(), false),
                "{coding} {bytes}"
            );
        }
        sent.extend(text(4 * SLICE_BYTES));
        sender.send(Ok(text(4 * SLICE_BYTES))).unwrap();
        drop(sender);
        let mut yields = 0;
        loop {
            match stream.next().now_or_never() {
                Some(Some(chunk)) => received.extend(chunk.unwrap()),
                Some(None) => break,
                None => yields += 1,
            }
        }
        assert_eq!(yields, 4, "{coding}");
        assert!(decode(coding, &received) == (sent, true), "{coding}");
    }
}

#[tokio::test]
async fn failed_stream_ends_with_its_failure() {
    let (sender, stream) = open_stream("zstd").await;
    let failure = Failure::new(
        ErrorCode::Interrupted,
        Component::Function,
        Effect::Interrupted,
        "cut",
    );
    sender.send(Ok(text(10))).unwrap();
    sender.send(Err(failure.clone())).unwrap();
    let chunks: Vec<_> = stream.collect().await;
    assert_eq!(chunks, [Err(failure)]);
}
