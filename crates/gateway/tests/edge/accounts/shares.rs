//! Each user's share of the requests in progress.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::support::eventually;

async fn open(address: SocketAddr, call: Call) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&call.bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn followed_logs_of_one_user_leave_room_for_others() {
    let limits = LimitsSettings {
        config_requests_per_user_max: 2,
        ..LimitsSettings::default()
    };
    let scene = Scene::with_limits(AuthMode::Required, limits).await;
    let sandbox = &scene.sandbox;
    let member = scene.member.1.token.expose();
    let record = r#"{"functionId":"f","type":"http","provider":{"url":"http://a.example/"}}"#;
    let register = with(Call::post("/v1/spaces/team/functions", record), OPERATOR);
    assert_eq!(sandbox.admin(register).await.status, 201);
    let mut followers = Vec::new();
    let admin = scene.admin.1.token.expose();
    for token in [member, member, admin, admin, admin] {
        let follow = Call::get("/v1/spaces/team/functions/f/logs?follow=true");
        let mut stream = open(sandbox.addresses.config, with(follow, token)).await;
        let mut head = [0; 12];
        stream.read_exact(&mut head).await.unwrap();
        assert_eq!(&head, b"HTTP/1.1 200");
        followers.push(stream);
    }
    let list = |space: &str, token| {
        sandbox.admin(with(
            Call::get(&format!("/v1/spaces/{space}/functions")),
            token,
        ))
    };
    let refused = list("team", member).await;
    assert_eq!(refused.status, 429);
    assert!(
        refused
            .text()
            .contains("limits.config_requests_per_user_max")
    );
    let other = list(
        &format!("u-{}", scene.stranger.0.id),
        scene.stranger.1.token.expose(),
    )
    .await;
    assert_eq!(other.status, 200);
    assert!(other.header("content-length").is_some());
    drop(followers);
    let admitted = async { while list("team", member).await.status != 200 {} };
    tokio::time::timeout(PATIENCE, admitted).await.unwrap();
}

#[tokio::test]
async fn hanging_functions_of_two_spaces_leave_room_for_a_third() {
    let limits = LimitsSettings {
        in_flight_max: 32,
        ..LimitsSettings::default()
    };
    let scene = Scene::with_limits(AuthMode::Required, limits).await;
    let sandbox = &scene.sandbox;
    let address = scene.sandbox.addresses.functions;
    sandbox
        .node
        .on_invoke(async |_| std::future::pending().await);
    let mut waiting = Vec::new();
    for ((user, tokens), admitted, refusal) in [
        (&scene.member, 28, 429),
        (&scene.stranger, 3, 429),
        (&scene.admin, 1, 503),
    ] {
        let body = json!({"function_name": "f", "space": format!("u-{}", user.id)});
        let call = || {
            with(
                Call::post("/invoke", body.to_string()),
                tokens.token.expose(),
            )
        };
        for _ in 0..admitted {
            waiting.push(open(address, call()).await);
            eventually("the call", || sandbox.node.calls() == waiting.len()).await;
        }
        assert_eq!(call().send(address).await.status, refusal);
    }
}
