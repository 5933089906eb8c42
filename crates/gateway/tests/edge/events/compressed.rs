//! Compressed bodies: unchanged for functions that see the content encoding, and decompressed where JSON or text is
//! needed.

use std::io::Write;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};

use super::*;
use crate::support::eventually;

const JSON: &str = "{\"n\": 1.0}";

fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(body).unwrap();
    encoder.finish().unwrap()
}

fn deflate(body: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(body).unwrap();
    encoder.finish().unwrap()
}

fn post(coding: &str, content_type: &str, body: &[u8]) -> Call {
    Call::post("/a", body)
        .header("content-encoding", coding)
        .header("content-type", content_type)
}

fn subscribed(function: &str) -> Sandbox {
    sandbox(&[("default", http("POST", "/a", function))])
}

/// The payload and the `content-encoding` of the last call.
fn called(sandbox: &Sandbox) -> (Bytes, Option<String>) {
    let requests = sandbox.node.requests.lock();
    let request = requests.last().expect("a call");
    let headers = &request.call.as_ref().unwrap().headers;
    let coding = headers.get("content-encoding");
    let coding = coding.map(|value| String::from_utf8(value.to_vec()).unwrap());
    (request.payload.clone(), coding)
}

#[tokio::test]
async fn raw_function_gets_compressed_request_unchanged() {
    let sandbox = subscribed("raw");
    for (coding, body) in [("gzip", gzip(JSON.as_bytes())), ("br", b"\xff".to_vec())] {
        let answer = send(&sandbox, post(coding, "application/json", &body)).await;
        assert_eq!(answer.status, 418, "{coding}: {answer:?}");
        assert_eq!(called(&sandbox), (body.into(), Some(coding.to_owned())));
    }
}

#[tokio::test]
async fn function_without_headers_gets_decompressed_body() {
    let sandbox = subscribed("lambda-raw");
    for content_type in ["application/json", "text/plain"] {
        let call = post("gzip", content_type, &gzip(JSON.as_bytes()));
        assert_eq!(send(&sandbox, call).await.status, 418);
        assert_eq!(called(&sandbox).0, JSON);
    }
    let answer = send(&sandbox, post("br", "text/plain", b"x")).await;
    assert_eq!(answer.status, 415, "{answer:?}");
}

#[tokio::test]
async fn json_body_is_decompressed_for_event_data() {
    let codings = [
        ("gzip", gzip(JSON.as_bytes())),
        ("deflate", deflate(JSON.as_bytes())),
        ("deflate, gzip", gzip(&deflate(JSON.as_bytes()))),
    ];
    for function in ["f", "binary", "structured"] {
        let sandbox = subscribed(function);
        for (coding, body) in &codings {
            let call = post(coding, "application/json", body);
            let answer = send(&sandbox, call).await;
            assert!(answer.status < 500, "{function} {coding}: {answer:?}");
            let event: Value = serde_json::from_slice(&called(&sandbox).0).unwrap();
            let data = event.get("data").unwrap_or(&event);
            assert_eq!(data["body"], json!({"n": 1.0}), "{function} {coding}");
            let headers = &data["headers"];
            assert_eq!(headers.get("Content-Encoding"), None, "{function}");
            assert_eq!(headers["Content-Length"], JSON.len().to_string());
        }
    }
}

#[tokio::test]
async fn header_that_names_no_compression_of_the_body_changes_nothing() {
    let sandbox = subscribed("f");
    for coding in ["UTF-8", "gzip"] {
        let call = post(coding, "application/json", JSON.as_bytes());
        let data = envelope(&sandbox, call).await["data"].take();
        assert_eq!(data["body"], json!({"n": 1.0}), "{coding}");
    }
}

#[tokio::test]
async fn binary_bodies_stay_compressed_with_their_headers() {
    let sandbox = subscribed("f");
    let call = post("br", "text/plain", b"hi");
    let data = envelope(&sandbox, call).await["data"].take();
    assert_eq!(
        (&data["body"], &data["headers"]["Content-Encoding"]),
        (&json!("aGk="), &json!("br"))
    );
}

#[tokio::test]
async fn unsupported_coding_is_named_in_refusal() {
    let sandbox = Sandbox::with(|settings| {
        settings.limits.body_max = bytesize::ByteSize::kib(64);
    });
    subscribe(&sandbox, &[("default", http("POST", "/a", "f"))]);
    let json = "application/json";
    let message = "content-encoding is \"br\", expected gzip, deflate or none, because the node must decompress this body";
    refused(&sandbox, post("br", json, b"x"), 415, message).await;
    let answer = send(&sandbox, post("br", json, b"x")).await;
    assert_eq!(answer.header("accept-encoding"), Some("gzip, deflate"));
    let message = "content-encoding is \"gzip\", but the body is not compressed with it";
    refused(&sandbox, post("gzip", json, b"{"), 400, message).await;
    refused(
        &sandbox,
        post("gzip", json, &gzip(b"{")),
        400,
        "malformed JSON body",
    )
    .await;
    let bomb = gzip(&vec![b' '; 1_000_000]);
    let message = "the body has more than 65536 bytes after decompression (content-encoding \"gzip\") (limits.body_max)";
    refused(&sandbox, post("gzip", json, &bomb), 413, message).await;
    assert_eq!(sandbox.node.calls(), 0);
}

