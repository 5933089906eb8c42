//! What the change service promises about checks, disconnects and concurrent changes.

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::deployment::{Deployment, get};
use super::*;
use crate::node::tests::cluster::Client;
use crate::node::tests::runtime::{BROKEN_BUILD, START_MS};

const FUNCTION: &str = "slow-start";
const PATH: &str = "spaces/default/functions/slow-start";

/// Starts two nodes. The first runs a function that takes 20 s to start, and the client talks to the second.
async fn start(event: Event) -> (Box<Cluster>, Client) {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
    cluster.start_node(0).await;
    let workloads = [Workload::SlowStart];
    let created = Deployment::create(&cluster.client(0), event, &workloads).await;
    created.unwrap();
    cluster.start_node(1).await;
    let client = cluster.client(1);
    (cluster, client)
}

fn record(build: &str) -> Value {
    Workload::SlowStart.record(build)
}

fn put(client: &Client, query: &str, body: &Value) -> RequestBuilder {
    client
        .config(Method::PUT, &format!("{PATH}{query}"))
        .json(body)
}

fn deploy(client: &Client, id: &str, function: &Value, check: &Value) -> RequestBuilder {
    let path = format!("spaces/default/functions/{id}/deploy");
    let body = json!({"function": function, "check": check});
    client.config(Method::POST, &path).json(&body)
}

async fn send(request: RequestBuilder) -> (u16, Value) {
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

async fn running(client: &Client) -> String {
    get(client, FUNCTION, "/sleep/1").await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn plain_update_is_checked_and_outlives_its_client() {
    let (_cluster, client) = start(Event::Update).await;
    // The record is larger than most requests between nodes may be.
    let mut large = record(BROKEN_BUILD);
    for number in 0..20 {
        large["provider"]["env"][format!("PART_{number}")] = json!("x".repeat(3500));
    }
    let (status, error) = send(put(&client, "", &large)).await;
    assert_eq!(status, 502, "{error}");

    let impatient = put(&client, "", &record("v2")).timeout(Duration::from_secs(5));
    assert!(impatient.send().await.unwrap_err().is_timeout());
    assert_eq!(running(&client).await, "v1 old");
    sleep(Duration::from_secs(25)).await;

    let began = Instant::now();
    assert_eq!(running(&client).await, "v2 old");
    assert!(began.elapsed() < Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn slow_change_survives_a_pause_and_a_repetition_but_overwrites_no_other_change() {
    let (_cluster, client) = start(Event::Update).await;
    let pause = client.config(Method::POST, &format!("{PATH}/pause"));
    for (build, meanwhile, expected, in_service) in [
        ("v2", pause, 200, "v2 old"),
        ("v3", put(&client, "", &record("v3")), 200, "v3 old"),
        (
            "v4",
            put(&client, "?graceful=false", &record("v5")),
            409,
            "v5 old",
        ),
    ] {
        let other = async {
            sleep(Duration::from_secs(5)).await;
            send(meanwhile).await.0
        };
        let slow = send(put(&client, "", &record(build)));

        let ((status, body), other) = tokio::join!(slow, other);

        assert_eq!((status, other), (expected, 200), "{build}: {body}");
        assert_eq!(running(&client).await, in_service);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_alias_switch_overwrites_no_other_change() {
    let (cluster, client) = start(Event::AliasSwitch).await;
    let switch = |version: u32| put(&client, "/aliases/live", &json!({"version": version}));
    let started = cluster.instances.started();
    assert_eq!(send(switch(2).header("if-match", "\"1\"")).await.0, 412);
    assert_eq!(cluster.instances.started(), started);

    let other = async {
        sleep(Duration::from_secs(5)).await;
        let described = json!({"version": 1, "description": "stays"});
        send(put(&client, "/aliases/live", &described)).await.0
    };
    let ((status, error), other) = tokio::join!(send(switch(2)), other);

    assert_eq!((status, other), (409, 200), "{error}");
    assert_eq!(running(&client).await, "v1 old");
}

#[tokio::test(start_paused = true)]
async fn deploy_checks_the_standby_instance_on_a_peer_for_as_long_as_that_takes() {
    let (cluster, client) = start(Event::Update).await;
    let started = cluster.instances.started();
    // The check outlasts the time for which an instance is kept without a request.
    let check = json!({"invoke": {"id": "check", "ms": 30_000}});

    let (status, body) = send(deploy(&client, FUNCTION, &record("v2"), &check)).await;

    assert_eq!(status, 200, "{body}");
    assert_eq!(body["check"]["result"], "v2 old");
    assert_eq!(body["check"]["node"], "n0");
    assert_eq!(running(&client).await, "v2 old");
    assert_eq!(cluster.instances.started(), started + 1);

    let crash = json!({"invoke": {"id": "check", "ms": 1, "crashes": true}});
    let request = deploy(&client, FUNCTION, &record("v3"), &crash);
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), 502);
    assert_eq!(response.headers()["x-hearth-reason"], "check_failed");
    assert_eq!(running(&client).await, "v2 old");
}

#[tokio::test(start_paused = true)]
async fn function_without_instances_is_checked_only_by_a_deploy() {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
    cluster.start_node(0).await;
    let client = cluster.client(0);
    let broken = |start_ms: &str| {
        let env = json!({"BUILD": BROKEN_BUILD, START_MS: start_ms});
        json!({"type": "container", "provider": {"image": "app", "env": env}})
    };
    let starts = json!("starts");

    let (status, body) = send(deploy(&client, FUNCTION, &broken("1"), &starts)).await;
    assert_eq!(status, 201, "{body}");
    let error = body["check"]["error"].as_str().unwrap();
    assert!(error.contains("the program crashed"), "{error}");

    let (status, body) = send(deploy(&client, FUNCTION, &broken("2"), &starts)).await;
    assert_eq!(status, 502, "{body}");

    let started = cluster.instances.started();
    assert_eq!(send(put(&client, "", &broken("3"))).await.0, 200);
    assert_eq!(cluster.instances.started(), started);
}

#[tokio::test(start_paused = true)]
async fn secret_is_tried_on_more_idle_servers_than_fit_into_memory() {
    let mut cluster = Cluster::new(1024, false);
    cluster.start_node(0).await;
    let client = cluster.client(0);
    let set_secret = |value: &str| {
        let request = client.config(Method::PUT, "spaces/default/secrets/key");
        send(request.json(&json!({"value": value})))
    };
    assert_eq!(set_secret("old").await.0, 201);
    for id in ["a", "b", "c"] {
        let mut server = record("v1");
        server["functionId"] = json!(id);
        server["health"] = json!("/up");
        let created = client.admin(Method::POST, "spaces/default/functions", Some(server));
        created.await.unwrap();
    }

    let (status, body) = set_secret("new").await;

    assert_eq!(status, 200, "{body}");
    assert_eq!(cluster.instances.started(), 3);
}
