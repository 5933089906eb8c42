//! What viewers can read. The cluster tests' `auth_matrix.rs` checks that every mutating operation rejects them.

use config::settings::AuthMode;
use serde_json::json;

use super::{OPERATOR, Scene, check};
use crate::support::Call;

#[tokio::test]
async fn viewer_reads_records_without_their_credentials() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let member = scene.member.1.token.expose();
    let viewer = scene.stranger.1.token.expose();
    let config = async |call: Call, token: &str, status: u16| {
        check(ports.config, call, token, status, "config API").await
    };
    let path = format!("/v1/spaces/team/viewers/{}", scene.stranger.0.id);
    config(Call::new("PUT", &path), member, 403).await;
    config(Call::new("PUT", &path), OPERATOR, 200).await;
    let provider = json!({"url": "http://a.example/s3cret", "headers": {"x-key": "s3cret"}});
    let metadata = json!({"cookie": "s3cret", "team": "a"});
    let record =
        json!({"functionId": "f", "type": "http", "provider": provider, "metadata": metadata});
    let create = || Call::post("/v1/spaces/team/functions", record.to_string());
    let refused = config(create(), viewer, 403).await;
    assert!(refused.text().contains("is a viewer"), "{refused:?}");
    config(create(), member, 201).await;
    let publish = Call::post("/v1/spaces/team/functions/f/versions", "");
    config(publish, member, 201).await;

    for below in ["", "/f", "/f/versions", "/f/versions/1"] {
        let path = format!("/v1/spaces/team/functions{below}");
        let whole = config(Call::get(&path), member, 200).await;
        assert!(whole.text().contains("s3cret"), "{whole:?}");
        let shown = config(Call::get(&path), viewer, 200).await.json();
        let shown = shown.to_string();
        assert!(
            shown.contains("x-key") && !shown.contains("s3cret"),
            "{shown}"
        );
    }
    for (query, token, count) in [
        ("cookie=s3cret", member, 1),
        ("cookie=s3cret", viewer, 0),
        ("team=a", viewer, 1),
    ] {
        let list = Call::get(&format!("/v1/spaces/team/functions?metadata.{query}"));
        let found = config(list, token, 200).await.json();
        assert_eq!(
            found["functions"].as_array().unwrap().len(),
            count,
            "{query}"
        );
    }
    let probe = Call::post("/v1/spaces/team/events/match", r#"{"eventType":"a.b"}"#);
    config(probe, viewer, 200).await;
    let archive = format!("/v1/spaces/team/archives/{}", "0".repeat(64));
    config(Call::get(&archive), viewer, 403).await;
    let access = config(Call::get("/v1/access"), viewer, 200).await.json();
    assert_eq!(access["viewerSpaces"], json!(["team"]));
    let users = config(Call::get("/v1/spaces/team/members"), viewer, 200).await;
    assert_eq!(users.json()["viewers"][0]["email"], "stranger@example.com");

    // A key keeps its scopes when its owner is no longer a member.
    let as_member = format!("/v1/spaces/team/members/{}", scene.stranger.0.id);
    config(Call::new("PUT", &as_member), OPERATOR, 200).await;
    let key = json!({"name": "k", "scopes": ["read", "write", "invoke"], "spaces": ["team"]});
    let key = Call::post("/api/v1/keys", key.to_string());
    let key = check(ports.functions, key, viewer, 201, "key").await.json();
    let key = key["key"].as_str().unwrap();
    let as_viewer = as_member.replace("members", "viewers");
    config(Call::new("PUT", &as_viewer), OPERATOR, 200).await;
    let lambda = "/2015-03-31/functions/f";
    check(ports.functions, Call::get(lambda), key, 200, "read").await;
    check(
        ports.functions,
        Call::new("DELETE", lambda),
        key,
        403,
        "delete",
    )
    .await;
}

#[tokio::test]
async fn access_names_read_only_spaces_and_spaces_without_records() {
    let scene = Scene::start(AuthMode::Required).await;
    let port = scene.sandbox.addresses.config;
    let key = scene.key(&[accounts::Scope::Read]).await;
    let access = check(port, Call::get("/v1/access"), &key, 200, "key").await;
    let access = access.json();
    assert_eq!(access["viewerSpaces"], access["spaces"]);

    let path = format!("/v1/spaces/empty/viewers/{}", scene.stranger.0.id);
    check(port, Call::new("PUT", &path), OPERATOR, 200, "join").await;
    for (token, is_listed) in [(OPERATOR, true), (key.as_str(), false)] {
        let access = check(port, Call::get("/v1/access"), token, 200, "access").await;
        assert_eq!(access.text().contains(r#""empty""#), is_listed);
    }
}
