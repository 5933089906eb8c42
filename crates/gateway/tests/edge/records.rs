//! Records in the encodings and number formats of editors, shells and other languages, on all routes.

use crate::support::{Call, Sandbox};

const FUNCTIONS: &str = "/v1/spaces/default/functions";
const FUNCTION: &str = r#"{"functionId":"f","type":"http","provider":{"url":"http://a.example/b"},"limits":{"timeoutMs":4000.0}}"#;

/// Each body as UTF-8 with a byte order mark, and as UTF-16.
fn encoded(body: &str) -> [Vec<u8>; 2] {
    let utf16 = body.encode_utf16().flat_map(u16::to_le_bytes);
    [
        [b"\xEF\xBB\xBF", body.as_bytes()].concat(),
        [0xFF, 0xFE].into_iter().chain(utf16).collect(),
    ]
}

#[tokio::test]
async fn records_in_utf_8_and_utf_16_are_accepted() {
    for (method, path, body, status) in [
        ("POST", FUNCTIONS, FUNCTION, 201),
        (
            "POST",
            "/v1/functions",
            r#"{"functionId":"g","provider":{"type":"http","url":"http://a.example/b"}}"#,
            200,
        ),
        (
            "POST",
            "/v1/spaces/default/eventtypes",
            r#"{"name":"order.made"}"#,
            201,
        ),
        (
            "POST",
            "/v1/spaces/default/subscriptions",
            r#"{"functionId":"there","event":"order.made","type":"async","path":"/","method":"POST","delivery":{"attempts":3.0}}"#,
            201,
        ),
        (
            "PUT",
            "/v1/spaces/default/secrets/db",
            r#"{"value":"x"}"#,
            201,
        ),
    ] {
        for body in encoded(body) {
            let sandbox = Sandbox::start();
            sandbox.register("there").await;
            let answer = sandbox.admin(Call::new(method, path).body(body)).await;
            assert_eq!(answer.status, status, "{method} {path}: {answer:?}");
        }
    }
}

#[tokio::test]
async fn unsupported_text_encoding_is_named() {
    let sandbox = Sandbox::start();
    let body: Vec<u8> = FUNCTION
        .chars()
        .flat_map(|c| u32::from(c).to_le_bytes())
        .collect();
    let answer = sandbox.admin(Call::post(FUNCTIONS, body)).await;
    assert_eq!(answer.status, 400, "{answer:?}");
    assert!(
        answer.text().contains("NUL byte in line 1, expected UTF-8"),
        "{answer:?}"
    );
}

#[tokio::test]
async fn ignored_unknown_fields_are_listed_in_warning_header() {
    let sandbox = Sandbox::start();
    let warning = "x-hearth-warning";
    let body =
        r#"{"functionId":"f","type":"http","provider":{"url":"http://a.example/b","retires":3}}"#;
    let created = sandbox.admin(Call::post(FUNCTIONS, body)).await;
    assert_eq!(created.status, 201, "{created:?}");
    let expected = r#"unknown fields were ignored: "provider.retires""#;
    assert_eq!(created.header(warning), Some(expected));
    let path = format!("{FUNCTIONS}/f");
    let body = r#"{"type":"http","provider":{"url":"http://a.example/b"},"comment":{}}"#;
    let replaced = sandbox.admin(Call::new("PUT", &path).body(body)).await;
    let expected = r#"unknown fields were ignored: "comment""#;
    assert_eq!(replaced.header(warning), Some(expected), "{replaced:?}");
    let body =
        r#"{"functionId":"g","provider":{"type":"http","url":"http://a.example/b","more":1}}"#;
    let spaceless = sandbox.admin(Call::post("/v1/functions", body)).await;
    assert!(spaceless.header(warning).is_some(), "{spaceless:?}");
    let read = sandbox.admin(Call::get(&path)).await;
    assert_eq!(read.header(warning), None);
}

#[tokio::test]
async fn selector_that_a_route_would_ignore_is_refused() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    for (method, target, status) in [
        ("DELETE", "/v1/functions/f?space=staging", 400),
        (
            "DELETE",
            "/v1/spaces/default/functions/f?metadata.team=a",
            400,
        ),
        ("GET", "/v1/dead-letters?space=staging", 400),
        ("GET", "/v1/export?space=staging", 400),
        ("GET", "/v1/spaces/default/subscriptions?function=f", 400),
        (
            "GET",
            "/v1/spaces/default/subscriptions?metadata.team=a&_=1",
            200,
        ),
        (
            "GET",
            "/v1/spaces/default/functions/f?space=default&function=f",
            200,
        ),
        ("GET", "/v1/functions/f?space=default", 200),
    ] {
        let answer = sandbox.admin(Call::new(method, target)).await;
        assert_eq!(answer.status, status, "{method} {target}");
    }
}

#[tokio::test]
async fn type_error_names_its_field() {
    let document = r#"{"format":"1","records":{}}"#;
    let answer = Sandbox::start()
        .admin(Call::post("/v1/import", document))
        .await;
    assert!(
        answer.text().contains("format: invalid type"),
        "{}",
        answer.text()
    );
}
