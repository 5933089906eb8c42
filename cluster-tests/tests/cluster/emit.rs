//! Custom events on a cluster: emitted through any node, and delivered to every subscriber, independent of the others.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::{Answer, Reaction, Record, Sandbox, Webhook, api, until};
use reqwest::Method;
use serde_json::json;

/// How long an event may take to reach all its subscribers on a busy machine.
const DELIVERED: Duration = Duration::from_secs(20);

/// Subscribes a function to an event on every node.
async fn subscribe(sandbox: &Sandbox, function: &str, event: &str) {
    let subscription = json!({ "event": event, "functionId": function });
    sandbox.subscribe(&subscription).await;
}

/// Checks that an event was accepted, and returns its id.
fn accepted(answer: &Answer) -> String {
    assert_eq!(
        (answer.status, answer.body.as_str()),
        (202, ""),
        "{answer:?}"
    );
    answer.invocation.clone().unwrap()
}

/// A webhook and a process function, each subscribed once: an event through any node reaches both.
#[tokio::test(flavor = "multi_thread")]
async fn event_emitted_on_any_node_reaches_every_subscriber() {
    let sandbox = Sandbox::processes(3).await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    let seen = sandbox.dir().join("seen");
    // In one write, as several nodes may run it concurrently.
    let script = format!(r#"printf '%s\n' "$(cat)" >> {}"#, seen.display());
    let record = Record::command("keep", ["sh", "-c", &script]).stdio();
    sandbox.register(&record).await;
    subscribe(&sandbox, "hook", "user.created").await;
    subscribe(&sandbox, "keep", "user.*").await;

    let mut sent = Vec::new();
    for (number, node) in sandbox.nodes().iter().enumerate() {
        let answer = node
            .emit("user.created", &json!({ "number": number }))
            .await;
        sent.push(accepted(&answer));
    }
    hook.wait_for_events(3).await;
    let ids: BTreeMap<_, _> = sent.into_iter().map(|id| (id, 1)).collect();
    assert_eq!(hook.ids(), ids, "the ids that were answered, once each");
    // A pooled function gets the data alone, and the rest as attributes.
    until(
        "the process function ran three times",
        DELIVERED,
        || async {
            let text = std::fs::read_to_string(&seen).unwrap_or_default();
            let mut lines: Vec<_> = text.lines().collect();
            lines.sort_unstable();
            lines == [r#"{"number":0}"#, r#"{"number":1}"#, r#"{"number":2}"#]
        },
    )
    .await;
    let node = sandbox.node(0);
    until("the node has counted", DELIVERED, || async {
        node.metric("hearth_deliveries_total", "outcome=\"delivered\"")
            .await
            >= 2.0
    })
    .await;
    let received = node.metric("gateway_events_received_total", "type=\"custom\"");
    let processed = node.metric("gateway_events_processed_total", "type=\"custom\"");
    assert_eq!((received.await, processed.await), (1.0, 1.0));
    assert_eq!(node.metric("gateway_events_backlog", "").await, 0.0);
    let metrics = node.config(Method::GET, "/metrics", None).await.body;
    let first_bucket = r#"gateway_events_custom_processing_seconds_bucket{le="0.00001"}"#;
    assert!(metrics.contains(first_bucket), "{metrics}");
}

/// A hanging and a failing subscriber beside a healthy one: the healthy one gets more events than there are permits, before the
/// first hanging delivery times out.
#[tokio::test(flavor = "multi_thread")]
async fn slow_subscriber_does_not_delay_others() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_QUEUE__BACKEND", "memory")
        .env("HEARTH_QUEUE__PERMITS", "8")
        .start()
        .await;
    let healthy = Webhook::start(Reaction::Answer("")).await;
    let hanging = Webhook::start(Reaction::Hang).await;
    let failing = Webhook::start(Reaction::Fail).await;
    for (id, hook) in [
        ("healthy", &healthy),
        ("hanging", &hanging),
        ("failing", &failing),
    ] {
        let record = Record::http(id, hook.url()).timeout_ms(60_000);
        sandbox.register(&record).await;
        subscribe(&sandbox, id, "tick").await;
    }
    let node = sandbox.node(0);
    for number in 0..100 {
        accepted(&node.emit("tick", &json!(number)).await);
    }
    healthy.wait_for_events(100).await;
    failing.wait_for_events(100).await;
    assert!(healthy.ids().values().all(|times| *times == 1));
    assert!(
        failing.ids().values().all(|times| *times == 1),
        "at most once"
    );
    assert!(hanging.ids().len() <= 2, "a quarter of the permits");
}

/// With default settings, one function runs 75 deliveries at once, and another still gets its events.
#[tokio::test(flavor = "multi_thread")]
async fn busy_subscriber_borrows_idle_permits_and_leaves_a_reserve() {
    let sandbox = Sandbox::builder().nodes(1).start().await;
    let busy = Webhook::start(Reaction::Hang).await;
    let quiet = Webhook::start(Reaction::Answer("")).await;
    for (id, hook) in [("busy", &busy), ("quiet", &quiet)] {
        let record = Record::http(id, hook.url()).timeout_ms(60_000);
        let record = record.limit("concurrent", json!(200));
        sandbox.register(&record).await;
        subscribe(&sandbox, id, id).await;
    }
    let node = sandbox.node(0);
    for number in 0..100 {
        accepted(&node.emit("busy", &json!(number)).await);
    }
    busy.wait_for_events(75).await;
    accepted(&node.emit("quiet", &json!(0)).await);
    quiet.wait_for_events(1).await;
    assert_eq!(busy.ids().len(), 75);
}

/// A draining node delivers accepted events before it stops.
#[tokio::test(flavor = "multi_thread")]
async fn draining_node_delivers_accepted_events() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_QUEUE__BACKEND", "memory")
        .env("HEARTH_QUEUE__PERMITS", "4")
        .start()
        .await;
    let seen = sandbox.dir().join("seen");
    let seen_path = seen.display();
    let script = format!(r#"sleep 0.2; printf '%s\n' "$(cat)" >> {seen_path}"#);
    let slow = Record::command("slow", ["sh", "-c", &script]).stdio();
    sandbox.register(&slow).await;
    subscribe(&sandbox, "slow", "tick").await;
    let node = sandbox.node(0);
    for number in 0..20 {
        accepted(&node.emit("tick", &json!(number)).await);
    }
    node.term();
    let status = node.exited(Duration::from_secs(40)).await;
    assert!(status.success(), "it ended with {status}");
    let text = std::fs::read_to_string(&seen).unwrap();
    let mut numbers: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..20).collect::<Vec<_>>());
}

