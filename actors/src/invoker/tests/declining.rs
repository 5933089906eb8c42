//! In a large cluster, an overloaded node declines forwarded calls.

use std::assert_matches;

use protocol::peer::{InvokeHead, ReplyOutcome};
use tokio_util::task::TaskTracker;

use super::*;
use crate::invoker::decline::is_declined;

/// Makes one call through a node without a provider. Each peer has a free slot but declines. Returns whether each
/// forwarded call allowed a decline.
async fn allowed_declines(peers: usize, is_saturated: bool) -> Vec<bool> {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    let declines = refusal(ErrorCode::Overloaded, Component::Peer, "declined");
    let members = (0..peers).map(|at| {
        let mut peer = member(&format!("p{at}"), &[(key, 1, 1)]);
        peer.state.processors.is_saturated = is_saturated;
        node.peers
            .script(&peer.id, [PeerStep::fail(declines.clone())]);
        peer
    });
    node.set_members(members.collect::<Vec<_>>()).await;
    let invoker = &node.running.control.invoker;
    failure(invoker.invoke(node.request("echo", "")).await);
    let mut called = called_peers(&node);
    called.dedup();
    assert_eq!(
        called.len(),
        5,
        "two declines leave the three attempts for refusals"
    );
    let calls = node.peers.calls();
    calls.iter().map(|call| call.head.may_decline).collect()
}

#[tokio::test(start_paused = true)]
async fn call_may_be_declined_twice() {
    assert_eq!(
        allowed_declines(8, false).await,
        [true, true, false, false, false]
    );
}

#[tokio::test(start_paused = true)]
async fn call_is_not_declined_in_a_small_or_saturated_cluster() {
    assert_eq!(allowed_declines(7, false).await, [false; 5]);
    assert_eq!(allowed_declines(8, true).await, [false; 5]);
}

#[tokio::test(start_paused = true)]
async fn node_declines_a_start_beyond_its_processors() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    node.meter.0.lock().processors = 1.0;
    let condition = &invoker.parts.site_reader.condition;
    until("the processors are measured", || {
        condition.processors().total_millis == 1000
    })
    .await;
    node.provider.hold_runs();
    let serve = |may_decline| {
        let head = InvokeHead {
            may_decline,
            ..serving::head(&node, key, true)
        };
        let invoker = invoker.clone();
        TaskTracker::new().spawn(async move { invoker.serve(head, Bytes::new()).await.0.outcome })
    };
    let first = serve(true);
    until("the first call runs", || {
        node.provider.counts().invocations == 1
    })
    .await;

    let declined = serve(true).await.unwrap();
    assert_matches!(&declined, ReplyOutcome::Failed(failure) if is_declined(failure));
    assert_eq!(node.provider.counts().starts, 1);

    let last = serve(false);
    until("the last call runs", || {
        node.provider.counts().invocations == 2
    })
    .await;
    node.provider.release_runs();
    for call in [first, last] {
        assert_matches!(call.await.unwrap(), ReplyOutcome::Replied { .. });
    }
}
