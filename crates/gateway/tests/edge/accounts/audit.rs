//! The audit log has the changes of all APIs, and nothing of their bodies.

use accounts::Scope;
use config::settings::AuthMode;
use serde_json::{Value, json};

use super::{OPERATOR, Scene, check};
use crate::support::Call;

/// `WHO STATUS METHOD PATH NAME` of each entry, oldest first.
fn lines(page: &Value) -> Vec<String> {
    let line = |entry: &Value| {
        let text = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
        let (kind, status) = (entry["actor"]["kind"].as_str().unwrap(), &entry["status"]);
        let (method, path, name) = (text("method"), text("path"), text("name"));
        format!("{kind} {status} {method} {path} {name}")
    };
    let entries = page["entries"].as_array().unwrap();
    entries.iter().rev().map(line).collect()
}

#[tokio::test]
async fn changes_of_all_apis_are_recorded_without_bodies() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let (config, functions) = (ports.config, ports.functions);
    let (member, stranger) = (
        scene.member.1.token.expose(),
        scene.stranger.1.token.expose(),
    );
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
