use super::*;
use crate::MemoryStore;

async fn store_with_commits(count: usize) -> Arc<dyn Store> {
    let store = MemoryStore::new();
    for _ in 0..count {
        store.put("k", "v".into(), None).await.unwrap();
    }
    Arc::new(store)
}

/// Starts and stops the history of a node, and returns when it last changed.
async fn run_node(data_dir: &Path, store: Arc<dyn Store>) -> Option<u64> {
    let history = History::open(data_dir).await;
    let stop = CancellationToken::new();
    stop.cancel();
    history.clone().run(store, stop).await;
    history.epoch().began_at_ms
}

#[tokio::test]
async fn older_store_is_noticed_and_remembered_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for commits in [2, 2, 3] {
        let store = store_with_commits(commits).await;
        assert_eq!(run_node(dir.path(), store).await, None);
    }
    let changed_at_ms = run_node(dir.path(), store_with_commits(1).await).await;
    assert!(changed_at_ms.is_some());
    let later = store_with_commits(9).await;
    assert_eq!(run_node(dir.path(), later).await, changed_at_ms);
}

#[tokio::test]
async fn damaged_file_counts_as_a_change() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE), "{").unwrap();
    let history = History::open(dir.path()).await;
    assert!(history.epoch().began_at_ms.is_some());
}

#[test]
fn epoch_ends_once_however_many_report_it() {
    let history = History::default();
    let first = history.epoch();
    history.end_epoch(first, "one watch");
    let second = history.epoch();
    history.end_epoch(first, "another watch");
    assert_ne!(second, first);
    assert_eq!(history.epoch(), second);
}
