//! The counts of a queue, and what an audit finds when a delivery is missing.

use std::fs;

use super::*;

async fn drift(queue: &EmbeddedQueue) -> i64 {
    queue.audit().await.unwrap().drift()
}

async fn count(queue: &EmbeddedQueue, change: Change) -> u64 {
    queue.audit().await.unwrap().counts.count(change)
}

#[tokio::test]
async fn each_outcome_is_counted_by_kind() {
    let disk = SimDisk::default();
    let queue = open(&disk);
    queue
        .enqueue(conformance::deliveries("f", 7))
        .await
        .unwrap();
    let again = Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    };
    let outcomes = [
        (Outcome::Delivered, Change::Delivered),
        (Outcome::Void, Change::Void),
        (Outcome::Failed, Change::Failed),
        (dlq_outcome(), Change::DeadLettered),
        (again, Change::Retried),
    ];
    let leased = queue.lease(MANY).await.unwrap();
    for (leased, (outcome, change)) in leased.iter().zip(outcomes) {
        queue.settle(&leased.lease, outcome).await.unwrap();
        assert_eq!(count(&queue, change).await, 1, "{change:?}");
        assert_eq!(drift(&queue).await, 0, "{change:?}");
    }
    let died = queue.list_dlq(0, 1).await.unwrap().remove(0);
    assert!(queue.redrive(died.delivery.id).await.unwrap());
    assert!(queue.cancel(leased[5].lease.id).await.unwrap());
    let audit = queue.audit().await.unwrap();
    let expected = "accepted 7, redriven 1, retried 1, delivered 1, dead_lettered 1, failed 1, void 1, cancelled 1";
    assert_eq!(audit.counts.to_string(), expected);
    assert_eq!((audit.held, audit.drift()), (3, 0));
    drop(queue);
    let audit = open(&disk).audit().await.unwrap();
    assert_eq!(audit.counts.to_string(), "found 3");
    assert_eq!((audit.held, audit.drift()), (3, 0));
}

/// Simulates a bug that loses a delivery without counting it.
#[tokio::test]
async fn delivery_missing_in_memory_is_drift() {
    let queue = open(&SimDisk::default());
    let sent = conformance::deliveries("f", 3);
    queue.enqueue(sent.clone()).await.unwrap();
    assert_eq!(drift(&queue).await, 0);
    {
        let mut index = queue.shared.index.lock();
        index.lease_table.withdraw(sent[0].id);
    }
    // The delivery is there, but will never be leased.
    assert_eq!(drift(&queue).await, 1);
    queue.shared.index.lock().remove(sent[0].id);
    assert_eq!(drift(&queue).await, 1);
    assert_eq!(waiting(&queue).await.len(), 2);
    assert_eq!(drift(&queue).await, 1);
}

#[tokio::test]
async fn deleted_segment_is_drift() {
    let directory = tempfile::tempdir().unwrap();
    let queue = on_files(directory.path(), Options::for_tests().limits);
    for _ in 0..40 {
        let batch = conformance::deliveries("f", 1);
        queue.enqueue(batch).await.unwrap();
    }
    assert_eq!(drift(&queue).await, 0);
    let first = directory.path().join(segment::file_name(1));
    let bytes = fs::read(&first).unwrap();
    fs::write(&first, &bytes[..bytes.len() / 2]).unwrap();
    let cut = drift(&queue).await;
    assert!((1..40).contains(&cut), "{cut} in one of several files");
    fs::remove_file(&first).unwrap();
    assert_eq!(drift(&queue).await, cut);
    fs::write(&first, &bytes).unwrap();
    assert_eq!(drift(&queue).await, 0);
}
