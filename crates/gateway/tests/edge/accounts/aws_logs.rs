//! Who may call `FilterLogEvents`, and the form of its errors.

use accounts::Scope;
use config::settings::AuthMode;
use serde_json::{Value, json};

use super::{OPERATOR, Scene, check};
use crate::support::Call;

fn filter_log_events(request: &Value) -> Call {
    Call::post("/", request.to_string()).header("x-amz-target", "Logs_20140328.FilterLogEvents")
}

#[tokio::test]
async fn log_events_need_read_access_and_are_not_audited() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let path = format!("/v1/spaces/team/viewers/{}", scene.stranger.0.id);
    check(ports.config, Call::new("PUT", &path), OPERATOR, 200, "join").await;
    let key = json!({"name": "k", "scopes": ["read"], "spaces": ["team"]});
    let key = Call::post("/api/v1/keys", key.to_string());
    let session = scene.stranger.1.token.expose();
    let key = check(ports.functions, key, session, 201, "key")
        .await
        .json();
    let viewer = key["key"].as_str().unwrap();
    let writer = scene.key(&[Scope::Write]).await;
    // In the space `default`, so the viewer of `team` does not find it.
    let record =
        json!({"functionId": "f", "type": "http", "provider": {"url": "http://a.example"}});
    let create = Call::post("/v1/spaces/default/functions", record.to_string());
    check(ports.config, create, OPERATOR, 201, "create").await;

    let group = json!({"logGroupName": "/aws/lambda/f"});
    for (token, status, kind, says) in [
        ("", 403, "MissingAuthenticationTokenException", "Missing"),
        (writer.as_str(), 403, "AccessDeniedException", "read"),
        (viewer, 404, "ResourceNotFoundException", "function:f"),
    ] {
        let answer = check(
            ports.functions,
            filter_log_events(&group),
            token,
            status,
            kind,
        )
        .await;
        assert_eq!(answer.json()["__type"], kind);
        assert!(answer.text().contains(says), "{answer:?}");
    }
    let signature = format!(
        "AWS4-HMAC-SHA256 Credential=K/20260102/eu-west-1/lambda/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature={}",
        "0".repeat(64)
    );
    let call = filter_log_events(&group).header("x-amz-date", "20260102T000000Z");
    let call = call.header("authorization", &signature);
    let answer = check(ports.functions, call, "", 403, "scope").await;
    assert!(answer.text().contains("service: 'logs'"), "{answer:?}");
    for (field, value) in [
        ("logGroupName", json!("/ecs/f")),
        ("filterPattern", json!("{ $.a = 1 }")),
        ("nextToken", json!("x")),
        ("limit", json!(0)),
        ("startFromHead", json!(false)),
    ] {
        let mut request = group.clone();
        request[field] = value;
        let answer = check(
            ports.functions,
            filter_log_events(&request),
            viewer,
            400,
            field,
        )
        .await;
        assert_eq!(answer.json()["__type"], "InvalidParameterException");
        assert!(answer.text().contains(field), "{answer:?}");
    }
    let audit = check(ports.config, Call::get("/v1/audit"), OPERATOR, 200, "audit").await;
    assert!(!audit.text().contains(r#""path":"/""#), "{audit:?}");
}
