//! Where answers end, by RFC 9112: section 6 for bodies, section 7.1 for chunks. A connection is reused only if no bytes follow
//! that end.

use proptest::test_runner::RngSeed;

use super::*;

/// The body of an answer, and whether its connection takes another request.
type Ends = (&'static str, bool);

const KEPT: bool = true;
const CLOSED: bool = false;

/// Parses an answer, without the leading `HTTP/1.1 `, in one piece and byte by byte; `None` stands for an invalid one.
#[track_caller]
fn check(method: &str, bytes: &str, expected: Option<Ends>) {
    let options = AnswerOptions {
        is_of_head: method == "HEAD",
        ..OPTIONS
    };
    let bytes = format!("HTTP/1.1 {bytes}");
    for pieces in [&[][..], &[1]] {
        let outcome = read_for(options, bytes.as_bytes(), pieces);
        let ends = outcome.as_ref().ok().map(|(answer, left)| {
            let body = std::str::from_utf8(&answer.body).unwrap();
            (body, answer.is_kept && *left == 0)
        });
        assert_eq!(
            ends, expected,
            "{method} {bytes:?} in {pieces:?}: {outcome:?}"
        );
    }
}

#[test]
fn answer_ends_where_its_status_and_headers_say() {
    let get = |bytes: &str, expected| check("GET", bytes, expected);
    let head = |bytes: &str, expected| check("HEAD", bytes, expected);
    // A length.
    get("200 OK\r\ncontent-length: 2\r\n\r\nok", Some(("ok", KEPT)));
    get(
        "200 OK\r\ncontent-length: 002\r\n\r\nok",
        Some(("ok", KEPT)),
    );
    get(
        "200 OK\r\ncontent-length: \t2 \r\n\r\nok",
        Some(("ok", KEPT)),
    );
    get(
        "200 OK\r\ncontent-length: 2\r\n\r\nokay",
        Some(("ok", CLOSED)),
    );
    get("200 OK\r\ncontent-length: 2\r\n\r\no", None);
    get("200 OK\r\ncontent-length: 0\r\n\r\n", Some(("", KEPT)));
    get("200 OK\r\n\r\nok", Some(("ok", CLOSED)));
    // Several lengths that are equal, and several that are not.
    get(
        "200 OK\r\ncontent-length: 2, 2\r\n\r\nok",
        Some(("ok", KEPT)),
    );
    get(
        "200 OK\r\ncontent-length: 2\r\ncontent-length: 2\r\n\r\nok",
        Some(("ok", KEPT)),
    );
    get("200 OK\r\ncontent-length: 2, 3\r\n\r\nok", None);
    get(
        "200 OK\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\nok",
        None,
    );
    // Invalid lengths.
    for length in [
        "",
        ",",
        "2,",
        "+2",
        "-2",
        "2 2",
        "2.0",
        "0x2",
        "2;2",
        "\u{ff12}",
        "18446744073709551617",
    ] {
        get(
            &format!("200 OK\r\ncontent-length: {length}\r\n\r\nok"),
            None,
        );
    }
    // Chunks, whose connection is not reused if there is a length too.
    get(
        "200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Some(("ok", KEPT)),
    );
    get(
        "200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\nHTTP",
        Some(("ok", CLOSED)),
    );
    get(
        "200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: 2\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Some(("ok", CLOSED)),
    );
    get(
        "200 OK\r\ncontent-length: 9\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Some(("ok", CLOSED)),
    );
    for coding in [
        "gzip",
        "gzip, chunked",
        "chunked, gzip",
        "chunked, chunked",
        "xchunked",
        "identity",
        "",
    ] {
        get(
            &format!("200 OK\r\ntransfer-encoding: {coding}\r\n\r\n0\r\n\r\n"),
            None,
        );
    }
    // No body, whatever is announced; a server that announces one may send it.
    get("204 No Content\r\n\r\n", Some(("", KEPT)));
    get(
        "204 No Content\r\ncontent-length: 0\r\n\r\n",
        Some(("", KEPT)),
    );
    get(
        "204 No Content\r\ncontent-length: 2\r\n\r\n",
        Some(("", CLOSED)),
    );
    get(
        "204 No Content\r\ntransfer-encoding: chunked\r\n\r\n",
        Some(("", CLOSED)),
    );
    get("204 No Content\r\n\r\nok", Some(("", CLOSED)));
    get("304 Not Modified\r\n\r\n", Some(("", KEPT)));
    get(
        "304 Not Modified\r\ncontent-length: 2\r\n\r\nok",
        Some(("", CLOSED)),
    );
    head("200 OK\r\n\r\n", Some(("", KEPT)));
    head("200 OK\r\ncontent-length: 0\r\n\r\n", Some(("", KEPT)));
    head("200 OK\r\ncontent-length: 2\r\n\r\n", Some(("", CLOSED)));
    head("200 OK\r\ncontent-length: 2\r\n\r\nok", Some(("", CLOSED)));
    head(
        "200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
        Some(("", CLOSED)),
    );
    // Interim answers, which have no body either.
    get(
        "100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nlink: a\r\n\r\nHTTP/1.1 204 No\r\n\r\n",
        Some(("", KEPT)),
    );
    head(
        "100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n",
        Some(("", KEPT)),
    );
    get(
        "103 Hints\r\ncontent-length: 2\r\n\r\nHTTP/1.1 204 No\r\n\r\n",
        Some(("", CLOSED)),
    );
    get(
        "103 Hints\r\ncontent-length: 2\r\n\r\nokHTTP/1.1 204 No\r\n\r\n",
        None,
    );
    get("101 Switching Protocols\r\n\r\n", None);
    // `close` overrides `keep-alive`.
    get(
        "204 No Content\r\nconnection: close, keep-alive\r\n\r\n",
        Some(("", CLOSED)),
    );
    get(
        "204 No Content\r\nconnection: close\r\nconnection: keep-alive\r\n\r\n",
        Some(("", CLOSED)),
    );
}

#[test]
fn chunk_ends_where_its_size_says() {
    let chunked = |bytes: &str, expected| {
        check(
            "GET",
            &format!("200 OK\r\ntransfer-encoding: chunked\r\n\r\n{bytes}"),
            expected,
        );
    };
    let ok = Some(("ok", KEPT));
    for size in ["2", "002", "2 ", "2\t", "2;a", "2 ; a=b", "2;a=\"x;y\""] {
        chunked(&format!("{size}\r\nok\r\n0\r\n\r\n"), ok);
    }
    for size in [
        "",
        " 2",
        "+2",
        "-2",
        "0x2",
        "2h",
        "2 2",
        "2,",
        ";2",
        "2\r",
        "2;a\r",
        "2\n",
        "10000000000000002",
    ] {
        chunked(&format!("{size}\r\nok\r\n0\r\n\r\n"), None);
    }
    chunked("2\r\nok0\r\n\r\n", None);
    chunked("1\r\nok\r\n0\r\n\r\n", None);
    chunked("3\r\nok\r\n0\r\n\r\n", None);
    chunked("2\r\nok\r\n0\r\n", None);
    chunked("2\r\nok\r\n0\r\na: b\r\nc:\r\n\r\n", ok);
    for trailer in ["a", ": b", "a : b", "a: b\r\n c", "HTTP/1.1 200 OK"] {
        chunked(&format!("2\r\nok\r\n0\r\n{trailer}\r\n\r\n"), None);
    }
}

#[test]
fn extensions_and_trailers_have_totals() {
    let head = "200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
    let body = "xxxxxxxxxxxxxxxxx";
    // 16 chunks with 1,000 counted bytes each, and one with the rest.
    for (start, filler, end) in [
        ("1;", "e", ""),
        ("", "0", "0000000000000001"),
        ("0000000000000001", " ", ""),
    ] {
        let chunk = |len: usize| format!("{start}{}{end}\r\nx\r\n", filler.repeat(len));
        let answer = |rest| format!("{head}{}{}0\r\n\r\n", chunk(1000).repeat(16), chunk(rest));
        check("GET", &answer(383), Some((body, KEPT)));
        check("GET", &answer(384), None);
    }
    let answer = |len: usize, count: usize| {
        let trailer = format!("t:{}\r\n", "v".repeat(len));
        format!("{head}0\r\n{}\r\n", trailer.repeat(count))
    };
    for (len, count, is_valid) in [
        (1, 100, true),
        (1, 101, false),
        (178, 90, true),
        (252, 64, false),
    ] {
        check("GET", &answer(len, count), is_valid.then_some(("", KEPT)));
    }
}

/// A valid answer, with its body.
fn valid_answer() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let interim = prop::sample::select(vec!["", "HTTP/1.1 100 Continue\r\n\r\n"]);
    let status = prop::sample::select(vec![
        "200 OK",
        "204 No Content",
        "304 Not Modified",
        "500 No",
    ]);
    let body = vec(any::<u8>(), 0..40);
    (interim, status, body, 0..12_usize).prop_map(|(interim, status, body, chunk)| {
        let mut bytes = format!("{interim}HTTP/1.1 {status}\r\n").into_bytes();
        if status.starts_with("204") || status.starts_with("304") {
            bytes.extend_from_slice(b"\r\n");
            return (bytes, Vec::new());
        }
        if chunk == 0 {
            bytes.extend_from_slice(format!("content-length: {}\r\n\r\n", body.len()).as_bytes());
            bytes.extend_from_slice(&body);
            return (bytes, body);
        }
        bytes.extend_from_slice(b"transfer-encoding: chunked\r\n\r\n");
        for piece in body.chunks(chunk) {
            bytes.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
            bytes.extend_from_slice(piece);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes.extend_from_slice(b"0\r\n\r\n");
        (bytes, body)
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        rng_seed: RngSeed::Fixed(9112),
        ..ProptestConfig::default()
    })]

    #[test]
    fn answer_ends_where_the_next_one_begins(
        first in valid_answer(), second in valid_answer(), pieces in vec(1usize..80, 1..10),
    ) {
        let bytes = [&first.0[..], &second.0].concat();
        let (answer, left) = read(&bytes, &pieces).unwrap();
        prop_assert_eq!(&answer.body[..], &first.1[..]);
        prop_assert!(answer.is_kept);
        prop_assert_eq!(left, second.0.len());
    }

    /// Even if bytes are changed, added or lost, the result does not depend on how they are split.
    #[test]
    fn malformed_answers_are_read_alike_however_they_are_split(
        answer in valid_answer(),
        changes in vec((any::<prop::sample::Index>(), 0..3, prop::sample::select(b"\r\n:;, +-019afx".to_vec())), 1..6),
        pieces in vec(1usize..20, 1..10),
    ) {
        let mut bytes = answer.0;
        for (at, change, byte) in changes {
            let at = at.index(bytes.len());
            match change {
                0 => bytes[at] = byte,
                1 => bytes.insert(at, byte),
                _ => drop(bytes.remove(at)),
            }
        }
        let whole = read(&bytes, &[]);
        let cut = read(&bytes, &pieces);
        prop_assert_eq!(whole.ok(), cut.ok(), "{:?}", String::from_utf8_lossy(&bytes));
    }
}
