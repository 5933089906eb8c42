//! Each option of `POST /invoke` is honoured, rejected or reported in a warning.

use config::settings::AuthMode;
use serde_json::{Value, json};

use crate::events::sandbox;
use crate::support::{Answer, Call, Sandbox};

async fn post(sandbox: &Sandbox, path: &str, mut body: Value, headers: &[(&str, &str)]) -> Answer {
    body["function_name"] = json!("f");
    let mut call = Call::post(path, body.to_string());
    for (name, value) in headers {
        call = call.header(name, value);
    }
    call.send(sandbox.addresses.functions).await
}

#[tokio::test]
async fn space_header_applies_unless_the_body_has_a_space() {
    let sandbox = sandbox(&[]);
    let ignored = ["Space header was ignored"];
    for (in_header, in_body, used, warnings) in [
        ("other", None, "other", &[][..]),
        ("", None, "default", &[]),
        ("other", Some("other"), "other", &[]),
        ("other", Some("default"), "default", &ignored),
        ("a b", Some("other"), "other", &ignored),
    ] {
        let body = json!({"space": in_body});
        let answer = post(&sandbox, "/invoke", body, &[("space", in_header)]).await;
        answer.has_warnings(200, warnings);
        let request = sandbox.node.requests.lock().pop().unwrap();
        assert_eq!(request.space.as_str(), used);
    }
    let invalid = post(&sandbox, "/invoke", json!({}), &[("space", "a b")]).await;
    assert_eq!(invalid.status, 400);
}

#[tokio::test]
async fn instance_cannot_leave_its_space_with_the_header() {
    let sandbox = Sandbox::with(|settings| settings.auth.mode = AuthMode::Required);
    for path in ["/invoke", "/invoke/batch"] {
        let call = Call::post(path, r#"{"function_name":"f","items":[{}]}"#)
            .header("authorization", "Bearer mine")
            .header("space", "default");
        assert_eq!(call.send(sandbox.inner).await.status, 403);
    }
}

#[tokio::test]
async fn all_ways_to_send_a_key_share_one_execution() {
    let sandbox = sandbox(&[]);
    let headers = [("space", "other"), ("idempotency-key", "k")];
    let items = json!({"items": [{"idempotencyKey": "k"}]});
    let batch = post(&sandbox, "/invoke/batch", items, &headers[..1]).await;
    batch.has_warnings(202, &[]);
    let execution = batch.json()["results"][0]["execution"].take();
    for (field, key, headers, warnings) in [
        ("idempotency_key", "k", &headers[..1], &[][..]),
        ("idempotencyKey", "k", &headers[..1], &[]),
        ("idempotency_key", "k", &headers, &[]),
        ("idempotency_key", "x", &headers, &["has another key"]),
    ] {
        let answer = post(
            &sandbox,
            "/invoke",
            json!({"async": true, field: key}),
            headers,
        )
        .await;
        answer.has_warnings(202, warnings);
        assert_eq!(answer.json()["execution"], execution);
    }
}

#[tokio::test]
async fn delay_requires_an_asynchronous_call() {
    let sandbox = sandbox(&[]);
    for field in [
        "delay_seconds",
        "delaySeconds",
        "not_before_ms",
        "notBeforeMs",
    ] {
        let body = json!({field: 99_000_000_000_000_u64});
        let answer = post(&sandbox, "/invoke", body, &[]).await;
        assert_eq!(answer.status, 400);
        assert!(answer.text().contains("cannot be delayed"), "{field}");
    }
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn option_of_a_wrong_type_is_rejected_by_name() {
    let sandbox = sandbox(&[]);
    for field in ["group", "callback", "idempotency_key"] {
        let answer = post(&sandbox, "/invoke", json!({"async": true, field: 7}), &[]).await;
        assert_eq!(answer.status, 400);
        let expected = format!("{field}: invalid type: integer `7`, expected a string");
        assert!(answer.text().contains(&expected), "{}", answer.text());
    }
}

#[tokio::test]
async fn misspelled_option_is_rejected() {
    let sandbox = sandbox(&[]);
    for (body, nearest) in [
        (json!({"paylaod": 1}), "payload"),
        (json!({"async": true, "delay": 3600}), "delay_seconds"),
        (json!({"async": true, "key": "k"}), "idempotency_key"),
    ] {
        let answer = post(&sandbox, "/invoke", body, &[]).await;
        assert_eq!(answer.status, 400, "{answer:?}");
        assert!(answer.text().contains(nearest), "{answer:?}");
    }
}

#[tokio::test]
async fn synchronous_call_reports_what_it_ignores() {
    let sandbox = sandbox(&[]);
    for (body, warnings) in [
        (json!({"delay_seconds": 0, "group": null}), &[][..]),
        (json!({"not_before_ms": 5}), &[]),
        (json!({"delay_seconds": "soon"}), &["delay_seconds was"]),
        (json!({"request_id": 1}), &[r#"ignored: "request_id""#]),
        (json!({"é\r\n\"": 1}), &[r#""\u{e9}\r\n\"""#]),
    ] {
        let answer = post(&sandbox, "/invoke", body, &[]).await;
        answer.has_warnings(200, warnings);
    }
    let answer = post(&sandbox, "/invoke?async=true", json!({}), &[]).await;
    answer.has_warnings(200, &["put options in the body"]);
}

#[tokio::test]
async fn synchronous_call_with_an_idempotency_key_is_rejected() {
    let sandbox = sandbox(&[]);
    for (body, headers) in [
        (json!({}), &[("idempotency-key", "k")][..]),
        (json!({"idempotencyKey": "k"}), &[]),
    ] {
        let answer = post(&sandbox, "/invoke", body, headers).await;
        assert_eq!(answer.status, 400);
        assert!(answer.text().contains("runs every time"), "{answer:?}");
    }
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn synchronous_call_with_a_group_or_a_callback_is_rejected() {
    let sandbox = sandbox(&[]);
    for (field, value) in [("group", "ada"), ("callback", "http://h/back")] {
        let answer = post(&sandbox, "/invoke", json!({field: value}), &[]).await;
        assert_eq!(answer.status, 400);
        assert!(
            answer.text().contains(&format!("{field} is set")),
            "{answer:?}"
        );
    }
    assert_eq!(sandbox.node.calls(), 0);
}
