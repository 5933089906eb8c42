//! Revoked credentials stop working, and streamed responses are aborted when their caller loses access.

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::*;
use crate::events::streams::stream_raw;
use crate::events::{http, subscribe};

async fn open(address: SocketAddr, call: Call, token: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&with(call, token).bytes()).await.unwrap();
    let mut head = [0; 12];
    timeout(PATIENCE, stream.read_exact(&mut head))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&head), "HTTP/1.1 200");
    stream
}

async fn rest(mut stream: TcpStream) -> String {
    let mut rest = String::new();
    // An aborted response may cause a connection reset.
    let _ = timeout(PATIENCE, stream.read_to_string(&mut rest))
        .await
        .unwrap();
    rest
}

#[tokio::test]
async fn password_reset_revokes_keys_unless_the_admin_keeps_them() {
    for (change, revoked, status) in [
        (json!({"password": "a new password"}), 1, 401),
        (
            json!({"password": "a new password", "keepKeys": true}),
            0,
            200,
        ),
    ] {
        let scene = Scene::start(AuthMode::Required).await;
        let config = scene.sandbox.addresses.config;
        let key = scene.key(&[Scope::Read]).await;
        let path = format!("/v1/users/{}", scene.member.0.id);
        let reset = Call::new("PATCH", &path).body(change.to_string());
        let answer = check(config, reset, OPERATOR, 200, "reset").await;
        assert_eq!(answer.json()["revokedKeys"], revoked);
        let list = Call::get("/v1/spaces/team/functions");
        check(config, list, &key, status, "use the key").await;
    }
}

#[tokio::test]
async fn streams_end_with_user_role_membership_and_key() {
    let scene = Scene::start(AuthMode::Required).await;
    let sandbox = &scene.sandbox;
    let accounts = &scene.accounts;
    let ports = scene.sandbox.addresses;
    let record = r#"{"functionId":"f","type":"http","provider":{"url":"http://a.example/"}}"#;
    let register = Call::post("/v1/spaces/default/functions", record);
    check(ports.config, register, OPERATOR, 201, "register").await;
    subscribe(sandbox, &[("default", http("GET", "/s", "raw"))]);
    let mut calls = stream_raw(sandbox, None, 10 * PATIENCE);
    let deleted = user(accounts, "d@example.com").await;
    let default = space("default");
    for (user, _) in [&scene.member, &scene.stranger, &deleted] {
        accounts.join_space(&user.id, &default).await.unwrap();
    }
    let mut staying = Vec::new();
    for token in [scene.member.1.token.expose(), OPERATOR] {
        let stream = open(ports.events, Call::get("/s"), token).await;
        staying.push((stream, calls.recv().await.unwrap()));
    }
    let key = scene.key(&[Scope::Read, Scope::Emit]).await;
    let sessions = [&scene.stranger, &scene.admin, &deleted].map(|user| user.1.token.expose());
    let mut ending = Vec::new();
    for token in sessions.into_iter().chain([key.as_str()]) {
        let follow = Call::get("/v1/spaces/default/functions/f/logs?follow=true");
        ending.push(open(ports.config, follow, token).await);
        ending.push(open(ports.events, Call::get("/s"), token).await);
    }

    let member = &scene.member.0.id;
    let keys = accounts.keys(member).await.unwrap();
    accounts.revoke_key(member, &keys[0].id).await.unwrap();
    accounts
        .leave_space(&scene.stranger.0.id, &default)
        .await
        .unwrap();
    accounts
        .set_role(&scene.admin.0.id, Role::Member)
        .await
        .unwrap();
    accounts.begin_delete(&deleted.0.id).await.unwrap();
    for stream in ending {
        assert!(
            !rest(stream).await.ends_with("\r\n0\r\n\r\n"),
            "it looks complete"
        );
    }
    for (stream, pieces) in staying {
        pieces.send(Ok(Bytes::from("later"))).unwrap();
        drop(pieces);
        assert!(rest(stream).await.contains("later"));
    }
}
