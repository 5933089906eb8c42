//! Custom events of a cluster whose queue is replicated by three NATS servers: how long no event is accepted after one of them
//! dies. The scenario `jetstream-replicas` of `history.rs` checks the deliveries.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::{Node, Reaction, Record, Sandbox, Webhook, eventually, until};
use serde_json::json;
use tokio::time::Instant;

/// How soon after the death of the leader events are accepted again. NATS waits for 4 to 9 s until it elects another one.
const ACCEPTS_AGAIN: Duration = Duration::from_secs(20);

const WAIT_MAX: Duration = Duration::from_mins(1);

/// Three nodes, one function that gets the event `tick`, and the ids of the accepted events.
struct Scene {
    sandbox: Sandbox,
    takes: Webhook,
    accepted: BTreeSet<String>,
}

impl Scene {
    async fn new() -> Self {
        let sandbox = Sandbox::builder().nodes(3).nats_trio().start().await;
        let takes = Webhook::start(Reaction::Answer("")).await;
        sandbox.register(&Record::http("takes", takes.url())).await;
        let subscription = json!({ "event": "tick", "functionId": "takes" });
        sandbox.subscribe(&subscription).await;
        Self {
            sandbox,
            takes,
            accepted: BTreeSet::new(),
        }
    }

    /// Emits through each node until it accepts an event, and returns how long that took in total.
    async fn accepts(&mut self) -> Duration {
        let begun = Instant::now();
        for node in self.sandbox.nodes() {
            let id = eventually("an event is accepted", ACCEPTS_AGAIN, || accept(&node)).await;
            self.accepted.insert(id);
        }
        begun.elapsed()
    }

    /// Waits until each accepted event was delivered.
    async fn delivers(&self) {
        until("all accepted events were delivered", WAIT_MAX, || async {
            let delivered = self.takes.ids();
            self.accepted.iter().all(|id| delivered.contains_key(id))
        })
        .await;
    }
}

/// Emits once, and returns the id of the event, or the reason of the refusal.
async fn accept(node: &Node) -> Result<String, String> {
    let answer = node.try_emit("tick", &json!({})).await;
    match answer {
        Ok(answer) if answer.status == 202 => Ok(answer.invocation.unwrap()),
        Ok(answer) => Err(answer.body),
        Err(error) => Err(format!("{error:?}")),
    }
}

/// Any server can become the leader, also after a restart, and a stopped leader is replaced as soon as a killed one.
#[tokio::test(flavor = "multi_thread")]
async fn long_events_are_accepted_soon_after_stream_leader_died() {
    let mut scene = Scene::new().await;
    scene.accepts().await;
    for way in ["was killed", "was stopped"] {
        let trio = scene.sandbox.trio_mut();
        trio.wait_current(3).await;
        let leader = trio.leader("-held").await;
        match way {
            "was killed" => trio.servers()[leader].kill9(),
            _ => trio.servers()[leader].stop(),
        }
        let took = scene.accepts().await;
        println!("{took:?} after the leader {way} all nodes accept events");
        assert!(took < ACCEPTS_AGAIN, "{took:?} after the leader {way}");
        let server = &mut scene.sandbox.trio_mut().servers_mut()[leader];
        match way {
            "was killed" => server.restart().await,
            _ => server.cont(),
        }
    }
    scene.delivers().await;
}

/// Two of three servers are enough; with fewer no event is accepted, and none is lost.
#[tokio::test(flavor = "multi_thread")]
async fn replicated_events_survive_loss_of_nats_servers() {
    let mut scene = Scene::new().await;
    scene.takes.now(Reaction::Fail);
    scene.accepts().await;
    let trio = scene.sandbox.trio_mut();
    trio.wait_current(3).await;
    let follower = (trio.leader("-held").await + 1) % 3;
    trio.servers()[follower].kill9();
    scene.accepts().await;
    let trio = scene.sandbox.trio_mut();
    for server in trio.servers() {
        server.kill9();
    }
    for node in scene.sandbox.nodes() {
        let refused = node.emit("tick", &json!({})).await;
        assert_eq!(refused.status, 503, "{refused:?}");
        assert_eq!(refused.component.as_deref(), Some("queue"), "{refused:?}");
    }
    for server in scene.sandbox.trio_mut().servers_mut() {
        server.restart().await;
    }
    scene.accepts().await;
    scene.takes.now(Reaction::Answer(""));
    scene.delivers().await;
}
