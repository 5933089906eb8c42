//! A waiter on one node, and jobs that finish on another.

use std::time::SystemTime;

use config::settings::ExecutionsSettings;
use protocol::FunctionId;
use store::MemoryStore;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::*;
use crate::executions::{Accepted, Executions, NewExecution, execution_key};

struct Cluster {
    store: Arc<dyn Store>,
    completions: Arc<Completions>,
    other_node: Executions,
    space: Space,
}

impl Cluster {
    fn new() -> Self {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let settings = ExecutionsSettings::default();
        Self {
            completions: Arc::new(Completions::new(Arc::clone(&store))),
            other_node: Executions::new(Arc::clone(&store), settings, "n2".into()),
            store,
            space: Space::default_space(),
        }
    }

    fn start_watching(&self) {
        TaskTracker::new().spawn(Arc::clone(&self.completions).run());
    }

    async fn queue(&self) -> ExecutionId {
        let function_id: FunctionId = "f".parse().unwrap();
        let now = SystemTime::now();
        let new = NewExecution {
            space: &self.space,
            function_id: &function_id,
            qualifier: None,
            accepted_at: now,
            not_before: None,
            expires_at: now + Duration::from_mins(1),
            callback: None,
            retry_of: None,
            group: None,
            key: None,
        };
        let Accepted::New(claim) = self.other_node.accept(&new).await.unwrap() else {
            panic!("a job without a key is new");
        };
        let id = claim.id;
        self.other_node.mark_queued(claim).await.unwrap();
        id
    }

    /// Returns a waiter that has read its executions as unfinished since the watch began.
    async fn waiting_for<'a>(&'a self, ids: &'a [ExecutionId]) -> Waiter<'a> {
        let waiter = self.completions.waiter(&self.space, ids).unwrap();
        loop {
            for id in waiter.subscribe() {
                waiter.note_unfinished(id);
            }
            if !is_woken(&waiter).await {
                return waiter;
            }
        }
    }

    async fn finish(&self, id: ExecutionId) {
        self.other_node.cancel(&self.space, id).await.unwrap();
    }
}

async fn is_woken(waiter: &Waiter<'_>) -> bool {
    let changed = timeout(Duration::from_secs(1), waiter.changed());
    changed.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_the_end_or_removal_of_an_own_job_wakes_a_waiter() {
    let cluster = Cluster::new();
    cluster.start_watching();
    let space = &cluster.space;
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(cluster.queue().await);
    }
    let waiter = cluster.waiting_for(&ids[..3]).await;
    let _run = cluster.other_node.begin(space, ids[0], 1).await.unwrap();
    cluster.finish(ids[3]).await;
    assert!(!is_woken(&waiter).await);

    cluster.finish(ids[1]).await;
    assert!(is_woken(&waiter).await);
    assert_eq!(waiter.subscribe(), [ids[1]]);

    let key = execution_key(space, ids[2]);
    cluster.store.delete(&key, None).await.unwrap();
    assert!(is_woken(&waiter).await);
    assert_eq!(waiter.subscribe(), ids[1..3]);
}

#[tokio::test(start_paused = true)]
async fn job_that_finishes_before_the_watch_begins_is_read_again() {
    let cluster = Cluster::new();
    let ids = [cluster.queue().await];
    let waiter = cluster.completions.waiter(&cluster.space, &ids).unwrap();
    assert_eq!(waiter.subscribe(), ids);
    waiter.note_unfinished(ids[0]);
    cluster.finish(ids[0]).await;
    cluster.start_watching();
    assert!(is_woken(&waiter).await);
    assert_eq!(waiter.subscribe(), ids);
}

#[tokio::test(start_paused = true)]
async fn outdated_read_does_not_hide_an_end_from_later_requests() {
    let cluster = Cluster::new();
    cluster.start_watching();
    let ids = [cluster.queue().await];
    let slow = cluster.waiting_for(&ids).await;
    cluster.finish(ids[0]).await;
    assert!(is_woken(&slow).await);
    let later = cluster.completions.waiter(&cluster.space, &ids).unwrap();
    assert_eq!(later.subscribe(), ids);
    slow.note_unfinished(ids[0]);
    assert_eq!(later.subscribe(), ids);
}

#[tokio::test(start_paused = true)]
async fn unfinished_job_is_remembered_for_its_own_space_and_a_limited_time() {
    let cluster = Cluster::new();
    cluster.start_watching();
    let completions = &cluster.completions;
    let ids = [cluster.queue().await];
    drop(cluster.waiting_for(&ids).await);
    let unknown = |space: &Space| completions.waiter(space, &ids).unwrap().subscribe();
    assert!(unknown(&cluster.space).is_empty());
    assert_eq!(unknown(&"other".parse().unwrap()), ids);
    assert_eq!(completions.subscriptions.lock().len(), 1);
    tokio::time::sleep(3 * WATCH_PERIOD).await;
    assert!(completions.subscriptions.lock().is_empty());
}

#[test]
fn subscriptions_are_limited() {
    let completions = Completions::new(Arc::new(MemoryStore::new()));
    let space = Space::default_space();
    let ids = Vec::from_iter((0..SUBSCRIPTIONS_MAX as u128).map(ExecutionId::from_u128));
    let large = completions.waiter(&space, &ids[2..]).unwrap();
    large.subscribe();
    assert!(completions.waiter(&space, &ids[..2]).is_some());
    assert!(completions.waiter(&space, &ids[..3]).is_none());
    drop(large);
    assert!(completions.waiter(&space, &ids[..3]).is_some());
}
