//! A single node, which queues an execution before it stores the record.

use std::sync::atomic::Ordering;

use queue::{Delivery, Origin, Permits};
use store::FaultyStore;

use super::super::accept::Placement;
use super::super::atomic_enqueue::AtomicEnqueue;
use super::*;
use crate::Emitter;
use crate::fixtures::{TestNode, emitter};

const COMMIT_DELAY: Duration = Duration::from_secs(1);

fn node() -> (Arc<FaultyStore>, Arc<Emitter>) {
    let store = Arc::new(FaultyStore::default());
    *store.commit_delay.lock() = COMMIT_DELAY;
    let node = emitter(store.clone(), Arc::new(TestNode::default()));
    (store, node)
}

async fn accept(node: &Emitter, key: Option<(&str, &str)>) -> Result<ExecutionId, Error> {
    let cluster = Cluster::new(0, ExecutionsSettings::default());
    let new = cluster.new_at(SystemTime::now(), key);
    let make_delivery = &|id| Delivery {
        id: delivery_id(id, 1),
        origin: Origin::Execution(id),
        ..queue::backend::conformance::deliveries("f", 1).remove(0)
    };
    let placement = Placement::Queued(AtomicEnqueue {
        queue: node.jobs().queue(),
        make_delivery,
    });
    match Box::pin(node.executions().accept_with(&new, Some(&placement), None)).await? {
        Accepted::Known(id, Status::Queued) => Ok(id),
        other => panic!("{other:?}"),
    }
}

/// Leases the one delivery, and returns its execution.
async fn lease(node: &Emitter) -> ExecutionId {
    let free = 100;
    let total = 100;
    let leased = node.queue().lease(Permits { free, total }).await.unwrap();
    let Origin::Execution(id) = leased[0].delivery.origin else {
        panic!("{leased:?}");
    };
    id
}

async fn prepare(node: &Emitter) -> Result<BeginOutcome, Error> {
    let space = Space::default_space();
    let id = lease(node).await;
    Box::pin(node.executions().prepare(&space, id, 1, 1)).await
}

#[tokio::test(start_paused = true)]
async fn delivery_waits_for_its_record_which_takes_one_commit() {
    let (store, node) = node();
    let (accepted, prepared) = tokio::join!(biased; accept(&node, None), prepare(&node));
    let id = accepted.unwrap();
    assert!(matches!(prepared, Ok(BeginOutcome::Run(run)) if run.id() == id));
    assert_eq!(store.list("").await.unwrap().revision, Revision(1));
}

#[tokio::test(start_paused = true)]
async fn delivery_stays_if_its_client_leaves_during_the_commit() {
    let (_, node) = node();
    let accepting = tokio::time::timeout(COMMIT_DELAY / 2, accept(&node, None));
    accepting.await.unwrap_err();
    let refusal = prepare(&node).await.unwrap_err();
    assert_eq!(refusal.effect(), Effect::Refused);
}

#[tokio::test(start_paused = true)]
async fn delivery_is_not_given_up_before_its_record_arrives() {
    let (_, node) = node();
    let accepting = tokio::time::timeout(COMMIT_DELAY / 2, accept(&node, None));
    accepting.await.unwrap_err();
    let space = Space::default_space();
    let id = lease(&node).await;
    let failure = concurrent_change();
    let give_up = || Box::pin(node.executions().give_up(&space, id, 1, &failure, false));
    give_up().await.unwrap_err();
    give_up().await.unwrap();
    let (execution, _) = node.executions().get(&space, id).await.unwrap();
    assert_eq!(execution.status, Status::Failed);
}

#[tokio::test(start_paused = true)]
async fn refused_execution_leaves_no_delivery() {
    let (store, node) = node();
    store.is_down.store(true, Ordering::SeqCst);
    let refusal = accept(&node, None).await.unwrap_err();
    assert_eq!(refusal.effect(), Effect::Refused);
    assert_eq!(node.queue().stats().waiting, 0);
}

#[tokio::test(start_paused = true)]
async fn execution_runs_if_only_the_answer_of_its_commit_is_lost() {
    let (store, node) = node();
    store.loses_answers.store(true, Ordering::SeqCst);
    let failure = accept(&node, None).await.unwrap_err();
    assert_eq!(failure.effect(), Effect::Interrupted);
    assert!(matches!(prepare(&node).await, Ok(BeginOutcome::Run(_))));
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_with_one_key_leave_one_delivery() {
    let (_, node) = node();
    let key = Some(("k", "1"));
    let (first, second) = tokio::join!(accept(&node, key), accept(&node, key));
    assert_eq!(first.unwrap(), second.unwrap());
    assert_eq!(node.queue().stats().waiting, 1);
}
