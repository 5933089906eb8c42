//! Examples from AWS's documentation: a request with all fields, and the responses that API Gateway infers.

use std::net::Ipv4Addr;

use serde_json::json;

use super::*;
use crate::event::lambda_proxy::Stage;
use crate::event::{AwsAccount, Event, Payload as Data};

const STREAM_TYPE: &str = "application/vnd.awslambda.http-integration-response";

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, Bytes)> {
    let pairs = pairs.iter();
    pairs
        .map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value.as_bytes())))
        .collect()
}

fn request<'a>(headers: &[(&str, &str)], body: &'static [u8]) -> Request<'a> {
    Request {
        id: "id",
        method: "POST",
        protocol: "HTTP/1.1".into(),
        host: "id.example.com:4000",
        path: "/my/a%20path",
        query: "",
        query_parameters: Vec::new(),
        route: Some("/my/:path"),
        path_parameters: vec![("path".into(), "a path".into())],
        headers: pairs(headers),
        source_ip: Ipv4Addr::new(192, 0, 2, 1).into(),
        received_at_ms: 1_583_348_638_390,
        authorization: None,
        caller: None,
        account: AwsAccount::example(),
        stage: Stage::default(),
        body: Bytes::from_static(body),
    }
}

fn encoded(request: &Request<'_>) -> Value {
    serde_json::from_slice(&encode(request)).unwrap()
}

#[test]
fn a_request_has_the_members_of_the_specification() {
    let authorization = json!({"principalId": "me", "context": {"plan": "free"}});
    let headers = [
        ("header1", "value1"),
        ("header2", "value1"),
        ("header2", "value2"),
        ("cookie", "cookie1=a; cookie2=b"),
        ("cookie", "cookie3=c"),
        ("user-agent", "agent"),
        ("content-type", "text/plain; charset=UTF-8"),
    ];
    let request = Request {
        query: "parameter1=value1&parameter1=value%32&parameter2=value",
        query_parameters: vec![
            ("parameter1".into(), vec!["value1".into(), "value2".into()]),
            ("parameter2".into(), vec!["value".into()]),
        ],
        authorization: Some(&authorization),
        ..request(&headers, b"Hello from client!")
    };
    let expected = json!({
        "version": "2.0",
        "routeKey": "POST /my/{path}",
        "rawPath": "/my/a%20path",
        "rawQueryString": "parameter1=value1&parameter1=value%32&parameter2=value",
        "cookies": ["cookie1=a", "cookie2=b", "cookie3=c"],
        "headers": {
            "header1": "value1",
            "header2": "value1,value2",
            "cookie": "cookie1=a; cookie2=b; cookie3=c",
            "user-agent": "agent",
            "content-type": "text/plain; charset=UTF-8",
        },
        "queryStringParameters": {"parameter1": "value1,value2", "parameter2": "value"},
        "requestContext": {
            "accountId": "anonymous",
            "apiId": "id",
            "authorizer": {"lambda": {"plan": "free", "principalId": "me"}},
            "domainName": "id.example.com",
            "domainPrefix": "id",
            "http": {
                "method": "POST",
                "path": "/my/a%20path",
                "protocol": "HTTP/1.1",
                "sourceIp": "192.0.2.1",
                "userAgent": "agent",
            },
            "requestId": "id",
            "routeKey": "POST /my/{path}",
            "stage": "$default",
            "time": "04/Mar/2020:19:03:58 +0000",
            "timeEpoch": 1_583_348_638_390_u64,
        },
        "pathParameters": {"path": "a path"},
        "body": "Hello from client!",
        "isBase64Encoded": false,
    });
    assert_eq!(encoded(&request), expected);
}

#[test]
fn absent_members_are_left_out_of_a_request() {
    let bare = Request {
        route: None,
        path_parameters: Vec::new(),
        ..request(&[], b"")
    };
    let payload = encoded(&bare);
    let names: Vec<_> = payload.as_object().unwrap().keys().collect();
    assert!(
        !names.iter().any(
            |name| ["cookies", "queryStringParameters", "pathParameters", "body"]
                .contains(&name.as_str())
        ),
        "{names:?}"
    );
    assert_eq!(payload["routeKey"], "$default");
    assert_eq!(payload["isBase64Encoded"], false);
}

/// Which types API Gateway treats as text.
#[test]
fn bodies_are_text_or_base64_by_their_type() {
    let check = |headers: &[(&str, &str)], body: &'static [u8], expected: &str, is_base64: bool| {
        let payload = encoded(&request(headers, body));
        assert_eq!(
            (&payload["body"], &payload["isBase64Encoded"]),
            (&json!(expected), &json!(is_base64)),
            "{headers:?}"
        );
    };
    for content_type in [
        "text/csv",
        "application/json",
        "Application/JSON; charset=\"UTF-8\"",
        "application/javascript",
        "application/xml",
    ] {
        check(
            &[("content-type", content_type)],
            b"{ } \n",
            "{ } \n",
            false,
        );
    }
    for content_type in [
        "application/x-www-form-urlencoded",
        "image/png",
        "application/octet-stream",
        "text/plain; charset=iso-8859-1",
        "multipart/form-data; boundary=x",
    ] {
        check(&[("content-type", content_type)], b"hi", "aGk=", true);
    }
    check(&[], b"hi", "aGk=", true);
    check(&[("content-type", "text/plain")], b"\xff", "/w==", true);
    check(
        &[("content-type", "text/plain"), ("content-encoding", "br")],
        b"hi",
        "aGk=",
        true,
    );
}

