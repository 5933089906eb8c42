//! Compares the server with hyper's: from the same bytes, however they are split or damaged, it reads no request that hyper does not.

use std::convert::Infallible;
use std::sync::Mutex;

use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

/// The complete requests that a server reads from bytes that arrive in pieces of this length.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn requests(bytes: &[u8], piece_len: usize, is_hyper: bool) -> Vec<String> {
    let requests = Mutex::new(Vec::new());
    let handler = async |request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        if let Some(body) = read_body(body).await {
            let mut fields: Vec<_> = head.headers.iter().collect();
            fields.retain(|(name, _)| *name != "content-length");
            fields.sort_by_key(|(name, _)| name.as_str());
            let text = format!(
                "{} {} {:?} {fields:?} {body:?}",
                head.method, head.uri, head.version
            );
            requests.lock().unwrap().push(text);
        }
        Response::new(Full::<Bytes>::default())
    };
    let (mut client, server) = duplex(piece_len);
    let server = tokio::io::join(server, tokio::io::sink());
    // Both may fail: the server closes at the first invalid request.
    let writing = async move { client.write_all(bytes).await.is_ok() };
    let serving = async {
        if !is_hyper {
            return serve(server, OPTIONS, &Activity::default(), &handler)
                .await
                .is_ok();
        }
        let service = service_fn(|request: Request<hyper::body::Incoming>| async {
            let request = request.map(|body| Incoming::new(body.map_err(io::Error::other)));
            Ok::<_, Infallible>(handler(request).await)
        });
        Builder::new()
            .half_close(true)
            .serve_connection(TokioIo::new(server), service)
            .await
            .is_ok()
    };
    timeout(60 * SECOND, async { tokio::join!(writing, serving) })
        .await
        .unwrap();
    requests.into_inner().unwrap()
}

fn valid_requests() -> impl Strategy<Value = Vec<u8>> {
    let line = select(
        &[
            "GET / HTTP/1.1|",
            "|POST /a?b=%20 HTTP/1.1|",
            "PUT http://h/ HTTP/1.1\n",
            "HEAD * HTTP/1.1|",
        ][..],
    );
    let field = select(
        &[
            "a:|",
            "A: \té 1 |",
            "expect: 100-continue|",
            "connection: keep-alive|",
        ][..],
    );
    let body = select(
        &[
            "|",
            "Content-Length: 003||abc",
            "content-length: 19|content-length: 19||GET /x HTTP/1.0||",
            "Transfer-Encoding: chunked||13;x=y|GET /x HTTP/1.0|||A|0123456789|0||",
            "transfer-encoding: chunked||1|a|00|t: 1||",
            "connection: close||",
        ][..],
    );
    let request = (line, vec(field, 0..3), body)
        .prop_map(|(line, fields, body)| [line, "Host: h|", &fields.concat(), body].concat());
    vec(request, 1..5).prop_map(|requests| requests.concat().replace('|', "\r\n").into_bytes())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(9112), ..ProptestConfig::default() })]

    #[test]
    fn valid_requests_are_read_as_hyper_reads_them(bytes in valid_requests(), piece_len in prop_oneof![1..9_usize, 9..500_usize]) {
        let ours = requests(&bytes, piece_len, false);
        prop_assert!(!ours.is_empty());
        prop_assert_eq!(ours, requests(&bytes, 4096, true));
    }

    #[test]
    fn damaged_requests_yield_none_that_hyper_does_not_read(
        mut bytes in valid_requests(),
        edits in vec((any::<Index>(), 0..2_usize, vec(prop_oneof![select(&b"\r\n \t\0:;,+-019f"[..]), any::<u8>()], 0..3)), 1..4),
        piece_len in prop_oneof![1..9_usize, 9..500_usize],
    ) {
        for (place, removed, inserted) in edits {
            let place = place.index(bytes.len());
            bytes.splice(place..place + removed, inserted);
        }
        let (ours, hypers) = (requests(&bytes, piece_len, false), requests(&bytes, 4096, true));
        prop_assert!(hypers.starts_with(&ours), "{}\n{ours:#?}\n{hypers:#?}", bytes.escape_ascii());
    }
}
