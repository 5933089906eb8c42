use std::time::Duration;

use bytes::Bytes;
use cluster::membership::scripted::member;
use cluster::membership::{LocalState, Member};
use cluster::peer::scripted::Step as PeerStep;
use protocol::{Generation, InstanceKey};
use providers::Error as ProviderError;
use providers::fake::FakeProvider;
use serde_json::json;
use store::Store as _;

use super::*;
use crate::fixtures::{TestNode, node_id, until};

mod abandoned;
mod declining;
mod function_log;
mod joining;
mod neighbours;
mod remote;
mod request_streams;
mod secrets;
mod serving;
mod spreading;
mod starts;
mod stopped_jobs;
mod streams;
mod timeouts;
mod waiting;

type Outcome = Result<CompletedInvocation, Box<FailedInvocation>>;

fn called_peers(node: &TestNode) -> Vec<String> {
    node.peers
        .calls()
        .iter()
        .map(|call| call.peer.to_string())
        .collect()
}

fn failure(outcome: Outcome) -> Failure {
    outcome.expect_err("it should have failed").failure
}

/// A peer without capacity for a start, so that it is only called for its free slots.
fn full(name: &str, hints: &[(InstanceKey, u32, u32)]) -> Member {
    let member = member(name, hints);
    let load = cluster::membership::Load {
        instances: 100,
        ..member.state.load
    };
    Member {
        state: LocalState {
            load,
            ..member.state.clone()
        },
        ..member
    }
}

fn busy() -> PeerStep {
    PeerStep::fail(refusal(
        ErrorCode::FunctionBusy,
        Component::Function,
        "busy",
    ))
}

/// A node that cannot run functions itself.
async fn node_without_provider() -> TestNode {
    let provider = FakeProvider::new(Generation(2));
    provider.make_unavailable();
    TestNode::start_on(provider, |_| {}).await
}

