//! Calls that wait for a slot: how they move, why they are rejected, and what the operator sees.

use protocol::Reason;
use protocol::peer::{InvokeHead, ReplyOutcome};
use tokio::time::{sleep, timeout};

use super::serving::head;
use super::*;

/// A node whose only instance of `echo` is busy for a minute.
async fn busy_node(change: impl FnOnce(&mut config::Settings)) -> (TestNode, InstanceKey) {
    let node = TestNode::start_with(change).await;
    let record = json!({"scaling": {"max": 1}, "limits": {"timeoutMs": 90_000}});
    let key = node.register("echo", record).await;
    node.provider.delay_runs(Duration::from_mins(1));
    let call = node
        .running
        .control
        .invoker
        .invoke(node.request("echo", ""));
    assert!(timeout(Duration::from_secs(1), call).await.is_err());
    (node, key)
}

async fn call(node: &TestNode) -> Outcome {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await
}

/// Makes gossip report a free slot on the peer `n2` in two seconds.
async fn free_a_slot_on_peer(node: &TestNode, key: InstanceKey) {
    node.peers.script(&node_id("n2"), [PeerStep::reply("peer")]);
    sleep(Duration::from_secs(2)).await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
}

#[tokio::test(start_paused = true)]
async fn call_behind_a_long_one_takes_a_slot_that_becomes_free_on_a_peer() {
    let (node, key) = busy_node(|_| {}).await;
    let begun = Instant::now();
    let (outcome, ()) = tokio::join!(call(&node), free_a_slot_on_peer(&node, key));
    assert!(outcome.unwrap().is_forwarded);
    assert!(begun.elapsed() < Duration::from_millis(2_300));
    assert_eq!(node.provider.counts().invocations, 1);
}

#[tokio::test(start_paused = true)]
async fn forwarded_call_is_handed_back_unless_its_sender_has_version_0_2() {
    for (waited_ms, reason) in [(Some(0), Some(Reason::SlotFreeElsewhere)), (None, None)] {
        let (node, key) = busy_node(|_| {}).await;
        let head = InvokeHead {
            may_return: true,
            waited_ms,
            remaining_ms: 100_000,
            ..head(&node, key, true)
        };
        let serve = node.running.control.invoker.serve(head, Bytes::new());
        let ((reply, _), ()) = tokio::join!(serve, free_a_slot_on_peer(&node, key));
        let ReplyOutcome::Failed(failure) = reply.outcome else {
            panic!("the call ran");
        };
        assert_eq!((failure.effect, failure.reason), (Effect::Refused, reason));
        assert!(called_peers(&node).is_empty(), "a second hop");
    }
}

#[tokio::test(start_paused = true)]
async fn returned_call_tells_the_next_peer_how_long_it_has_waited() {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    let returned = wait::busy("moved").with_reason(Reason::SlotFreeElsewhere);
    let returned = PeerStep::After(Duration::from_secs(3), Box::new(PeerStep::fail(returned)));
    node.peers
        .script(&node_id("n2"), [returned, PeerStep::reply("peer")]);
    node.set_members([member("n2", &[(key, 0, 1)])]).await;
    call(&node).await.unwrap();
    let waited = Vec::from_iter(node.peers.calls().iter().map(|call| call.head.waited_ms));
    assert_eq!(waited, [Some(0), Some(3_000)]);
}

#[tokio::test(start_paused = true)]
async fn rejection_names_the_limit_that_applied() {
    for (waiters_max, payload_mib, limit) in [
        (
            None,
            0,
            "within 30000 ms, its start timeout: all instances are busy (scaling.max is 1,",
        ),
        (Some(1), 0, "at most 1 calls (executor.waiters_max)"),
        (None, 20, "at most 32 MiB (half of limits.bodies_max)"),
    ] {
        let (node, _) = busy_node(|settings| {
            settings.executor.waiters_max = waiters_max;
            settings.limits.bodies_max = settings.limits.body_max;
        })
        .await;
        let send = || {
            let request = Request {
                payload: vec![0; payload_mib << 20].into(),
                ..node.request("echo", "")
            };
            node.running.control.invoker.invoke(request)
        };
        let (_, second) = tokio::join!(send(), send());
        let failure = failure(second);
        assert!(failure.message.contains(limit), "{failure}");
        assert_eq!(
            (failure.code, failure.effect, failure.retry_after_ms),
            (ErrorCode::FunctionBusy, Effect::Refused, Some(1000))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_gives_up_waiting_counts_as_a_failed_call() {
    let (node, _) = busy_node(|_| {}).await;
    for patience_ms in [100, 3_000] {
        let patience = Duration::from_millis(patience_ms);
        assert!(timeout(patience, call(&node)).await.is_err());
    }
    let calls = &node.running.control.calls;
    let (_, sample) = calls.take().pop().unwrap();
    assert_eq!(sample.details.errors, 1);
    let series = calls.results().series(|_| true);
    let error = &series[0].last_error;
    assert!(
        error.starts_with("the client left after waiting 3000 ms"),
        "{error}"
    );
    assert!(error.contains("scaling.max is 1"), "{error}");
}
