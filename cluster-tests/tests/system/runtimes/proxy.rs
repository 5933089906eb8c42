//! Connections from outside to a private port, in the frames of `hearth proxy` and in the lines of its version 0.2.

use cluster_tests::Node;
use reqwest::{Method, RequestBuilder, Upgraded};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::support::{Host, WAIT_MAX, builder};

const CONNECT: &str = "/v1/spaces/default/functions/db/connect";
const FIRST_LINE: &str = "{\"port\":7000}\n";
const DATA: u8 = 0;
const EOF: u8 = 1;
const ERROR: u8 = 2;

#[tokio::test(flavor = "multi_thread")]
async fn private_port_is_relayed_while_its_caller_has_access() {
    let host = Host::start_with(builder("native").auth_required().nodes(1)).await;
    let command = ["nc", "-ll", "-p", "7000", "-e", "cat"];
    let provider = json!({"image": host.image(&[]).await, "port": 7000, "command": command});
    host.register("db", json!({"worker": true, "provider": provider}))
        .await;
    let checks = async {
        check_lines(&host.node).await;
        check_half_close(&host.node).await;
        check_invalid_frame(&host.node).await;
        check_access(&host.node).await;
    };
    timeout(WAIT_MAX, Box::pin(checks)).await.unwrap();
}

async fn check_lines(node: &Node) {
    let request = node.request(Method::POST, &node.config_url(CONNECT));
    let request = request.body(format!("{FIRST_LINE}{{\"stdin\":\"aGk=\"}}\n"));
    let response = request.send().await.expect("the node responds");
    assert_eq!(
        response.text().await.expect("the response is complete"),
        "{\"stdout\":\"aGk=\"}\n{\"exit\":{\"code\":0}}\n"
    );
}

async fn check_half_close(node: &Node) {
    let mut tunnel = open(node.request(Method::POST, &node.config_url(CONNECT))).await;
    write(&mut tunnel, b"\0\0\0\0\x02hi\x01\0\0\0\0").await;
    assert_eq!(read_frame(&mut tunnel).await, (DATA, "hi".to_owned()));
    assert_eq!(read_frame(&mut tunnel).await, (EOF, String::new()));
    assert_eq!(tunnel.read(&mut [0]).await.expect("it closes cleanly"), 0);
}

async fn check_invalid_frame(node: &Node) {
    let mut tunnel = open(node.request(Method::POST, &node.config_url(CONNECT))).await;
    write(&mut tunnel, b"\x09\0\0\0\0").await;
    let (kind, text) = read_frame(&mut tunnel).await;
    assert!(kind == ERROR && text.contains("kind 9"), "{text}");
}

async fn check_access(node: &Node) {
    let request = || node.client().post(node.config_url(CONNECT));
    assert_eq!(ask_for_upgrade(request()).await.status(), 401);

    let login = json!({"email": "ada@example.com", "password": "password123"});
    let mut admin = login.clone();
    admin["role"] = json!("admin");
    let user = node.config(Method::POST, "/v1/users", Some(&admin)).await;
    let user = user.json();
    let tokens = node
        .client()
        .post(node.functions_url("/api/v1/users/login"));
    let tokens = tokens.json(&login).send().await.expect("log in");
    let tokens: Value = tokens.json().await.expect("read the tokens");
    let token = tokens["token"].as_str().expect("there is a token");
    let mut tunnel = open(request().bearer_auth(token)).await;

    let id = user["id"].as_str().expect("a user has an ID");
    let path = format!("/v1/users/{id}?confirm=true");
    let demotion = json!({"role": "member"});
    let demoted = node.config(Method::PATCH, &path, Some(&demotion)).await;
    assert_eq!(demoted.status, 200, "{demoted:?}");
    let (kind, text) = read_frame(&mut tunnel).await;
    assert!(kind == ERROR && text.contains("was revoked"), "{text}");
    let rejected = ask_for_upgrade(request().bearer_auth(token)).await;
    assert!(rejected.status().is_client_error(), "{rejected:?}");
}

async fn ask_for_upgrade(request: RequestBuilder) -> reqwest::Response {
    let request = request
        .header("connection", "upgrade")
        .header("upgrade", "hearth-tunnel");
    let response = request.body(FIRST_LINE).send().await;
    response.expect("the node responds")
}

async fn open(request: RequestBuilder) -> Upgraded {
    let response = ask_for_upgrade(request).await;
    assert_eq!(response.status(), 101, "{response:?}");
    response.upgrade().await.expect("the protocol is switched")
}

async fn write(tunnel: &mut Upgraded, frames: &[u8]) {
    tunnel.write_all(frames).await.expect("send frames");
}

/// The kind and the text of the next frame that is not a keep-alive.
async fn read_frame(tunnel: &mut Upgraded) -> (u8, String) {
    loop {
        let kind = tunnel.read_u8().await.expect("read a kind");
        let length = tunnel.read_u32().await.expect("read a length");
        let mut bytes = vec![0; length as usize];
        tunnel.read_exact(&mut bytes).await.expect("read a frame");
        if kind != DATA || length > 0 {
            return (kind, String::from_utf8_lossy(&bytes).into_owned());
        }
    }
}
