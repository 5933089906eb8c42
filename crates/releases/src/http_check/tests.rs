use serde_json::{Value, json};

use super::*;

const HOST: Option<&str> = Some("shop.example");

fn function(contract: &str, format: &str) -> Function {
    let provider = json!({"image": "app", "contract": contract});
    let record = json!({"type": "container", "provider": provider, "eventFormat": format});
    Function::parse("default", Some("f"), record.to_string().as_bytes()).unwrap()
}

fn event(function: &Function, host: Option<&str>) -> Option<Value> {
    let account = AwsAccount {
        id: "000000000000".to_owned(),
        region: "us-east-1".to_owned(),
    };
    let check = HttpCheck { function, host };
    let payload = check.event("/up?q=1&q=a%20b", &InvocationId::random(), &account)?;
    Some(serde_json::from_slice(&payload).unwrap())
}

#[test]
fn check_uses_the_event_format_of_the_function() {
    for (format, pointer, expected) in [
        ("apigateway-v1", "/requestContext/resourcePath", "/up"),
        ("apigateway-v1", "/queryStringParameters/q", "a b"),
        ("apigateway-v1", "/headers/Host", "shop.example"),
        ("apigateway-v2", "/requestContext/http/method", "GET"),
        ("apigateway-v2", "/queryStringParameters/q", "1,a b"),
        ("alb", "/queryStringParameters/q", "a%20b"),
        ("alb", "/headers/x-forwarded-port", "443"),
        (
            "alb-multi-value",
            "/multiValueHeaders/host/0",
            "shop.example",
        ),
        ("envelope", "/data/path", "/up"),
        ("cloudevents-structured", "/specversion", "1.0"),
        ("eventbridge", "/detail-type", "http"),
        ("sns", "/Records/0/EventSource", "aws:sns"),
        ("s3", "/rawPath", "/up"),
    ] {
        let event = event(&function("lambda", format), HOST).unwrap();
        assert_eq!(
            event.pointer(pointer),
            Some(&json!(expected)),
            "{format}: {event}"
        );
    }
}

#[test]
fn lambda_without_a_domain_gets_a_function_url_event() {
    let event = event(&function("lambda", "envelope"), None).unwrap();
    assert_eq!(event["rawPath"], "/up");
}

#[test]
fn raw_lambda_with_a_domain_gets_a_plain_request() {
    assert_eq!(event(&function("lambda", "raw"), HOST), None);
}

#[test]
fn web_server_gets_a_plain_request() {
    assert_eq!(event(&function("http", "raw"), HOST), None);
}

#[test]
fn status_is_read_from_the_response_object() {
    let reply = Reply {
        status: 200,
        body: Body::Whole(Bytes::from_static(br#"{"statusCode":503}"#)),
        ..Reply::default()
    };
    for (contract, format, expected) in [
        ("lambda", "apigateway-v1", 503),
        ("lambda", "apigateway-v2", 503),
        ("lambda", "alb", 503),
        ("lambda", "envelope", 503),
        ("http", "raw", 200),
    ] {
        let check = HttpCheck {
            function: &function(contract, format),
            host: HOST,
        };
        assert_eq!(check.status(&reply), expected, "{format}");
    }
}
