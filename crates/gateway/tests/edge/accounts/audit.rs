//! The audit log records changes from all APIs, without secrets from their bodies.

use accounts::Scope;
use config::settings::AuthMode;
use protocol::{Component, Effect, ErrorCode};
use serde_json::{Value, json};

use super::{OPERATOR, Scene, check};
use crate::support::{Call, PATIENCE, failed};

/// `WHO STATUS METHOD PATH NAME` of each entry, oldest first.
fn lines(page: &Value) -> Vec<String> {
    let line = |entry: &Value| {
        let text = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
        let kind = entry["actor"]["kind"].as_str().unwrap();
        let status = &entry["status"];
        let method = text("method");
        let path = text("path");
        let name = text("name");
        format!("{kind} {status} {method} {path} {name}")
    };
    let entries = page["entries"].as_array().unwrap();
    entries.iter().rev().map(line).collect()
}

#[tokio::test]
async fn changes_of_all_apis_are_recorded_without_bodies() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let config = ports.config;
    let functions = ports.functions;
    let member = scene.member.1.token.expose();
    let stranger = scene.stranger.1.token.expose();
    let key = scene.key(&[Scope::Write]).await;
    let provider = json!({"url": "http://a.example/s3cret"});
    let record = json!({"functionId": "f", "type": "http", "provider": provider});
    let create = || Call::post("/v1/spaces/team/functions?token=s3cret", record.to_string());
    let delete = |path: &str| Call::new("DELETE", path);
    let invoke = Call::post("/invoke", r#"{"function_name":"f","space":"team"}"#);
    let dry_run = Call::post("/v1/spaces/team/applications/a/rollback?dryRun=true", "");
    let new_key = Call::post("/api/v1/keys", "{}");
    for (address, call, token, status) in [
        (config, create(), "", 401),
        (config, create(), stranger, 403),
        (config, create(), member, 201),
        (config, dry_run, member, 404),
        (config, Call::get("/v1/audit"), member, 403),
        (functions, invoke, member, 200),
        (functions, new_key, member, 400),
        (
            functions,
            delete("/2015-03-31/functions/g"),
            key.as_str(),
            404,
        ),
        (config, delete("/v1/spaces/team/functions/f"), OPERATOR, 204),
    ] {
        let what = format!("{address} {status}");
        check(address, call, token, status, &what).await;
    }

    let all = check(config, Call::get("/v1/audit"), OPERATOR, 200, "all").await;
    assert!(!all.text().contains("s3cret"), "{all:?}");
    let all = all.json();
    let expected = [
        "session 403 POST /v1/spaces/team/functions -",
        "session 201 POST /v1/spaces/team/functions f",
        "session 400 POST /api/v1/keys -",
        "key 404 DELETE /2015-03-31/functions/g -",
        "adminToken 204 DELETE /v1/spaces/team/functions/f -",
    ];
    assert_eq!(lines(&all), expected);
    let with_key = &all["entries"][1];
    assert_eq!(with_key["actor"]["email"], "member@example.com");
    assert_eq!(with_key["actor"]["keyName"], "k");
    assert_eq!(with_key["address"], "127.0.0.1");
    assert_eq!(with_key["space"], scene.member.0.id.own_space().as_str());

    let of_team = || Call::get("/v1/spaces/team/audit");
    check(config, of_team(), stranger, 403, "a stranger").await;
    let page = check(config, of_team(), member, 200, "a member").await;
    assert_eq!(lines(&page.json()), [expected[1], expected[4]]);
}