fn emit(coding: &str, content_type: &str, body: &[u8]) -> Call {
    let call = Call::post("/", body).header("event", "a");
    call.header("content-encoding", coding)
        .header("content-type", content_type)
}

fn subscribed_to_events(function: &str) -> Sandbox {
    sandbox(&[("default", json!({"event": "a", "functionId": function}))])
}

#[tokio::test]
async fn compressed_custom_event_is_queued_unchanged() {
    for (function, is_as_sent) in [
        ("raw", true),
        ("binary", true),
        ("f", false),
        ("structured", false),
        ("lambda-raw", false),
    ] {
        let sandbox = subscribed_to_events(function);
        for (call, count) in [
            (emit("gzip", "application/json", &gzip(JSON.as_bytes())), 1),
            (
                Call::post("/", gzip(JSON.as_bytes()))
                    .header("content-encoding", "gzip")
                    .header("content-type", "application/json")
                    .header("ce-specversion", "1.0")
                    .header("ce-type", "a")
                    .header("ce-source", "/s")
                    .header("ce-id", "1"),
                2,
            ),
        ] {
            let answer = send(&sandbox, call).await;
            assert_eq!(answer.status, 202, "{function}: {answer:?}");
            eventually("it is delivered", || sandbox.node.calls() == count).await;
            let (payload, coding) = called(&sandbox);
            if is_as_sent {
                assert_eq!(
                    (payload, coding.as_deref()),
                    (gzip(JSON.as_bytes()).into(), Some("gzip"))
                );
            } else {
                let text = String::from_utf8(payload.to_vec()).unwrap();
                assert!(
                    text.contains(JSON) && coding.is_none(),
                    "{function}: {text}"
                );
            }
        }
    }
}

#[tokio::test]
async fn undecodable_event_is_refused_when_subscriber_needs_data() {
    let sandbox = subscribed_to_events("raw");
    let answer = send(&sandbox, emit("br", "application/json", b"x")).await;
    assert_eq!(answer.status, 202, "{answer:?}");
    eventually("it is delivered", || sandbox.node.calls() == 1).await;
    for function in ["f", "lambda-raw"] {
        let sandbox = subscribed_to_events(function);
        for content_type in ["application/json", "text/plain"] {
            let answer = send(&sandbox, emit("br", content_type, b"x")).await;
            assert_eq!(answer.status, 415, "{function}: {answer:?}");
        }
        assert_eq!(sandbox.node.calls(), 0);
    }
}

#[tokio::test]
async fn structured_events_are_decompressed() {
    let sandbox = subscribed_to_events("raw");
    let event = r#"{"specversion":"1.0","id":"1","source":"/s","type":"a","data":{"n": 1.0}}"#;
    let call = |coding, content_type: &str, body: &str| {
        Call::post("/", gzip(body.as_bytes()))
            .header("content-type", content_type)
            .header("content-encoding", coding)
    };
    let structured = "application/cloudevents+json";
    assert_eq!(
        send(&sandbox, call("gzip", structured, event)).await.status,
        202
    );
    eventually("it is delivered", || sandbox.node.calls() == 1).await;
    assert_eq!(called(&sandbox), (JSON.into(), None));
    let batch = call(
        "gzip",
        "application/cloudevents-batch+json",
        &format!("[{event}]"),
    );
    assert_eq!(send(&sandbox, batch).await.status, 202);
    let refused = send(&sandbox, call("zstd", structured, event)).await;
    assert_eq!(refused.status, 415, "{refused:?}");
}

#[tokio::test]
async fn compressed_invoke_event_is_decompressed() {
    let sandbox = sandbox(&[("default", json!({"event": "invoke", "functionId": "f"}))]);
    let call = |coding| {
        Call::post("/", gzip(JSON.as_bytes()))
            .header("event", "invoke")
            .header("function-id", "f")
            .header("content-type", "application/json")
            .header("content-encoding", coding)
    };
    let answer = send(&sandbox, call("gzip")).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let event: Value = serde_json::from_slice(&called(&sandbox).0).unwrap();
    assert_eq!(event["data"], json!({"n": 1.0}));
    assert_eq!(send(&sandbox, call("br")).await.status, 415);
}
