//! Many functions and subscriptions, on nodes with a real etcd: they work like a few.

use std::time::Duration;

use cluster_tests::{Node, NodeOptions, Reaction, Record, Sandbox, Webhook, many, until};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

/// Bytes of a large record that etcd accepts; it refuses those of more than 1.5 MiB.
const LARGE: usize = 1_000_000;

/// How long a starting node may take to read all records from the store, with a test build on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn heavy_five_hundred_functions_and_subscriptions_are_served() {
    behaves_with(500, Duration::from_millis(500)).await;
}

/// Each change rebuilds the index of its method, which takes a test build ten times as long as a release build; `make bench`
/// limits the latter to 50 ms.
#[tokio::test(flavor = "multi_thread")]
async fn long_ten_thousand_functions_and_subscriptions_are_served() {
    behaves_with(10_000, Duration::from_secs(5)).await;
}

/// The records are larger in total than one response of etcd that a node accepts.
#[tokio::test(flavor = "multi_thread")]
async fn long_node_starts_with_large_total_of_records() {
    let sandbox = Sandbox::processes(1).await;
    let node = sandbox.node(0);
    let path = "/v1/spaces/default/functions";
    let create = async |id: &str, bytes: usize| {
        let data = "x".repeat(bytes);
        let record = Record::command(id, ["cat"]).env("DATA", &data);
        node.config(Method::POST, path, Some(&sandbox.record(&record)))
            .await
    };
    for number in 0..70 {
        let made = create(&format!("large-{number}"), LARGE).await;
        assert_eq!(made.status, 201, "{}", made.summary());
    }
    let refused = create("larger", 2 * LARGE).await;
    let outcome = (refused.status, refused.error.as_deref());
    assert_eq!(
        outcome,
        (413, Some("payload_too_large")),
        "{}",
        refused.summary()
    );

    let new = sandbox.add_node(NodeOptions::default());
    new.wait_ready(READY_WITHIN * 3).await;
    assert!(new.knows("large-0").await && new.knows("large-69").await);
}

/// `served_within` is how soon after a change every node must apply it.
async fn behaves_with(count: usize, served_within: Duration) {
    let sandbox = Sandbox::processes(2).await;
    let hook = Webhook::start(Reaction::Answer(r#"{"body": "ran"}"#)).await;
    let nodes = sandbox.nodes();
    many::create(&sandbox, count, hook.url()).await;
    wait_applied(&sandbox, &hook).await;
    for node in &nodes {
        all_is_served(node, count, &hook).await;
    }

    let restarted = &nodes[1];
    restarted.kill9();
    restarted.restart();
    restarted.wait_ready(READY_WITHIN).await;
    all_is_served(restarted, count, &hook).await;

    // A path that conflicts with one of the many is refused, and a new one is served promptly.
    let conflict = json!({"event": "http", "functionId": "function-0", "method": "GET", "path": "/resource-0/:other"});
    let refused = nodes[0]
        .config(
            Method::POST,
            "/v1/spaces/default/subscriptions",
            Some(&conflict),
        )
        .await;
    assert_eq!(refused.status, 400, "{refused:?}");
    assert!(
        refused.body.contains("Subscription path conflict"),
        "{refused:?}"
    );
    let more =
        json!({"event": "http", "functionId": "function-0", "method": "GET", "path": "/more"});
    let id = nodes[0].subscribe(&more).await;
    all_answer(&nodes, "/more", 200, served_within).await;
    nodes[1].unsubscribe(&id).await;
    all_answer(&nodes, "/more", 404, served_within).await;
}

/// Waits until every node's registry has the stored records. Lists do not show that, since they come from the store. A node applies
/// the records of a kind in order, and answers a change after applying it.
async fn wait_applied(sandbox: &Sandbox, hook: &Webhook) {
    sandbox.register(&Record::http("marker", hook.url())).await;
    let marker = json!({"event": "marker", "functionId": "marker"});
    for node in sandbox.nodes() {
        let id = node.subscribe(&marker).await;
        node.unsubscribe(&id).await;
    }
    sandbox.node(0).delete("marker").await;
}

/// Checks that the lists are complete, that the first and last route are served and unknown ones are not, and that an event
/// reaches its ten subscribers.
async fn all_is_served(node: &Node, count: usize, hook: &Webhook) {
    for kind in ["functions", "subscriptions"] {
        until(
            &format!("{} has all {kind}", node.name()),
            READY_WITHIN,
            || async {
                let listed = node
                    .config(Method::GET, &format!("/v1/spaces/default/{kind}"), None)
                    .await
                    .json();
                listed[kind].as_array().map(Vec::len) == Some(count)
            },
        )
        .await;
    }
    for at in [0, count / 4 * 2, count - 2] {
        let page = node
            .http_event(Method::GET, &format!("/resource-{at}/7"))
            .await;
        assert_eq!((page.status, page.body.as_str()), (200, "ran"), "{page:?}");
    }
    for path in ["/resource-1/7", "/resource-0", "/"] {
        assert_eq!(
            node.http_event(Method::GET, path).await.status,
            404,
            "{path}"
        );
    }
    let emitted = node
        .emit(&format!("event.{}", (count - 1) / 20), &json!(1))
        .await;
    assert_eq!(emitted.status, 202, "{emitted:?}");
    let id = emitted.invocation.expect("an answer has an id");
    until(
        "each of its ten subscribers is called",
        READY_WITHIN,
        || async { hook.ids().get(&id) == Some(&10) },
    )
    .await;
}

async fn all_answer(nodes: &[Node], path: &str, status: u16, within: Duration) {
    let answers = async |node: &Node| {
        let what = format!("{} answers {path} with {status}", node.name());
        until(&what, within, || async {
            node.http_event(Method::GET, path).await.status == status
        })
        .await;
    };
    join_all(nodes.iter().map(answers)).await;
}
