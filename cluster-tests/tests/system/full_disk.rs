//! A single node whose disk is temporarily full: it reports that, loses nothing, and recovers without a restart.

use std::time::Duration;

use cluster_tests::disk::Disk;
use cluster_tests::{Answer, Node, NodeOptions, Reaction, Record, Sandbox, Webhook, until};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(30);

const FUNCTIONS: &str = "/v1/spaces/default/functions";

async fn register(sandbox: &Sandbox, id: &str, bytes: usize) -> Answer {
    let mut record = sandbox.record(&Record::http(id, "http://127.0.0.1:1/"));
    record["metadata"] = json!({ "note": "x".repeat(bytes) });
    let node = sandbox.node(0);
    node.config(Method::POST, FUNCTIONS, Some(&record)).await
}

async fn records(node: &Node) -> Value {
    node.config(Method::GET, FUNCTIONS, None).await.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_recovers_from_full_disk_without_restart() {
    let disk = Disk::mount(24);
    let options = NodeOptions {
        data_dir: Some(disk.dir().join("data")),
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().embedded().node(options).start().await;
    let node = sandbox.node(0);
    let hook = Webhook::start(Reaction::Answer("")).await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    let subscription = json!({ "event": "tick", "functionId": "hook" });
    sandbox.subscribe(&subscription).await;

    disk.fill();
    let mut stored = 0;
    let refused = loop {
        let answer = register(&sandbox, &format!("large-{stored}"), 100_000).await;
        match answer.status {
            201 => stored += 1,
            _ => break answer,
        }
        assert!(stored < 100, "the store never ran out of space");
    };
    assert_eq!(refused.status, 503, "{refused:?}");
    assert!(refused.body.contains("its disk is full"), "{refused:?}");
    let before = records(&node).await;
    let event = until_refused(&node).await;
    assert!(
        event.body.contains("disk of the data directory is full"),
        "{event:?}"
    );
    let log = node.log();
    assert!(log.contains("changes are refused"), "{log}");

    disk.free();
    until("there is room for a record", WAIT_MAX, || async {
        register(&sandbox, "after", 100_000).await.status == 201
    })
    .await;
    let accepted = Mutex::new(None);
    until("an event is accepted", WAIT_MAX, || async {
        let answer = node.emit("tick", &json!("after")).await;
        let id = answer.invocation.filter(|_| answer.status == 202);
        let is_accepted = id.is_some();
        *accepted.lock() = id;
        is_accepted
    })
    .await;
    let id = accepted.into_inner().unwrap();
    until("it is delivered", WAIT_MAX, || async {
        hook.ids().contains_key(&id)
    })
    .await;
    until("the log says that all is well", WAIT_MAX, || async {
        let log = node.log();
        log.contains("the config store is writable again")
            && log.contains("the journal of the queue is writable again")
    })
    .await;

    let after = records(&node).await;
    let count = |records: &Value| records["functions"].as_array().map_or(0, Vec::len);
    assert_eq!(count(&after), count(&before) + 1);
    node.kill9();
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    assert_eq!(records(&node).await, after);
}

/// Emits events until the space reserved by the journal is used, and one is refused.
async fn until_refused(node: &Node) -> Answer {
    for _ in 0..1_000 {
        let answer = node.emit("tick", &json!("x".repeat(100_000))).await;
        if answer.status != 202 {
            assert_eq!(answer.status, 503, "{answer:?}");
            return answer;
        }
    }
    panic!("the queue never ran out of space");
}
