//! Deliveries that are written together with records of the config store.

use futures_util::future::join_all;
use store::{EtcdStore, Precondition, Store, Transaction, Write};

use super::*;

/// Writes a record, and an absent key if there is one.
fn transaction(record: &str, key: Option<&str>) -> Transaction {
    let put = |key: &str| Write::Put(key.to_owned(), "1".into());
    Transaction {
        preconditions: Vec::from_iter(key.map(|key| (key.to_owned(), Precondition::Absent))),
        writes: [record].into_iter().chain(key).map(put).collect(),
    }
}

#[tokio::test]
async fn delivery_and_record_are_written_both_or_neither() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let store = EtcdStore::connect(&cluster.settings, "test").await.unwrap();
    let queue = cluster.node("n1").await;
    store.put("taken", "1".into(), None).await.unwrap();

    // Concurrent calls share transactions.
    let keys = [Some("a"), None, Some("a"), None, Some("taken"), None];
    let calls = keys.iter().enumerate().map(async |(number, key)| {
        let deliveries = conformance::deliveries("f", 1);
        let record = format!("records/{number}");
        let id = deliveries[0].id;
        let written = queue.enqueue_with(deliveries, transaction(&record, *key));
        let revision = written.await.unwrap();
        let stored = store.get(&record).await.unwrap();
        assert_eq!(stored.map(|entry| entry.revision), revision, "{record}");
        revision.map(|_| id)
    });
    let ids = join_all(calls).await;
    let written: Vec<_> = ids.iter().map(Option::is_some).collect();
    assert_eq!(written, [true, true, false, true, false, true]);
    lease_all(&queue, &ids.into_iter().flatten().collect()).await;
    assert_eq!(queue.stats().waiting, 0);
}
