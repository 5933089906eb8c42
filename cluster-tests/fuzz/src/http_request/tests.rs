//! Compares the server with hyper's on generated requests, valid and damaged ones.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::compare;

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
        let (ours, hypers) = compare(&bytes, piece_len, 1024);
        prop_assert!(!ours.is_empty());
        prop_assert_eq!(ours, hypers);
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
        compare(&bytes, piece_len, 1024);
    }
}