/// `{"number":7}` in gzip.
const COMPRESSED: [u8; 32] = [
    0x1f, 0x8b, 0x08, 0x00, 0x00, 0x00, 0x00, 0x00, 0x02, 0x03, 0xab, 0x56, 0xca, 0x2b, 0xcd, 0x4d,
    0x4a, 0x2d, 0x52, 0xb2, 0x32, 0xaf, 0x05, 0x00, 0x7c, 0x08, 0x7f, 0x94, 0x0c, 0x00, 0x00, 0x00,
];

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_event_is_delivered_after_a_restart() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let hook = Webhook::start(Reaction::Hang).await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    subscribe(&sandbox, "hook", "tick").await;
    let node = sandbox.node(0);
    let request = node.request(Method::POST, &node.events_url("/"));
    let request = request
        .header("event", "tick")
        .header("content-type", "application/json")
        .header("content-encoding", "gzip");
    let answer = api::send(request.body(COMPRESSED.to_vec())).await.unwrap();
    accepted(&answer);
    hook.wait_for_events(1).await;
    node.kill9();
    hook.now(Reaction::Answer(""));
    node.restart();
    node.wait_ready(DELIVERED).await;
    until("it came again", DELIVERED, || async {
        hook.envelopes().len() >= 2
    })
    .await;
    for envelope in hook.envelopes() {
        assert_eq!(envelope["data"], json!({"number": 7}), "{envelope}");
    }
}
