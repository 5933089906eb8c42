//! SIGTERM, or an admin, drains a node: nothing that was admitted fails.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::node::hearth;
use cluster_tests::{Load, Node, Reaction, Record, Sandbox, Targets, Webhook, until};
use futures_util::future::{self, join};
use parking_lot::Mutex;
use serde_json::json;

/// How long a drain may take with short calls in flight: the delay, the calls, the instances' grace.
const DRAINED: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn heavy_rolling_restart_fails_no_request() {
    let sandbox = Sandbox::processes(3).await;
    let record = Record::process("sleep", "sleep").concurrency(16);
    sandbox.register_warm(&record, json!({ "ms": 1 })).await;

    let load = Load::start(
        Targets::Balanced(sandbox.nodes()),
        8,
        "sleep",
        |_| json!({ "ms": 20 }),
    );
    load.more_successes(50, Duration::from_secs(20)).await;
    for node in sandbox.nodes() {
        node.term();
        let status = node.exited(DRAINED).await;
        assert!(status.success(), "{} ended with {status}", node.name());
        load.more(50, Duration::from_secs(20)).await;
        node.restart();
        sandbox.wait_settled().await;
        load.more(50, Duration::from_secs(20)).await;
    }

    assert_all_ok(&load.stop().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_node_finishes_requests_and_is_not_ready() {
    let sandbox = Sandbox::processes(2).await;
    let (_, home) = sandbox
        .register_warm(
            &Record::process("sleep", "sleep").max(1),
            json!({ "ms": 1 }),
        )
        .await;
    let peer = sandbox.others(home.name())[0].clone();

    let drain = async {
        until("the call is in flight", Duration::from_secs(10), || async {
            home.in_flight().await > 0
        })
        .await;
        home.term();
        until(
            "it is not ready any more",
            Duration::from_secs(5),
            || async { !home.is_ready().await },
        )
        .await;
        until("its peer sees it drain", Duration::from_secs(5), || async {
            let cluster = peer.cluster().await;
            let mut nodes = cluster
                .map(|cluster| cluster.nodes)
                .unwrap_or_default()
                .into_iter();
            nodes.any(|node| node.name == home.name() && node.state == "draining")
        })
        .await;
    };
    // A forwarded call, so that the drain has to wait for both the forwarding and the run.
    let (answer, ()) = join(peer.invoke("sleep", json!({ "ms": 3_000 })), drain).await;

    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(answer.node.as_deref(), Some(home.name()), "{answer:?}");
    assert!(home.exited(DRAINED).await.success());
    let after = peer.invoke("sleep", json!({ "ms": 1 })).await;
    assert!(after.is_ok(), "{after:?}");
    assert_eq!(after.node.as_deref(), Some(peer.name()), "{after:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_drained_node_forwards_calls_across_a_restart_until_it_is_undrained() {
    let sandbox = Sandbox::processes(2).await;
    let record = Record::process("sleep", "sleep").concurrency(16);
    let (_, home) = sandbox.register_warm(&record, json!({ "ms": 1 })).await;
    let peer = sandbox.others(home.name())[0].clone();
    // Returns the exit code and all output.
    let run = |words: &[&str]| {
        let mut command = hearth();
        command
            .args(["--api", &peer.config_url(""), "cluster"])
            .args(words);
        let output = command.output().expect("run hearth");
        let printed = [output.stdout, output.stderr].concat();
        (
            output.status.code(),
            String::from_utf8_lossy(&printed).into_owned(),
        )
    };
    let refuses = |words: &[&str], expected: &str| {
        let (code, printed) = run(words);
        assert!(code == Some(1) && printed.contains(expected), "{printed}");
    };
    refuses(&["drain", "nobody"], home.name());
    // The only member of etcd has the host of both nodes.
    refuses(&["drain", home.name()], "would lose etcd's quorum");

    let load = Load::start(
        Targets::Balanced(sandbox.nodes()),
        2,
        "sleep",
        |_| json!({ "ms": 20 }),
    );
    load.more_successes(2, Duration::from_secs(20)).await;
    let (code, printed) = run(&["drain", home.name(), "--force", "--wait", "30s"]);
    assert!(
        code == Some(0) && printed.contains("is drained"),
        "{printed}"
    );
    assert_all_ok(&load.stop().await);
    assert!(!home.is_ready().await);
    assert_eq!(home.instance_ids().await, Ok(Vec::new()));
    let answer = home.invoke("sleep", json!({ "ms": 1 })).await;
    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(answer.node.as_deref(), Some(peer.name()), "{answer:?}");
    refuses(&["drain", peer.name()], "alive and not drained");

    home.restart();
    until("it is drained again", DRAINED, || async {
        let nodes = home.cluster().await.map(|cluster| cluster.nodes);
        let mut nodes = nodes.unwrap_or_default().into_iter();
        nodes.any(|node| node.name == home.name() && node.state == "drained")
    })
    .await;
    assert!(!home.is_ready().await);
    assert_eq!(run(&["undrain", home.name()]).0, Some(0));
    sandbox.wait_settled().await;
}

/// Events that are emitted one after the other, with the responses to their clients.
#[derive(Default)]
struct Emitted {
    next: AtomicU64,
    /// Status 202.
    accepted: Mutex<BTreeSet<u64>>,
    /// Status 503.
    refused: Mutex<BTreeSet<u64>>,
}

impl Emitted {
    /// Emits through a node until it refuses connections.
    async fn emit(&self, node: &Node) {
        loop {
            let number = self.next.fetch_add(1, Ordering::SeqCst);
            let (status, set) = match node.try_emit("tick", &json!(number)).await {
                Ok(answer) if answer.status == 202 => (202, &self.accepted),
                Ok(answer) => (answer.status, &self.refused),
                Err(lost) if lost.is_refused => return,
                // No response, so the result is unknown.
                Err(_) => continue,
            };
            assert!(matches!(status, 202 | 503), "{number}: {status}");
            set.lock().insert(number);
        }
    }

    /// Emits on several connections while the node gets SIGTERM and drains, until it has ended. Returns the first number that was
    /// emitted during the drain.
    async fn emit_while_draining(&self, node: &Node) -> u64 {
        let emits = future::join_all((0..8).map(|_| self.emit(node)));
        let drain = async {
            let what = "events are accepted";
            until(what, DRAINED, || async { self.accepted().len() >= 50 }).await;
            node.term();
            until("it is not ready any more", DRAINED, || async {
                !node.is_ready().await
            })
            .await;
            self.next.load(Ordering::SeqCst)
        };
        let (_, first) = join(emits, drain).await;
        assert!(node.exited(DRAINED).await.success());
        first
    }

    fn accepted(&self) -> BTreeSet<u64> {
        self.accepted.lock().clone()
    }

    /// Waits until all accepted events were delivered and none is queued, and checks that no refused one was delivered.
    async fn came(&self, hook: &Webhook, nodes: &[Node]) {
        let accepted = self.accepted();
        let came = || -> BTreeSet<u64> {
            let envelopes = hook.envelopes();
            let numbers = envelopes.iter().filter_map(|one| one["data"].as_u64());
            numbers.collect()
        };
        let what = format!("all {} accepted events came", accepted.len());
        until(&what, DRAINED * 2, || async {
            came().is_superset(&accepted)
        })
        .await;
        until("nothing waits", DRAINED * 2, || async {
            let waiting = nodes
                .iter()
                .map(|node| node.metric("gateway_events_backlog", ""));
            future::join_all(waiting).await.iter().sum::<f64>() == 0.0
        })
        .await;
        let refused = self.refused.lock();
        assert!(came().is_disjoint(&refused), "{refused:?}");
    }
}

/// Registers a function for the event `tick` that fails until the test changes that, so that accepted events stay queued.
async fn subscribed(sandbox: &Sandbox) -> Webhook {
    let hook = Webhook::start(Reaction::Fail).await;
    sandbox.register(&Record::http("takes", hook.url())).await;
    let subscription = json!({ "event": "tick", "functionId": "takes" });
    sandbox.subscribe(&subscription).await;
    hook
}

/// The client gets a 202 and the event is delivered after the next start, or a 503 and it is not, or no connection.
#[tokio::test(flavor = "multi_thread")]
async fn event_accepted_while_draining_is_kept_on_disk() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let hook = subscribed(&sandbox).await;
    let node = sandbox.node(0);
    let emitted = Emitted::default();
    let first = emitted.emit_while_draining(&node).await;
    let late = emitted.accepted().range(first..).count();
    assert!(late > 0, "it accepts until node.drain_delay is over");
    hook.now(Reaction::Answer(""));
    node.restart();
    node.wait_ready(DRAINED).await;
    emitted.came(&hook, &[node]).await;
}

/// The same with a queue in etcd, from which the other nodes deliver the event.
#[tokio::test(flavor = "multi_thread")]
async fn event_accepted_while_draining_is_delivered_by_others() {
    let sandbox = Sandbox::processes(3).await;
    let hook = subscribed(&sandbox).await;
    let nodes = sandbox.nodes();
    let emitted = Emitted::default();
    let first = emitted.emit_while_draining(&nodes[0]).await;
    let late = emitted.accepted().range(first..).count();
    assert!(late > 0, "it accepts until node.drain_delay is over");
    hook.now(Reaction::Answer(""));
    emitted.came(&hook, &nodes[1..]).await;
}