#[tokio::test]
async fn restart_is_recorded_and_forbidden_to_viewers() {
    let scene = Scene::start(AuthMode::Required).await;
    let config = scene.sandbox.addresses.config;
    let member = scene.member.1.token.expose();
    let viewer = scene.stranger.1.token.expose();
    let viewers = format!("/v1/spaces/team/viewers/{}", scene.stranger.0.id);
    check(config, Call::new("PUT", &viewers), OPERATOR, 200, "viewer").await;
    let record =
        json!({"functionId": "f", "type": "http", "provider": {"url": "http://a.example"}});
    let create = Call::post("/v1/spaces/team/functions", record.to_string());
    check(config, create, member, 201, "function").await;

    let function = "/v1/spaces/team/functions/f/restart";
    let application = "/v1/spaces/team/applications/shop/restart";
    for (path, token, status) in [
        (function, viewer, 403),
        (application, viewer, 403),
        (function, member, 200),
    ] {
        check(config, Call::new("POST", path), token, status, path).await;
        let page = check(config, Call::get("/v1/audit"), OPERATOR, 200, "all").await;
        let last = lines(&page.json()).pop().unwrap();
        let expected = format!("session {status} POST {path} ");
        assert!(last.starts_with(&expected), "{last}");
    }
}

#[tokio::test]
async fn entries_name_the_user_the_change_and_the_outcome() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let id = &scene.member.0.id;
    let login = |password| {
        let body = json!({"email": "member@example.com", "password": password});
        Call::post("/api/v1/users/login", body.to_string())
    };
    check(ports.functions, login(super::PASSWORD), "", 201, "login").await;
    check(ports.functions, login("a wrong one"), "", 401, "login").await;
    let user = format!("/v1/users/{id}");
    let member = format!("/v1/spaces/team/members/{id}");
    let reset = r#"{"password":"reset"}"#;
    let promotion = r#"{"previousRole":"member","role":"admin"}"#;
    let changes = [
        (
            "PATCH",
            &user,
            r#"{"password":"s3cret s3cret"}"#,
            200,
            reset,
            "succeeded",
        ),
        (
            "PATCH",
            &user,
            r#"{"role":"admin"}"#,
            200,
            promotion,
            "succeeded",
        ),
        ("DELETE", &member, "", 204, "null", "succeeded"),
        ("DELETE", &member, "", 204, "null", "unchanged"),
        ("DELETE", &user, "", 204, "null", "succeeded"),
    ];
    for (method, path, body, status, _, outcome) in changes {
        let call = Call::new(method, path).body(body);
        let answer = check(ports.config, call, OPERATOR, status, path).await;
        assert_eq!(
            answer.header("x-hearth-unchanged").is_some(),
            outcome == "unchanged"
        );
    }
    let page = check(ports.config, Call::get("/v1/audit"), OPERATOR, 200, "all").await;
    let mut entries = page.json()["entries"].as_array().unwrap().clone();
    assert_eq!(
        entries.pop().unwrap()["actor"]["email"],
        "member@example.com"
    );
    for (.., details, outcome) in changes {
        let entry = entries.pop().unwrap();
        assert_eq!(entry["target"], "member@example.com", "{entry}");
        assert_eq!(entry["details"].to_string(), details);
        assert_eq!(entry["outcome"], outcome);
    }
}

#[tokio::test]
async fn entry_of_a_release_gets_its_end() {
    let scene = Scene::start(AuthMode::Required).await;
    let config = scene.sandbox.addresses.config;
    let failure = || failed(ErrorCode::StartFailed, Component::Provider, Effect::Refused);
    (scene.sandbox.node).on_invoke(move |_| std::future::ready(Err(failure())));
    for (health, outcome) in [
        (json!({"health": "/"}), "failed"),
        (Value::Null, "succeeded"),
    ] {
        let function = json!({"type": "container", "provider": {"image": "present"}});
        let spec = json!({"functions": {"web": {"function": function, "check": health}}});
        let deploy = Call::post(
            "/v1/spaces/team/applications/shop/releases",
            spec.to_string(),
        );
        check(config, deploy, OPERATOR, 202, "deploy").await;
        let ended = async {
            loop {
                let page = check(config, Call::get("/v1/audit"), OPERATOR, 200, "all").await;
                let entry = page.json()["entries"][0].take();
                if entry["outcome"] != "accepted" {
                    return entry;
                }
            }
        };
        let entry = tokio::time::timeout(PATIENCE, ended).await.unwrap();
        assert_eq!(entry["outcome"], outcome, "{entry}");
        assert_eq!(entry["details"]["error"].is_string(), outcome == "failed");
    }
}