#[test]
fn routes_are_written_as_api_gateway_writes_them() {
    for (path, expected) in [
        ("/", "/"),
        ("/users/:id", "/users/{id}"),
        ("/:a/b/*rest", "/{a}/b/{rest+}"),
    ] {
        assert_eq!(route_path(path), expected);
    }
    for (host, expected) in [
        ("example.com", "example.com"),
        ("[::1]:4000", "::1"),
        ("", ""),
    ] {
        assert_eq!(fields::domain(host).0, expected);
    }
}

#[test]
fn non_request_event_is_sent_as_binary_cloudevent() {
    let data = Data::Json(Bytes::from_static(b"{\"n\":1.0}"));
    let mut event = Event::new("user.created", "/users", data, "application/json", 1);
    event.id = "e1".into();
    let payload = encoded(&Request::of_event(&event, AwsAccount::example()));
    assert_eq!(payload["requestContext"]["http"]["method"], "POST");
    assert_eq!(payload["rawPath"], "/");
    assert_eq!(payload["body"], "{\"n\":1.0}");
    let headers = &payload["headers"];
    assert_eq!(
        (
            &headers["ce-id"],
            &headers["ce-type"],
            &headers["content-type"]
        ),
        (
            &json!("e1"),
            &json!("user.created"),
            &json!("application/json")
        )
    );
}

fn decodes_to(
    answer: &'static str,
    content_type: Option<&str>,
    status: u16,
    headers: &[(&str, &str)],
    body: &str,
) {
    let read = decode(&Bytes::from_static(answer.as_bytes()), content_type).expect(answer);
    let actual: Vec<_> = read
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    assert_eq!(
        (read.status, actual, &read.body[..]),
        (status, headers.to_vec(), body.as_bytes()),
        "{answer}"
    );
}

#[test]
fn answers_without_a_status_code_are_the_body() {
    let json = [("content-type", "application/json")];
    let json_type = Some("application/json");
    decodes_to(
        "\"Hello from Lambda!\"",
        json_type,
        200,
        &json,
        "Hello from Lambda!",
    );
    decodes_to(
        "{ \"message\": \"Hello from Lambda!\" }",
        json_type,
        200,
        &json,
        "{ \"message\": \"Hello from Lambda!\" }",
    );
    decodes_to(
        r#"{"body":"x","headers":{"a":"b"}}"#,
        json_type,
        200,
        &json,
        r#"{"body":"x","headers":{"a":"b"}}"#,
    );
    decodes_to("[1, 2]", json_type, 200, &json, "[1, 2]");
    decodes_to("null", json_type, 200, &json, "null");
    decodes_to("plain", json_type, 200, &[], "plain");
    decodes_to(
        "<p>",
        Some("text/html"),
        200,
        &[("content-type", "text/html")],
        "<p>",
    );
    decodes_to("", None, 200, &[], "");
}

#[test]
fn default_type_of_a_function_url_is_json() {
    let answer = Bytes::from_static(br#"{"statusCode":200,"body":"text"}"#);
    let headers = super::decode_url_answer(&answer, None).unwrap().headers;
    let expected = ("content-type".to_owned(), "application/json".to_owned());
    assert_eq!(headers, [expected]);
}

#[test]
fn answers_with_a_status_code_are_response_objects() {
    decodes_to(
        r#"{"cookies":["cookie1","cookie2"],"isBase64Encoded":true,"statusCode":201,"headers":{"headername":"headervalue"},"body":"SGVsbG8="}"#,
        None,
        201,
        &[
            ("set-cookie", "cookie1"),
            ("set-cookie", "cookie2"),
            ("headername", "headervalue"),
            ("content-type", "text/plain; charset=utf-8"),
        ],
        "Hello",
    );
    decodes_to(r#"{"statusCode":"204"}"#, None, 204, &[], "");
    let malformed = Bytes::from_static(br#"{"statusCode":200.5}"#);
    assert!(decode(&malformed, None).is_err());
}

#[test]
fn streamed_answer_head_ends_with_eight_nuls() {
    let answer = "{\"statusCode\":202,\"headers\":{\"content-type\":\"a/b\"},\"cookies\":[\"c=1\"]}\0\0\0\0\0\0\0\0\0body";
    decodes_to(
        answer,
        Some(STREAM_TYPE),
        202,
        &[("set-cookie", "c=1"), ("content-type", "a/b")],
        "\0body",
    );
    let endless = Bytes::from_static(b"{\"statusCode\":202}");
    assert!(decode(&endless, Some(STREAM_TYPE)).is_err());
}
