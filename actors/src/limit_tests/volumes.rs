//! Calls and connections to a function whose volume is on a node that is down.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, OnceLock};

use cluster::peer::scripted::Step;
use parking_lot::Mutex;
use protocol::DiskId;
use providers::PrivateNames;
use store::Store as _;
use tokio::net::TcpStream;

use super::*;
use crate::private_names::Relay;

/// A node that knows the function `db` with these fields. Its volume is on `n2`, which gossip does not report.
async fn node_without_the_volume(mut fields: Value) -> TestNode {
    let node = TestNode::start().await;
    fields["type"] = json!("container");
    fields["volumes"] = json!({"data": {"path": "/data", "sizeMb": 64}});
    let record = serde_json::to_value(function("db", &fields)).unwrap();
    let volume = json!({
        "space": "default", "name": "data", "functionId": "db", "sizeMb": 64, "nodeId": "n2", "nodeName": "n2",
        "disk": DiskId::random(), "generation": 1, "isInitialized": true, "createdAtMs": 0,
    });
    for (key, value) in [
        ("volumes/default/data", volume),
        ("functions/default/db", record),
    ] {
        let stored = node.store.put(key, value.to_string().into(), None);
        stored.await.unwrap();
    }
    until("the volume is known", || {
        let registry = node.running.control.registry.load();
        registry.iter().any(|db| db.placed_volume().is_some())
    })
    .await;
    node
}

#[tokio::test(start_paused = true)]
async fn call_waits_five_seconds_for_the_node_of_its_volume() {
    let node =
        node_without_the_volume(json!({"provider": {"image": "a", "contract": "http"}})).await;
    let begun = Instant::now();
    let failure = call(&node, "db").await.unwrap_err();
    assert_took(begun, seconds(5));
    assert_eq!(
        (failure.code, failure.effect),
        (ErrorCode::EngineUnavailable, Effect::Refused)
    );
    assert!(
        failure.message.contains("runs only on node n2"),
        "{failure}"
    );

    let restart = async {
        sleep(seconds(4)).await;
        node.peers.script(&node_id("n2"), [Step::reply("rows")]);
        node.set_members([member("n2", &[])]).await;
    };
    let (outcome, ()) = tokio::join!(call(&node, "db"), restart);
    assert!(outcome.unwrap().is_forwarded);
}

#[tokio::test(start_paused = true)]
async fn private_connection_waits_five_seconds_for_the_node_of_its_volume() {
    let fields = json!({"worker": true, "provider": {"image": "a", "ports": [5432]}});
    let node = node_without_the_volume(fields).await;
    let shared = node.running.control.replacements.clone();
    let relay = Relay {
        node_id: shared.node_id,
        node_name: "n1".into(),
        registry: shared.registry,
        pools: shared.pools,
        routes: shared.routes,
        client: Arc::new(node.peers.clone()),
        start_timeout: shared.start_timeout,
        connections_max: 1,
        connections: Arc::default(),
        index: Mutex::default(),
        waker: OnceLock::new(),
    };
    // A blocking connect keeps the paused clock from advancing.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    client.set_nonblocking(true).unwrap();
    let mut client = TcpStream::from_std(client).unwrap();
    let caller = function("web", &json!({}));
    let id = "db".parse().unwrap();

    let begun = Instant::now();
    let relayed = relay.relay(&mut client, &caller, &id, 5432).await;
    assert_took(begun, seconds(5));
    assert_eq!(
        relayed.unwrap_err(),
        "node n2 is unavailable: it has the volume data, and is down"
    );
}
