//! Recovery from temporary disk failures.

use std::assert_matches;
use std::io;
use std::ops::Range;

use super::*;

/// Which operations of the disk fail, counted from the first one that changes the file.
#[derive(Debug, Default)]
pub(in crate::backend::embedded) struct Faults(Mutex<Plan>);

#[derive(Debug, Default)]
struct Plan {
    operations: u64,
    failing: Range<u64>,
}

impl Faults {
    /// Counts an operation, and fails where that is planned.
    pub(in crate::backend::embedded) fn begin(&self) -> io::Result<()> {
        let mut plan = self.0.lock();
        plan.operations += 1;
        if plan.failing.contains(&plan.operations) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    /// Lets `passed` operations succeed, and then fails `count`.
    fn fail(&self, passed: u64, count: u64) {
        let mut plan = self.0.lock();
        let first = plan.operations + passed + 1;
        plan.failing = first..first.saturating_add(count);
    }

    /// Whether the first planned failure has happened.
    fn have_begun(&self) -> bool {
        let plan = self.0.lock();
        plan.operations >= plan.failing.start
    }
}

fn with_faults<T>(store: &EmbeddedStore, read: impl FnOnce(&Faults) -> T) -> T {
    let file = store.file.lock();
    read(file.faults())
}

/// Whether a write happened, as far as its caller knows.
fn outcome(written: &Result<Revision, Error>) -> Option<bool> {
    match written {
        Ok(_) => Some(true),
        Err(error) if error.effect() == Effect::Refused => Some(false),
        Err(_) => None,
    }
}

#[tokio::test]
async fn single_disk_failure_loses_no_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut failures = 0;
    for passed in 0.. {
        let path = dir.path().join(format!("{passed}.redb"));
        let store = EmbeddedStore::open(&path).unwrap();
        let first = store.put("first", "1".into(), None).await.unwrap();
        with_faults(&store, |faults| faults.fail(passed, 1));
        let mut outcomes = Vec::new();
        for key in 0..2 {
            // Large enough that the file has to grow.
            let value = vec![b'v'; 300_000].into();
            let transaction = Transaction {
                preconditions: vec![("first".into(), Precondition::At(first))],
                writes: vec![
                    Write::Put(format!("a-{key}"), value),
                    Write::Put(format!("b-{key}"), "2".into()),
                ],
            };
            let written = store.commit(transaction).await;
            failures += u64::from(written.is_err());
            outcomes.push(outcome(&written));
        }
        let is_over = !with_faults(&store, Faults::have_begun);
        with_faults(&store, |faults| faults.fail(0, 0));
        store.put("last", "3".into(), None).await.unwrap();
        let in_memory = store.list("").await.unwrap();
        let has = |key: &str| in_memory.entries.iter().any(|entry| entry.key == key);
        for (key, outcome) in outcomes.iter().enumerate() {
            let both = [has(&format!("a-{key}")), has(&format!("b-{key}"))];
            assert_eq!(both[0], both[1], "operation {passed}: half of {key}");
            assert!(
                outcome.is_none_or(|outcome| outcome == both[0]),
                "operation {passed}: {key}"
            );
        }
        drop(store);
        let store = EmbeddedStore::open(&path).unwrap();
        assert_eq!(
            store.list("").await.unwrap(),
            in_memory,
            "operation {passed}"
        );
        drop(store);
        std::fs::remove_file(&path).unwrap();
        if is_over {
            break;
        }
    }
    assert!(failures > 2, "{failures}");
}

#[tokio::test]
async fn full_disk_refuses_changes_until_space_returns() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store.redb");
    let store = EmbeddedStore::open(&path).unwrap();
    store.put("before", "1".into(), None).await.unwrap();
    let mut watch = store.watch("", store.list("").await.unwrap().revision);
    with_faults(&store, |faults| faults.fail(0, u64::MAX));
    for _ in 0..3 {
        let error = store.put("during", "2".into(), None).await.unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("its disk is full") && text.contains("store.redb"),
            "{text}"
        );
        assert!(store.get("before").await.unwrap().is_some());
    }
    with_faults(&store, |faults| faults.fail(0, 0));
    let written = store.put("after", "3".into(), None).await.unwrap();
    assert!(store.get("during").await.unwrap().is_none());
    assert_matches!(
        watch.recv().await,
        Some(WatchEvent::Changes { revision, .. }) if revision == written
    );
    let in_memory = store.list("").await.unwrap();
    drop((watch, store));
    let store = EmbeddedStore::open(&path).unwrap();
    assert_eq!(store.list("").await.unwrap(), in_memory);
}
