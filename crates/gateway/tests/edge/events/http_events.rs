//! Section 7: the envelope of `http` events.

use super::*;

fn any(path: &str) -> Vec<(&'static str, Value)> {
    let methods = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
    methods
        .map(|method| ("default", http(method, path, "f")))
        .into()
}

#[tokio::test]
async fn http_event_envelope_has_five_members() {
    let sandbox = sandbox(&any("/a"));
    let answer = send(
        &sandbox,
        Call::post("/a?x=1", "{\"n\": 1.10}").header("content-type", "application/json"),
    )
    .await;
    let text = answer.text();
    let event = answer.json();
    let names: Vec<_> = event
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    assert_eq!(names.len(), 5, "{names:?}");
    assert_eq!(event["event"], "http");
    assert_eq!(event["id"], answer.header("x-hearth-invocation").unwrap());
    let id = event["id"].as_str().unwrap();
    assert!(
        id.len() == 36 && id.as_bytes()[14] == b'4' && id == id.to_lowercase(),
        "{id}"
    );
    assert!(event["receivedAt"].as_u64().unwrap() > 1_600_000_000_000);
    assert_eq!(event["dataType"], "application/json");
    let members = event["data"].as_object().unwrap();
    assert_eq!(members.len(), 7, "{members:?}");
    assert!(
        text.contains(r#""body":{"n": 1.10}"#),
        "numbers stay exact: {text}"
    );
    // The request that a webhook gets.
    let request = sandbox.node.requests.lock()[0].clone();
    assert_eq!(request.content_type, "application/json");
    let call = request.call.unwrap();
    assert_eq!((call.method.as_str(), call.target.as_str()), ("POST", "/"));
    assert_eq!(call.headers.to_pairs(), [], "none of the original headers");
}

#[tokio::test]
async fn body_encoding_follows_media_type() {
    let sandbox = sandbox(&any("/a"));
    let cases: [(&str, &[u8], Value, &str); 10] = [
        ("application/json", b"[1]", json!([1]), "application/json"),
        ("application/json", b"null", json!(null), "application/json"),
        ("application/json", b"", json!(""), "application/json"),
        (
            "application/json; charset=utf-8",
            b"{}",
            json!({}),
            "application/json; charset=utf-8",
        ),
        (
            "application/vnd.a+json",
            b"{}",
            json!({}),
            "application/vnd.a+json",
        ),
        ("text/plain", b"hi", json!("aGk="), "text/plain"),
        (
            "application/x-www-form-urlencoded",
            b"a=1",
            json!("YT0x"),
            "application/x-www-form-urlencoded",
        ),
        ("image/png", b"\xff\x00", json!("/wA="), "image/png"),
        ("", b"hi", json!("aGk="), "application/octet-stream"),
        ("", b"", json!(""), "application/octet-stream"),
    ];
    for (content_type, body, expected_body, data_type) in cases {
        let call = Call::post("/a", body);
        let call = match content_type {
            "" => call,
            content_type => call.header("content-type", content_type),
        };
        let envelope = envelope(&sandbox, call).await;
        let got = (&envelope["data"]["body"], &envelope["dataType"]);
        assert_eq!(
            got,
            (&expected_body, &json!(data_type)),
            "section 7: {content_type}"
        );
    }
}

#[tokio::test]
async fn http_event_data_describes_request() {
    let sandbox = sandbox(&any("/a"));
    let call = Call::new("PUT", "/a?b=2&a=1&b=3&c=%20x+y")
        .header("x-request-id", "7")
        .header("accept", "a/b")
        .header("accept", "c/d")
        .header("x-hop", "1")
        .header("connection", "close, x-hop")
        .header("te", "trailers")
        .header("host", "example.com:81");
    let data = envelope(&sandbox, call).await["data"].take();
    assert_eq!(data["method"], "PUT");
    assert_eq!(data["host"], "example.com:81");
    assert_eq!(
        data["query"],
        json!({"b": ["2", "3"], "a": ["1"], "c": [" x y"]})
    );
    let headers = json!({
        "X-Request-Id": "7", "Accept": "a/b, c/d", "Content-Length": "0",
        "X-Forwarded-For": "127.0.0.1", "X-Forwarded-Host": "example.com:81", "X-Forwarded-Proto": "http",
        "Forwarded": "for=127.0.0.1;host=\"example.com:81\";proto=http",
    });
    assert_eq!(
        data["headers"], headers,
        "canonical, joined, without Host and headers of the connection"
    );
    let data = envelope(&sandbox, Call::new("PATCH", "/a")).await["data"].take();
    assert_eq!(
        (&data["query"], &data["params"], &data["body"]),
        (&json!({}), &json!({}), &json!(""))
    );
    // Section 9: a plain OPTIONS request is an event like any other.
    let data = envelope(&sandbox, Call::new("OPTIONS", "/a")).await["data"].take();
    assert_eq!(data["method"], "OPTIONS");
}

#[tokio::test]
async fn the_answer_to_head_has_no_body() {
    let sandbox = sandbox(&any("/a"));
    let answer = send(&sandbox, Call::new("HEAD", "/a")).await;
    assert_eq!((answer.status, answer.text()), (200, ""));
    assert!(
        answer
            .header("content-length")
            .is_some_and(|length| length != "0"),
        "{answer:?}"
    );
    let answer = send(&sandbox, Call::new("HEAD", "/nowhere")).await;
    assert_eq!((answer.status, answer.text()), (404, ""));
}

#[tokio::test]
async fn every_response_names_node_route_and_start() {
    let sandbox = sandbox(&any("/a"));
    let answer = send(&sandbox, Call::get("/a")).await;
    let values = [
        "x-hearth-node",
        "x-hearth-start",
        "x-hearth-route",
        "server-timing",
    ];
    let values = values.map(|name| answer.header(name).unwrap_or_default());
    assert_eq!(
        values,
        ["n1", "warm", "local", "route;dur=0.004, run;dur=1.250"]
    );
}

/// Section 7: the client does not learn the cause. Failures that the original did not have get other statuses.
#[tokio::test]
async fn failed_call_is_500_without_details() {
    let sandbox = sandbox(&any("/a"));
    let message = "Function call failed. Please check logs.";
    for (code, effect, status) in [
        (ErrorCode::FunctionFailed, Effect::Finished, 500),
        (ErrorCode::Unreachable, Effect::Refused, 500),
        (ErrorCode::DeadlineExceeded, Effect::Interrupted, 500),
        (ErrorCode::Interrupted, Effect::Interrupted, 500),
        (ErrorCode::FunctionNotFound, Effect::Refused, 500),
        (ErrorCode::MalformedAnswer, Effect::Finished, 500),
        (ErrorCode::FunctionBusy, Effect::Refused, 429),
        (ErrorCode::Overloaded, Effect::Refused, 503),
    ] {
        sandbox
            .node
            .on_invoke(move |_| async move { Err(failed(code, Component::Provider, effect)) });
        refused(&sandbox, Call::get("/a"), status, message).await;
        let answer = send(&sandbox, Call::get("/a")).await;
        assert_eq!(
            answer.header("x-hearth-error"),
            Some(format!("{code};provider").as_str())
        );
        assert_eq!(answer.header("retry-after").is_some(), status != 500);
    }
}

/// Section 10: a node may load or remove a subscription and its function at different times. Without the function, the original
/// answered 500; here the subscription is ignored.
#[tokio::test]
async fn subscription_without_function_is_not_found() {
    let invoke = json!({"event": "invoke", "path": "/", "functionId": "gone"});
    let subscriptions = [
        ("default", http("GET", "/gone", "gone")),
        ("default", invoke),
    ];
    let sandbox = sandbox(&subscriptions);
    refused(&sandbox, Call::get("/gone"), 404, "resource not found").await;
    let call = Call::post("/", "")
        .header("event", "invoke")
        .header("function-id", "gone");
    refused(&sandbox, call, 404, "function or subscription not found").await;
}