#[tokio::test(start_paused = true)]
async fn cold_call_starts_instance_and_next_call_is_warm() {
    let node = TestNode::start().await;
    node.provider.delay_starts(Duration::from_millis(200));
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    let cold = invoker.invoke(node.request("echo", "one")).await.unwrap();
    assert_eq!(
        (cold.start, &cold.reply.body.expect_whole()[..], &*cold.node),
        (StartKind::Cold, &b"one"[..], "n1")
    );
    assert_eq!(cold.phases.start, Some(200_000));
    let warm = invoker.invoke(node.request("echo", "two")).await.unwrap();
    assert_eq!((warm.start, warm.is_forwarded), (StartKind::Warm, false));
    assert_eq!(node.provider.counts().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn fifty_first_calls_share_one_start() {
    let node = TestNode::start().await;
    node.provider.delay_starts(Duration::from_millis(200));
    node.register("echo", json!({"limits": {"concurrency": 50}}))
        .await;
    let invoker = &node.running.control.invoker;
    let calls = (0..50).map(|_| invoker.invoke(node.request("echo", "one")));
    let outcomes = futures_util::future::join_all(calls).await;
    assert!(outcomes.iter().all(Result::is_ok));
    assert_eq!(node.provider.counts().starts, 1);
    assert_eq!(invoker.parts.in_flight.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn free_local_slot_is_preferred_to_peer() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "one")).await.unwrap();
    node.set_members([member("n2", &[(key, 9, 9)])]).await;
    let warm = invoker.invoke(node.request("echo", "two")).await.unwrap();
    assert!(!warm.is_forwarded);
    assert!(called_peers(&node).is_empty());
}

#[tokio::test(start_paused = true)]
async fn free_peer_slot_is_preferred_to_local_start() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    node.peers
        .script(&node_id("n2"), [PeerStep::reply("from n2")]);
    let outcome = node
        .running
        .control
        .invoker
        .invoke(node.request("echo", "one"))
        .await
        .unwrap();
    assert_eq!(
        (
            &outcome.reply.body.expect_whole()[..],
            outcome.is_forwarded,
            &*outcome.node
        ),
        (&b"from n2"[..], true, "n2")
    );
    assert_eq!(node.provider.counts().starts, 0);
    let call = node.peers.calls().remove(0);
    assert!(!call.head.may_start, "it may only take the free slot");
    // The reply says that no slot is left there.
    node.running
        .control
        .invoker
        .invoke(node.request("echo", "two"))
        .await
        .unwrap();
    assert_eq!(
        node.provider.counts().starts + u32::from(node.peers.calls().len() > 1),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn refused_call_tries_two_more_peers_then_runs_locally() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let names = ["n2", "n3", "n4", "n5", "n6"];
    node.set_members(names.map(|name| full(name, &[(key, 1, 1)])))
        .await;
    for name in names {
        node.peers.script(&node_id(name), [busy()]);
    }
    let outcome = node
        .running
        .control
        .invoker
        .invoke(node.request("echo", "one"))
        .await
        .unwrap();
    assert!(!outcome.is_forwarded);
    let mut peers = called_peers(&node);
    assert_eq!(peers.len(), 3, "the first and two others");
    peers.sort();
    peers.dedup();
    assert_eq!(peers.len(), 3, "no peer is called twice");
}

#[tokio::test(start_paused = true)]
async fn peer_without_free_slot_queues_call_as_last_resort() {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    node.peers
        .script(&node_id("n2"), [busy(), PeerStep::reply("from n2")]);
    let invoker = &node.running.control.invoker;
    let outcome = invoker.invoke(node.request("echo", "one")).await.unwrap();
    assert_eq!(&outcome.reply.body.expect_whole()[..], b"from n2");
    let may_start: Vec<_> = (node.peers.calls().iter())
        .map(|call| call.head.may_start)
        .collect();
    assert_eq!(may_start, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn last_peer_failure_is_returned_when_none_is_left() {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
    node.peers.script(&node_id("n2"), [busy(), busy()]);
    let error = failure(
        node.running
            .control
            .invoker
            .invoke(node.request("echo", "one"))
            .await,
    );
    assert_eq!(
        (error.code, error.effect, error.node.as_deref()),
        (ErrorCode::FunctionBusy, Effect::Refused, Some("n2"))
    );
}

#[tokio::test(start_paused = true)]
async fn only_unreachable_peer_is_avoided() {
    let check = async |step: PeerStep, is_usable: bool| {
        let node = TestNode::start().await;
        let key = node.register("echo", json!({})).await;
        node.set_members([full("n2", &[(key, 1, 1)])]).await;
        node.peers.script(&node_id("n2"), [step]);
        node.running
            .control
            .invoker
            .invoke(node.request("echo", "one"))
            .await
            .unwrap();
        let routes = node.running.control.invoker.parts.routes.load();
        assert_eq!(routes.peers[&node_id("n2")].is_usable(), is_usable);
        assert_eq!(routes.peers[&node_id("n2")].health.in_flight(), 0);
    };
    check(PeerStep::Refuse, false).await;
    check(PeerStep::Decline, true).await;
    check(busy(), true).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_call_is_retried_only_if_function_is_idempotent() {
    let node = TestNode::start().await;
    let once = node.register("once", json!({})).await;
    let again = node
        .register("again", json!({"delivery": {"idempotent": true}}))
        .await;
    node.set_members([full("n2", &[(once, 1, 1), (again, 1, 1)])])
        .await;
    node.peers.script(&node_id("n2"), [PeerStep::Interrupt]);
    let invoker = &node.running.control.invoker;
    let error = failure(invoker.invoke(node.request("once", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::Interrupted, Effect::Interrupted)
    );
    assert_eq!(node.provider.counts().starts, 0);
    assert!(invoker.invoke(node.request("again", "")).await.is_ok());
    assert_eq!(called_peers(&node).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_an_interruption_does_not_hide_it() {
    let node = TestNode::start().await;
    let key = node
        .register("echo", json!({"delivery": {"idempotent": true}}))
        .await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
    node.peers.script(&node_id("n2"), [PeerStep::Interrupt]);
    node.provider.fail_next_start(ProviderError::StartFailed {
        why: "exit code 1".into(),
    });
    let error = failure(
        node.running
            .control
            .invoker
            .invoke(node.request("echo", ""))
            .await,
    );
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::StartFailed, Effect::Interrupted)
    );
}

#[tokio::test(start_paused = true)]
async fn function_deleted_after_interruption_reports_interrupted() {
    let node = TestNode::start().await;
    node.register("echo", json!({"delivery": {"idempotent": true}}))
        .await;
    node.provider.delay_runs(Duration::from_secs(2));
    node.provider.fail_next_run(ProviderError::Interrupted {
        why: "reset".into(),
    });
    let deletion = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        node.store
            .delete("functions/default/echo", None)
            .await
            .unwrap();
    };
    let invoker = &node.running.control.invoker;
    let (outcome, ()) = tokio::join!(invoker.invoke(node.request("echo", "")), deletion);
    let error = failure(outcome);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::FunctionNotFound, Effect::Interrupted)
    );
}

#[tokio::test(start_paused = true)]
async fn interrupted_stdio_run_is_retried_if_function_is_idempotent() {
    let node = TestNode::start().await;
    let provider = json!({"command": ["run"], "contract": "stdio"});
    node.register("once", json!({"provider": provider})).await;
    node.register(
        "again",
        json!({"provider": provider, "delivery": {"idempotent": true}}),
    )
    .await;
    let interrupt = || {
        node.provider.fail_next_run(ProviderError::Interrupted {
            why: "removed".into(),
        });
    };
    let invoker = &node.running.control.invoker;
    interrupt();
    let error = failure(invoker.invoke(node.request("once", "")).await);
    assert_eq!(error.code, ErrorCode::Interrupted);
    interrupt();
    assert!(invoker.invoke(node.request("again", "")).await.is_ok());
    assert_eq!(node.provider.counts().invocations, 3);
}

#[tokio::test(start_paused = true)]
async fn call_that_did_not_reach_dead_instance_gets_another() {
    let node = TestNode::start().await;
    node.register("echo", json!({"scaling": {"max": 10}})).await;
    let invoker = &node.running.control.invoker;
    node.provider.delay_runs(Duration::from_millis(50));
    let calls = (0..8).map(|_| invoker.invoke(node.request("echo", "")));
    futures_util::future::join_all(calls).await;
    let starts = node.provider.counts().starts;
    for _ in 0..starts {
        node.provider.fail_next_run(ProviderError::Unreachable {
            why: "gone".into(),
            retry_after_ms: None,
        });
    }
    assert!(starts > 3 && invoker.invoke(node.request("echo", "")).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn call_that_crashed_function_is_not_retried() {
    let node = TestNode::start().await;
    node.register("echo", json!({"delivery": {"idempotent": true}}))
        .await;
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await.unwrap();
    let first = node.provider.up();
    node.provider.fail_next_run(ProviderError::Died {
        why: "exit code 1".into(),
    });
    let error = failure(invoker.invoke(node.request("echo", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::FunctionFailed, Effect::Finished)
    );
    assert_eq!(node.provider.counts().invocations, 2);
    invoker.invoke(node.request("echo", "")).await.unwrap();
    assert_ne!(node.provider.up(), first);
}

#[tokio::test(start_paused = true)]
async fn interrupted_local_run_recycles_its_instance() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await.unwrap();
    let first = node.provider.up();
    node.provider.fail_next_run(ProviderError::Interrupted {
        why: "reset".into(),
    });
    let error = failure(invoker.invoke(node.request("echo", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::Interrupted, Effect::Interrupted)
    );
    until("the instance is gone", || node.provider.up().is_empty()).await;
    invoker.invoke(node.request("echo", "")).await.unwrap();
    assert_ne!(node.provider.up(), first);
    node.provider.fail_next_run(ProviderError::Failed {
        answered: None,
        why: "status 500".into(),
    });
    let error = failure(invoker.invoke(node.request("echo", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::FunctionFailed, Effect::Finished)
    );
    assert_eq!(
        invoker
            .invoke(node.request("echo", ""))
            .await
            .unwrap()
            .start,
        StartKind::Warm
    );
}

#[tokio::test(start_paused = true)]
async fn time_spent_waiting_does_not_reduce_function_timeout() {
    let node =
        TestNode::start_with(|settings| settings.node.start_timeout = Duration::from_secs(3)).await;
    node.register(
        "echo",
        json!({"limits": {"timeoutMs": 60_000}, "scaling": {"max": 1}}),
    )
    .await;
    let invoker = &node.running.control.invoker;
    node.provider.delay_runs(Duration::from_secs(30));
    let begun = Instant::now();
    let (first, second) = tokio::join!(
        invoker.invoke(node.request("echo", "")),
        invoker.invoke(node.request("echo", ""))
    );
    assert_ne!(first.is_ok(), second.is_ok(), "one ran for half a minute");
    let error = failure(if first.is_err() { first } else { second });
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::FunctionBusy, Effect::Refused)
    );
    assert!(begun.elapsed() < Duration::from_secs(31));
}

#[tokio::test(start_paused = true)]
async fn silent_peer_delays_call_at_most_until_deadline() {
    let node =
        TestNode::start_with(|settings| settings.node.start_timeout = Duration::from_secs(2)).await;
    let key = node
        .register("echo", json!({"limits": {"timeoutMs": 1000}}))
        .await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
    node.peers.script(&node_id("n2"), [PeerStep::Hang]);
    let begun = Instant::now();
    let error = failure(
        node.running
            .control
            .invoker
            .invoke(node.request("echo", ""))
            .await,
    );
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::DeadlineExceeded, Effect::Interrupted)
    );
    assert_eq!(begun.elapsed().as_millis() / 10, 300);
}

#[tokio::test(start_paused = true)]
async fn function_not_found_requires_loaded_registry() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    assert_eq!(
        failure(invoker.invoke(node.request("other", "")).await).code,
        ErrorCode::FunctionNotFound
    );
    let empty = catalog::snapshot::Publisher::new(Registry::default());
    let loading = Invoker::new(parts_with(invoker, empty.reader()));
    let error = failure(loading.invoke(node.request("echo", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::StoreUnavailable, Effect::Refused)
    );
}

fn parts_with(invoker: &Invoker, registry: Reader<Registry>) -> InvokerArgs {
    let parts = &invoker.parts;
    InvokerArgs {
        stream_grace: Duration::from_secs(10),
        node_id: parts.node_id.clone(),
        node_name: Arc::clone(&parts.node_name),
        registry,
        pools: parts.pools.clone(),
        routes: parts.routes.clone(),
        launchers: parts.launchers.clone(),
        secrets: parts.secrets.clone(),
        volumes: parts.volumes.clone(),
        site_reader: parts.site_reader.clone(),
        remotes: RemoteProviders::default(),
        client: Arc::clone(&parts.client),
        peers: parts.peers.clone(),
        start_timeout: parts.start_timeout,
        refusals_max: parts.refusals_max,
        quotas: None,
        in_flight: InFlight::default(),
        calls: Arc::clone(&parts.calls),
        forwarded_calls: Arc::clone(&parts.forwarded_calls),
        outputs: parts.outputs.clone(),
        is_draining: Arc::default(),
        joined_by: None,
        propagate: None,
        tasks: parts.tasks.clone(),
    }
}

#[tokio::test(start_paused = true)]
async fn payload_over_function_limit_is_refused() {
    let node = TestNode::start().await;
    node.register("echo", json!({"limits": {"bodyBytes": 4}}))
        .await;
    let invoker = &node.running.control.invoker;
    assert!(invoker.invoke(node.request("echo", "1234")).await.is_ok());
    let error = failure(invoker.invoke(node.request("echo", "12345")).await);
    assert_eq!(error.code, ErrorCode::PayloadTooLarge);
    assert_eq!(node.provider.counts().invocations, 1);
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_run_on_updated_function() {
    let node = TestNode::start().await;
    node.provider.delay_starts(Duration::from_secs(2));
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    let update = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        node.register("echo", json!({"limits": {"memoryMb": 64}}))
            .await
    };
    let (outcome, key) = tokio::join!(invoker.invoke(node.request("echo", "")), update);
    assert!(outcome.is_ok());
    until("the old version is gone", || node.provider.up().len() == 1).await;
    let pools = invoker.parts.pools.get();
    assert_eq!(pools.get(key).unwrap().instances(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_forward_that_is_dropped_is_no_longer_counted() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
    node.peers.script(&node_id("n2"), [PeerStep::Hang]);
    let invoker = &node.running.control.invoker;
    let call = invoker.invoke(node.request("echo", ""));
    assert!(
        tokio::time::timeout(Duration::from_millis(100), call)
            .await
            .is_err()
    );
    let peer = Arc::clone(&invoker.parts.routes.load().peers[&node_id("n2")]);
    assert_eq!((peer.health.in_flight(), node.peers.dropped()), (0, 1));
    assert_eq!(
        peer.slots(key).unwrap().counts().free,
        0,
        "it may still run there"
    );
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(peer.slots(key).unwrap().counts().free, 1);
}
