//! Calls that take seconds, which the paused clock skips.

use std::time::Duration;

use reqwest::{Method, Response};
use serde_json::{Value, json};
use test_servers::wait::until;

use super::cluster::{Client, Cluster};
use super::runtime::START_MS;

const FUNCTIONS: &str = "spaces/default/functions";

/// How long a change may take to reach all nodes.
const SPREAD: Duration = Duration::from_secs(10);

#[cfg(feature = "http")]
#[tokio::test(start_paused = true)]
async fn webhook_times_out_after_five_seconds() {
    let mut cluster = Cluster::new(super::NODE_MEMORY_MB, false);
    cluster.start_node(0).await;
    let client = cluster.client(0);
    // The kernel accepts the connection, and nothing responds.
    let webhook = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", webhook.local_addr().unwrap());
    let function = json!({"functionId": "hook", "type": "http", "provider": {"url": url}});
    send(&client, Method::POST, FUNCTIONS, function).await;
    let route = json!({"event": "http", "method": "GET", "path": "/a", "functionId": "hook"});
    send(&client, Method::POST, "spaces/default/subscriptions", route).await;

    let began = tokio::time::Instant::now();
    let response = client.visit("localhost", "/a").send().await.unwrap();
    let elapsed = began.elapsed();

    assert_eq!(response.status(), 500, "{response:?}");
    let error = header(&response, "x-hearth-error").unwrap();
    assert_eq!(error.split(';').next(), Some("deadline_exceeded"));
    let five = Duration::from_secs(5)..Duration::from_secs(6);
    assert!(five.contains(&elapsed), "{elapsed:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn running_call_completes_while_alias_changes() {
    let mut cluster = Cluster::start().await;
    cluster.start_node(2).await;
    let nodes = [0, 1, 2].map(|node| cluster.client(node));
    let function = format!("{FUNCTIONS}/sleep");
    let versions = format!("{function}/versions");
    send(&nodes[0], Method::POST, FUNCTIONS, sleep_function("one")).await;
    let published = send(&nodes[1], Method::POST, &versions, json!({})).await;
    assert_eq!(published["version"], 1);
    send(&nodes[2], Method::PUT, &function, sleep_function("two")).await;
    let published = send(&nodes[0], Method::POST, &versions, json!({})).await;
    assert_eq!(published["version"], 2);
    move_alias(&nodes[0], 1, &nodes).await;

    let change = async {
        until("the call runs", SPREAD, || has_call_in_flight(&nodes[1])).await;
        move_alias(&nodes[2], 2, &nodes).await;
        // Even the version can be deleted: its running calls complete.
        let delete = nodes[0].config(Method::DELETE, &format!("{versions}/1"));
        assert_eq!(delete.send().await.unwrap().status(), 204);
        assert!(has_call_in_flight(&nodes[1]).await);
    };
    let (response, ()) = tokio::join!(call_alias(&nodes[1], 8_000), change);

    assert_eq!(response.status(), 200, "{response:?}");
    assert_eq!(header(&response, "x-hearth-version"), Some("1"));
    cluster.stop().await;
}

fn sleep_function(build: &str) -> Value {
    json!({
        "functionId": "sleep",
        "type": "container",
        "provider": {"image": "app", "env": {"BUILD": build, START_MS: "300"}},
        "limits": {"concurrency": 16},
    })
}

/// Points the alias at a version, and waits until all nodes run that version for it.
async fn move_alias(client: &Client, version: u32, nodes: &[Client]) {
    let path = format!("{FUNCTIONS}/sleep/aliases/prod");
    send(client, Method::PUT, &path, json!({"version": version})).await;
    let expected = version.to_string();
    for node in nodes {
        until("the alias runs the version", SPREAD, || async {
            let response = call_alias(node, 0).await;
            response.status() == 200 && header(&response, "x-hearth-version") == Some(&expected)
        })
        .await;
    }
}

async fn call_alias(client: &Client, duration_ms: u32) -> Response {
    let payload = json!({"id": "call", "ms": duration_ms});
    let response = client.invoke_with("default", "sleep:prod", &payload).await;
    response.unwrap()
}

/// Asks the node n1 about its own calls.
async fn has_call_in_flight(n1: &Client) -> bool {
    let cluster = n1.admin(Method::GET, "cluster", None).await.unwrap();
    let cluster: protocol::api::Cluster = serde_json::from_value(cluster).unwrap();
    let mut nodes = cluster.nodes.iter();
    nodes.any(|node| node.name == "n1" && node.in_flight > 0)
}

async fn send(client: &Client, method: Method, path: &str, body: Value) -> Value {
    client.admin(method, path, Some(body)).await.unwrap()
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}
