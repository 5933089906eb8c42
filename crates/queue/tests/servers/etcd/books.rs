//! The counts of a node, and what an audit finds when keys are missing in etcd.

use etcd_client::GetOptions;
use queue::backend::Change;
use queue::{Audit, Outcome};

use super::*;

/// Waits for the node's session, which a busy machine may lose and get again.
async fn audit(queue: &EtcdQueue) -> Audit {
    until("the node has a session", async || {
        queue.audit().await.is_ok()
    })
    .await;
    queue.audit().await.unwrap()
}

/// Deletes the keys of all deliveries, except the first `spared` ones.
async fn delete_held(etcd: &Etcd, spared: usize) {
    let mut client = plain_client(etcd.url()).await;
    let all = GetOptions::new().with_prefix().with_keys_only();
    let page = client.get("", Some(all)).await.unwrap();
    let keys = page.kvs().iter().map(|record| record.key_str().unwrap());
    let held: Vec<_> = keys.filter(|key| key.contains("/held/")).collect();
    assert!(held.len() > spared, "{held:?}");
    for key in &held[spared..] {
        client.delete(*key, None).await.unwrap();
    }
}

#[tokio::test]
async fn a_key_that_was_deleted_by_hand_is_missed() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let node = cluster.node("n1").await;
    enqueue(&node, 5).await;
    let three = conformance::deliveries("f", 3);
    node.enqueue(three).await.unwrap();
    assert_eq!(
        (audit(&node).await.held, audit(&node).await.drift()),
        (8, 0)
    );
    // The last batch has three deliveries.
    delete_held(&etcd, 4).await;
    let result = audit(&node).await;
    assert_eq!((result.held, result.drift()), (4, 4), "{}", result.counts);
    // The missing deliveries are still in memory, and are delivered as long as the node lives.
    for leased in node.lease(MANY).await.unwrap() {
        let settled = node.settle(&leased.lease, Outcome::Delivered).await;
        settled.unwrap();
    }
    let result = audit(&node).await;
    assert_eq!((result.held, result.drift()), (0, 0), "{}", result.counts);
}

#[tokio::test]
async fn moved_delivery_is_counted_on_both_nodes() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let first = cluster.node("n1").await;
    let ids = enqueue(&first, 4).await;
    let leased = lease_all(&first, &ids).await;
    let second = cluster.node("n2").await;
    // Ends the session of the first node, which starts another one when it notices.
    let mut client = plain_client(etcd.url()).await;
    let all = GetOptions::new().with_prefix();
    let page = client.get("", Some(all)).await.unwrap();
    let of_first = page.kvs().iter().find(|record| {
        let key = record.key_str().unwrap();
        key.contains("/session/") && String::from_utf8_lossy(record.value()).contains("n1")
    });
    let key = of_first.unwrap().key().to_vec();
    client.delete(key, None).await.unwrap();
    until("it is lost to the first one", async || {
        first.stats().leased == 0
    })
    .await;
    let settled = first.settle(&leased[0].lease, Outcome::Delivered).await;
    assert!(settled.is_err());
    until("all are held by one of them", async || {
        let one = first.audit().await;
        let other = second.audit().await;
        [one, other]
            .into_iter()
            .flatten()
            .map(|audit| audit.held)
            .sum::<u64>()
            == 4
    })
    .await;
    let one = audit(&first).await;
    let other = audit(&second).await;
    assert_eq!(
        (one.drift(), other.drift()),
        (0, 0),
        "{} | {}",
        one.counts,
        other.counts
    );
    assert_eq!(one.counts.count(Change::Accepted), 4);
    assert_eq!(one.counts.count(Change::GivenUp), 4);
    let taken = |audit: &Audit| audit.counts.count(Change::TakenOver);
    assert_eq!(taken(&one) + taken(&other), 4);
}
