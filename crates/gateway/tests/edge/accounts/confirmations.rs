//! Changes of users that destroy records or leave no admin.

use super::*;

#[tokio::test]
async fn deleting_a_user_with_records_needs_a_confirmation() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let admin = scene.admin.1.token.expose();
    let (member, tokens) = &scene.member;
    let secret = format!("/v1/spaces/{}/secrets/db", member.id.own_space());
    let set = Call::new("PUT", &secret).body(r#"{"value":"a"}"#);
    check(ports.config, set, admin, 201, "secret").await;

    let user = format!("/v1/users/{}", member.id);
    let delete = |path: &str| Call::new("DELETE", path);
    let rejected = check(ports.config, delete(&user), admin, 409, "unconfirmed").await;
    assert!(
        rejected.text().contains("with 1 secret"),
        "{}",
        rejected.text()
    );
    let own = delete("/api/v1/users/me?confirm=false");
    check(ports.functions, own, tokens.token.expose(), 409, "own").await;
    assert_eq!(
        scene.accounts.user(&member.id).await.unwrap().state,
        member.state
    );

    let confirmed = delete(&format!("{user}?confirm=true"));
    check(ports.config, confirmed, admin, 204, "confirmed").await;
    let empty = delete(&format!("/v1/users/{}", scene.stranger.0.id));
    check(ports.config, empty, admin, 204, "empty space").await;
}

#[tokio::test]
async fn removing_the_last_admin_needs_a_confirmation() {
    let scene = Scene::start(AuthMode::Required).await;
    let ports = scene.sandbox.addresses;
    let (admin, tokens) = &scene.admin;
    let token = tokens.token.expose();
    let user = format!("/v1/users/{}", admin.id);
    let demote = Call::new("PATCH", &user).body(r#"{"role":"member","limits":{"concurrent":9}}"#);
    for call in [demote, Call::new("DELETE", &user)] {
        let rejected = check(ports.config, call, token, 409, "last admin").await;
        assert!(rejected.text().contains("the last admin"));
    }
    let stored = scene.accounts.user(&admin.id).await.unwrap();
    assert_eq!((stored.role, stored.limits), (Role::Admin, admin.limits));

    let second = scene.accounts.set_role(&scene.member.0.id, Role::Admin);
    second.await.unwrap();
    let demote = Call::new("PATCH", &user).body(r#"{"role":"member"}"#);
    check(ports.config, demote, token, 200, "one of two").await;

    // Clients of this API know no confirmation.
    let own = Call::new("DELETE", "/api/v1/users/me");
    check(
        ports.functions,
        own,
        scene.member.1.token.expose(),
        200,
        "own",
    )
    .await;
}

#[tokio::test]
async fn change_of_limits_that_were_read_before_another_change_is_rejected() {
    let scene = Scene::start(AuthMode::Required).await;
    let port = scene.sandbox.addresses.config;
    let token = scene.admin.1.token.expose();
    let user = format!("/v1/users/{}", scene.member.0.id);
    for path in ["/v1/spaces/team", &user] {
        let read = check(port, Call::new("GET", path), token, 200, path).await;
        let tag = read.header("etag").unwrap();
        for (concurrent, status) in [(3, 200), (4, 412)] {
            let body = json!({"limits": {"concurrent": concurrent}}).to_string();
            let change = Call::new("PATCH", path).header("if-match", tag).body(body);
            check(port, change, token, status, path).await;
        }
    }
}
