//! Functions that are written for Lambda: they get requests, and respond, as behind the gateways of AWS.

use super::*;
use crate::support::eventually;

async fn answer_to(function: &str, object: &str) -> Answer {
    let sandbox = sandbox(&[("default", http("POST", "/", function))]);
    let call = Call::post("/", object).header("content-type", "application/json");
    send(&sandbox, call).await
}

#[tokio::test]
async fn lambda_response_object_is_read_like_aws() {
    let object = r#"{"statusCode": "201", "cookies": ["a=1", "b=2"], "headers": {"Access-Control-Allow-Credentials": true, "x-hearth-node": "evil"}, "body": "ok"}"#;
    let answer = answer_to("lambda-answers", object).await;
    assert_eq!((answer.status, answer.text()), (201, "ok"));
    assert_eq!(answer.all("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(
        answer.header("access-control-allow-credentials"),
        Some("true")
    );
    assert_eq!(answer.header("x-hearth-node"), Some("n1"));
    let object = r#"{"multiValueHeaders": {"Set-Cookie": ["a=1", "b=2"]}}"#;
    let answer = answer_to("lambda-answers", object).await;
    assert_eq!(answer.all("set-cookie"), ["a=1", "b=2"]);
    let wrong = answer_to("lambda-answers", r#"{"statusCode": "ok"}"#).await;
    assert_eq!(wrong.status, 500);
    assert!(
        wrong
            .text()
            .contains("statusCode is \\\"ok\\\", expected a number"),
        "{wrong:?}"
    );
    // Other functions follow Event Gateway's rules.
    let answer = answer_to("answers", r#"{"statusCode": "201"}"#).await;
    assert_eq!(answer.status, 500);
    let answer = answer_to("answers", r#"{"cookies": ["a=1"]}"#).await;
    assert_eq!((answer.status, answer.header("set-cookie")), (200, None));
}

#[tokio::test]
async fn lambda_request_keeps_body_bytes_and_headers() {
    let sandbox = sandbox(&[("default", http("POST", "/hooks/:name", "lambda-v2"))]);
    let sent = "{\n  \"amount\": 10.90\n}\n";
    let call = Call::post("/hooks/a%20b?x=1&x=%32", sent)
        .header("content-type", "application/json")
        .header("x-signature", "s")
        .header("x-hearth-authorization", "evil")
        .header("cookie", "a=1; b=2")
        .header("host", "example.com:4000");
    // The function echoes its payload, which has no status code and so becomes the body.
    let answer = send(&sandbox, call).await;
    assert_eq!(
        (answer.status, answer.header("content-type")),
        (200, Some("application/json"))
    );
    let event = answer.json();
    assert_eq!(
        (&event["body"], &event["isBase64Encoded"]),
        (&json!(sent), &json!(false))
    );
    let headers = &event["headers"];
    assert_eq!(
        (&headers["x-signature"], &headers["host"]),
        (&json!("s"), &json!("example.com:4000"))
    );
    assert_eq!(headers.get("x-hearth-authorization"), None);
    assert_eq!(event["cookies"], json!(["a=1", "b=2"]));
    assert_eq!(
        (&event["rawPath"], &event["rawQueryString"]),
        (&json!("/hooks/a%20b"), &json!("x=1&x=%32"))
    );
    assert_eq!(event["pathParameters"], json!({"name": "a b"}));
    assert_eq!(event["queryStringParameters"], json!({"x": "1,2"}));
    let context = &event["requestContext"];
    assert_eq!(context["http"]["sourceIp"], "127.0.0.1");
    assert_eq!(
        context["requestId"],
        answer.header("x-hearth-invocation").unwrap()
    );
    assert_eq!(context["routeKey"], "POST /hooks/{name}");
}

#[tokio::test]
async fn format_2_0_answer_becomes_response() {
    let sandbox = sandbox(&[("default", http("GET", "/", "lambda-v2"))]);
    let object = r#"{"statusCode": 302, "headers": {"location": "/b"}, "cookies": ["a=1", "b=2"]}"#;
    let json = Some("application/json");
    sandbox
        .node
        .on_invoke(move |_| async move { Ok(replied(json, object)) });
    let answer = send(&sandbox, Call::get("/")).await;
    assert_eq!(
        (answer.status, answer.header("location")),
        (302, Some("/b"))
    );
    assert_eq!(answer.all("set-cookie"), ["a=1", "b=2"]);
    sandbox
        .node
        .on_invoke(move |_| async move { Ok(replied(json, "\"hi\"")) });
    let answer = send(&sandbox, Call::get("/")).await;
    assert_eq!((answer.status, answer.text()), (200, "hi"));
}

/// A queued event comes as a CloudEvent in binary mode, and is retried unless the function responds with 2xx.
#[tokio::test]
async fn event_is_delivered_only_with_success_status() {
    let failed = "gateway.function.invocationFailed";
    let sandbox = sandbox(&[
        ("default", json!({"event": "a", "functionId": "lambda-v2"})),
        ("default", json!({"event": failed, "functionId": "f"})),
    ]);
    let json = Some("application/json");
    sandbox.node.on_invoke(move |request| async move {
        if request.function_id.as_str() == "f" {
            return Ok(replied(json, "{}"));
        }
        let event: Value = serde_json::from_slice(&request.payload).unwrap();
        assert_eq!(event["headers"]["ce-type"], "a");
        assert_eq!(event["body"], "[1]");
        Ok(replied(json, r#"{"statusCode": 500, "body": "no"}"#))
    });
    let call = Call::post("/", "[1]").header("event", "a");
    let call = call.header("content-type", "application/json");
    assert_eq!(send(&sandbox, call).await.status, 202);
    eventually("the failure is reported", || {
        let requests = sandbox.node.requests.lock();
        requests
            .iter()
            .any(|request| request.function_id.as_str() == "f")
    })
    .await;
    let requests = sandbox.node.requests.lock();
    let failure = requests
        .iter()
        .find(|request| request.function_id.as_str() == "f");
    let failure: Value = serde_json::from_slice(&failure.unwrap().payload).unwrap();
    assert_eq!(
        failure["data"]["error"],
        "the function answered with statusCode 500: no"
    );
}
