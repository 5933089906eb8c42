//! The APIs apply the catalog's rules for privileged functions and their volumes with the rights of the caller.

use protocol::{DiskId, Volume};

use super::*;

#[tokio::test]
async fn member_tunes_a_privileged_function_but_mounts_no_volume() {
    let scene = Scene::start(AuthMode::Required).await;
    let config = scene.sandbox.addresses.config;
    let key = scene.key(&[Scope::Read, Scope::Write]).await;
    let record = json!({
        "functionId": "vpn", "type": "container", "provider": {"image": "present"},
        "sandbox": {"capabilities": ["NET_ADMIN"]},
    });
    let create = Call::post("/v1/spaces/team/functions", record.to_string());
    check(config, create, OPERATOR, 201, "create").await;
    for (field, value, status) in [
        ("limits", json!({"memoryMb": 256}), 200),
        (
            "volumes",
            json!({"mine": {"path": "/app", "sizeMb": 16}}),
            403,
        ),
    ] {
        let mut changed = record.clone();
        changed[field] = value;
        for token in [scene.member.1.token.expose(), &key] {
            let update =
                Call::new("PUT", "/v1/spaces/team/functions/vpn").body(changed.to_string());
            let answer = check(config, update, token, status, field).await;
            assert!(answer.text().contains(field), "{}", answer.text());
        }
    }
}

#[tokio::test]
async fn only_admins_restore_or_delete_a_privileged_volume() {
    let scene = Scene::start(AuthMode::Required).await;
    let config = scene.sandbox.addresses.config;
    // An authorized request gets 404, because the sandbox has no volume service.
    for (name, is_privileged, of_member) in [("vpn", true, 403), ("db", false, 404)] {
        let record = json!({
            "space": "team", "name": name, "sizeMb": 16, "nodeId": "a", "nodeName": "a", "disk": DiskId::random(),
            "generation": 1, "isInitialized": true, "isPrivileged": is_privileged, "createdAtMs": 0,
        });
        let volume: Volume = serde_json::from_value(record).unwrap();
        scene
            .sandbox
            .node
            .records()
            .catalog
            .create(volume)
            .await
            .unwrap();
        let path = format!("/v1/spaces/team/volumes/{name}");
        for (token, status) in [(scene.member.1.token.expose(), of_member), (OPERATOR, 404)] {
            check(config, Call::new("DELETE", &path), token, status, name).await;
            for body in ["{}", r#"{"newName": "copy"}"#] {
                let restore = Call::post(&format!("{path}/restore"), body);
                check(config, restore, token, status, body).await;
            }
        }
    }
}

#[tokio::test]
async fn only_admins_create_accounts_by_default() {
    let body = json!({"email": "new@example.com", "password": PASSWORD}).to_string();
    let sign_up = || Call::post("/api/v1/users", body.clone());
    let scene = Scene::start(AuthMode::Required).await;
    let functions = scene.sandbox.addresses.functions;
    for token in ["", "expired", scene.member.1.token.expose()] {
        let answer = check(functions, sign_up(), token, 403, "closed").await;
        assert!(answer.text().contains("auth.sign_up"), "{}", answer.text());
    }
    let admin = scene.admin.1.token.expose();
    check(functions, sign_up(), admin, 201, "an admin").await;

    let scene = Scene::start(AuthMode::Off).await;
    let functions = scene.sandbox.addresses.functions;
    check(functions, sign_up(), "", 201, "the node's user").await;
}
