//! The order of the checks for Lambda's API and function URLs, where a signature covers the body.

use config::settings::AuthMode;
use serde_json::json;

use crate::support::{Answer, Call, Sandbox};

const TOKEN: &str = "Bearer 0123456789abcdef";
const LARGE: [u8; 2000] = [b'x'; 2000];

/// An edge with auth and small bodies, whose node has the function `hello`.
async fn sandbox() -> Sandbox {
    let sandbox = Sandbox::with(|settings| {
        settings.auth.mode = AuthMode::Required;
        settings.limits.body_max = bytesize::ByteSize(1000);
    });
    let record =
        json!({"functionId": "hello", "type": "http", "provider": {"url": "http://a.example/b"}});
    let call = Call::post("/v1/spaces/default/functions", record.to_string());
    let created = sandbox.admin(call.header("authorization", TOKEN)).await;
    assert!(matches!(created.status, 200 | 201), "{created:?}");
    sandbox
}

/// Gives `hello` a URL for pages of any origin, and returns its host.
async fn create_url(sandbox: &Sandbox, auth_type: &str) -> String {
    let config =
        json!({"AuthType": auth_type, "Cors": {"AllowOrigins": ["*"], "AllowMethods": ["*"]}});
    let call = Call::post("/2021-10-31/functions/hello/url", config.to_string());
    let created = call
        .header("authorization", TOKEN)
        .send(sandbox.addresses.functions)
        .await;
    assert_eq!(created.status, 201, "{created:?}");
    let url: http::Uri = created.json()["FunctionUrl"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let host = url.host().unwrap().to_owned();
    let registry = &sandbox.node.records().registry;
    let is_known = || {
        let known = registry.get();
        let id = host.split('.').next().unwrap();
        known
            .table::<protocol::FunctionUrl>()
            .by_global_id(id)
            .is_some()
    };
    crate::support::eventually("the URL is loaded", is_known).await;
    *sandbox.node.registry.lock() = registry.get();
    host
}

/// The type of AWS's error, or nothing for a success.
fn error_type(answer: &Answer) -> &str {
    answer.has_common_headers();
    assert!(answer.header("x-amzn-requestid").is_some(), "{answer:?}");
    answer
        .header("x-amzn-errortype")
        .unwrap_or_default()
        .trim_end_matches("Exception")
}

#[tokio::test]
async fn lambda_api_checks_origin_then_credential_then_body() {
    let sandbox = sandbox().await;
    let large = || Call::post("/2015-03-31/functions/hello/invocations", LARGE);
    for (call, expected) in [
        (
            large().header("origin", "https://a.example"),
            "AccessDenied",
        ),
        (large(), "MissingAuthenticationToken"),
        (
            large().header("authorization", "AWS4-HMAC-SHA256"),
            "IncompleteSignature",
        ),
        (
            large().header("authorization", "Bearer other"),
            "UnrecognizedClient",
        ),
        (
            large().header("authorization", TOKEN),
            "RequestEntityTooLarge",
        ),
    ] {
        let answer = call.send(sandbox.addresses.functions).await;
        assert_eq!(error_type(&answer), expected);
    }
    let download = Call::get("/2015-03-31/code/x")
        .send(sandbox.addresses.functions)
        .await;
    assert!(
        download.text().contains("the URL is invalid"),
        "{download:?}"
    );
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn function_url_checks_path_then_credential_then_body() {
    let sandbox = sandbox().await;
    let host = create_url(&sandbox, "AWS_IAM").await;
    let large = |path| Call::post(path, LARGE);
    for (call, expected) in [
        (
            Call::new("OPTIONS", "/").header("access-control-request-method", "POST"),
            "",
        ),
        (large("/%"), "InvalidParameterValue"),
        (large("/"), "AccessDenied"),
        (
            large("/").header("authorization", "Bearer other"),
            "UnrecognizedClient",
        ),
        (
            large("/").header("authorization", TOKEN),
            "RequestEntityTooLarge",
        ),
    ] {
        let call = call
            .header("host", &host)
            .header("origin", "https://a.example");
        let answer = call.send(sandbox.addresses.events).await;
        assert_eq!(error_type(&answer), expected);
        assert!(
            answer.header("access-control-allow-origin").is_some(),
            "{answer:?}"
        );
    }
    assert_eq!(sandbox.node.calls(), 0);
    let call = Call::get("/")
        .header("host", &host)
        .header("authorization", TOKEN);
    assert_eq!(error_type(&call.send(sandbox.addresses.events).await), "");
    let requests = sandbox.node.requests.lock();
    let event = String::from_utf8_lossy(&requests[0].payload);
    assert!(
        event.contains("operator") && !event.contains(TOKEN),
        "{event}"
    );
}

#[tokio::test]
async fn only_a_known_public_url_needs_no_credential() {
    let sandbox = sandbox().await;
    let public = create_url(&sandbox, "NONE").await;
    let unknown = format!("{}.lambda-url.localhost", "x".repeat(32));
    for (host, expected) in [(public, ""), (unknown, "AccessDenied")] {
        let call = Call::get("/").header("host", &host);
        assert_eq!(
            error_type(&call.send(sandbox.addresses.events).await),
            expected
        );
    }
    assert_eq!(sandbox.node.calls(), 1);
}
