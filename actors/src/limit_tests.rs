//! Workloads that exceed a timeout or a cap with default settings. cluster-tests/timeouts.md lists the limits.

use std::time::Duration;

use cluster::membership::scripted::member;
use protocol::{Component, Effect, ErrorCode, Failure, InstanceKey};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::fixtures::{TestNode, function, node_id, until};
use crate::invoker::CompletedInvocation;

mod calls;
mod changes;
mod jobs;
mod starts;
mod volumes;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Asserts that the `limit` has passed since `begun`, and at most a sweep of the executor more.
#[track_caller]
fn assert_took(begun: Instant, limit: Duration) {
    let took = begun.elapsed();
    assert!(
        (limit..=limit + seconds(1)).contains(&took),
        "it took {took:?}, expected {limit:?}"
    );
}

async fn call(node: &TestNode, id: &str) -> Result<CompletedInvocation, Failure> {
    let outcome = node.running.control.invoker.invoke(node.request(id, ""));
    outcome.await.map_err(|failed| failed.failure)
}

/// Registers a function with these fields, and starts an instance that stays while it is idle.
async fn warm(node: &TestNode, id: &str, mut fields: Value) -> InstanceKey {
    fields["scaling"] = json!({"idleSeconds": 3600});
    let key = node.register(id, fields).await;
    call(node, id).await.unwrap();
    key
}

/// Adds the peer `n2`, which passes probes and has no instances.
async fn add_peer(node: &TestNode) {
    node.peers.script(&node_id("n2"), []);
    node.set_members([member("n2", &[])]).await;
}
