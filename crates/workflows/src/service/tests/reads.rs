//! The reads that a node leaves out after its own commits.

use std::assert_matches;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;

use super::*;

/// A node with a new execution, its store, and a peer.
async fn started() -> (Node, ExecutionId, Arc<FaultyStore>, Node) {
    let store = Arc::new(FaultyStore::default());
    let node = Node::join(store.clone(), WorkflowsSettings::default());
    let peer = Node::join(store.records.clone(), WorkflowsSettings::default());
    let created = node.catalog.catalog.create(function("f", "one"));
    created.await.unwrap();
    let id = node.begin(None, &callback()).await.unwrap().id;
    store.reads.store(0, Ordering::SeqCst);
    (node, id, store, peer)
}

async fn stop(node: &Node, id: ExecutionId) {
    let error = ErrorObject::default();
    node.workflows.stop(&node.space, id, &error).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn first_delivery_reads_only_after_a_delay() {
    for (delay_seconds, reads) in [(0, 0), (1, 1)] {
        let (node, _, store, _peer) = started().await;
        tokio::time::advance(Duration::from_secs(delay_seconds)).await;
        node.work().await;
        // One is for the function's checkpoint with a wrong sender.
        assert_eq!(store.reads.load(Ordering::SeqCst), reads + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn execution_that_a_peer_has_just_stopped_is_not_invoked() {
    let (node, id, _, peer) = started().await;
    stop(&peer, id).await;
    let leased = node
        .queue
        .lease(Permits { free: 1, total: 1 })
        .await
        .unwrap();
    let deliver = || node.workflows.work_on(&leased[0].delivery, None, id, &node);
    assert_eq!(deliver().await.unwrap_err().effect, Effect::Refused);
    assert_matches!(deliver().await, Ok(queue::Completion::Void));
    let head = node.workflows.head(&node.space, id).await.unwrap();
    assert_eq!((head.status, head.invocations), (Status::Stopped, 0));
}

#[tokio::test(start_paused = true)]
async fn waiting_caller_polls_only_while_its_node_commits_nothing() {
    let (node, id, store, peer) = started().await;
    let mut wait = Box::pin(node.workflows.wait(&node.space, id));
    assert!((&mut wait).now_or_never().is_none());
    tokio::time::advance(Duration::from_millis(100)).await;
    node.work().await;
    store.reads.store(0, Ordering::SeqCst);
    assert!((&mut wait).now_or_never().is_none());
    assert_eq!(store.reads.load(Ordering::SeqCst), 0);
    stop(&peer, id).await;
    assert_eq!(wait.await.unwrap().0.status, Status::Stopped);
}
