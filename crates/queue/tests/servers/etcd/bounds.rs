//! The limits of the queue, and an etcd that is too full.

use std::assert_matches;
use std::time::SystemTime;

use bytes::Bytes;
use protocol::ExecutionId;
use queue::Error;
use queue::backend::{Bound, Origin};

use super::*;

fn large(bytes: usize) -> Vec<Delivery> {
    let mut batch = conformance::deliveries("f", 1);
    batch[0].event = Bytes::from(vec![b'x'; bytes]);
    batch
}

#[tokio::test]
async fn batch_too_large_for_etcd_is_refused() {
    let etcd = Etcd::temporary().await;
    let queue = Cluster::on(&etcd).node("n1").await;
    let refused = queue.enqueue(large(1 << 20)).await;
    assert_matches!(refused, Err(Error::TooLarge { .. }));
    // Several batches of the largest size are accepted at once.
    let largest = || queue.enqueue(large((1 << 20) - 1_000));
    let (a, b, c) = tokio::join!(largest(), largest(), largest());
    a.and(b).and(c).unwrap();
    assert_eq!(queue.lease(MANY).await.unwrap().len(), 3);
}

#[tokio::test]
async fn bytes_of_the_cluster_are_bounded() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let small = |name| Options {
        cluster_bytes_max: 1_000_000,
        ..options(name)
    };
    let one = cluster.node_with(small("n1")).await;
    let other = cluster.node_with(small("n2")).await;
    one.enqueue(large(600_000)).await.unwrap();
    until("the other one knows of it", async || {
        let refused = other.enqueue(large(500_000)).await;
        let full = Err(Error::Full(Bound::Cluster(1_000_000)));
        if refused == Ok(()) {
            let lease = other.lease(MANY).await.unwrap()[0].lease;
            let outcome = queue::Outcome::Delivered;
            other.settle(&lease, outcome).await.unwrap();
        }
        refused == full
    })
    .await;
    other.enqueue(large(100_000)).await.unwrap();
}

/// A queue that refuses events because other keys use this percentage of what it takes for etcd's quota.
async fn full_queue(etcd: &Etcd, percent: u64) -> EtcdQueue {
    let mut client = plain_client(etcd.url()).await;
    for number in 0..200 {
        let value = vec![b'v'; 50_000];
        client
            .put(format!("filler/{number}"), value, None)
            .await
            .unwrap();
    }
    // Commits the fillers, so that the node's first check of the size finds them.
    client.defragment().await.unwrap();
    let size = client.status().await.unwrap().db_size().unsigned_abs();
    let options = Options {
        storage_max: size * 100 / percent,
        ..options("n1")
    };
    let queue = Cluster::on(etcd).node_with(options).await;
    until("it is refused", async || {
        let refused = queue.enqueue(large(10)).await;
        matches!(refused, Err(Error::Full(Bound::Storage(_))))
    })
    .await;
    queue
}

#[tokio::test]
async fn accepted_work_continues_until_etcd_is_near_its_quota() {
    for (percent, is_accepted) in [(80, true), (95, false)] {
        let etcd = Etcd::temporary().await;
        let queue = full_queue(&etcd, percent).await;
        let mut work = large(10);
        work[0].origin = Origin::Workflow(ExecutionId::at(SystemTime::now()));
        let result = queue.enqueue(work).await;
        assert_eq!(result.is_ok(), is_accepted, "{percent}%: {result:?}");
        let mut released = large(10);
        released[0].priority = queue::Priority::FirstInGroup;
        let result = queue.enqueue(released).await;
        assert_eq!(result.is_ok(), is_accepted, "{percent}%: {result:?}");
        assert!(queue.check_storage().is_err());
    }
}

/// Events are refused long before etcd would refuse everything, and accepted again when it has room.
#[tokio::test]
async fn full_etcd_refuses_new_events() {
    let etcd = Etcd::temporary().await;
    let queue = full_queue(&etcd, 80).await;
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::DeleteOptions::new().with_prefix();
    let deleted = client.delete("filler/", Some(all)).await.unwrap();
    let revision = deleted.header().unwrap().revision();
    let physical = etcd_client::CompactionOptions::new().with_physical();
    client.compact(revision, Some(physical)).await.unwrap();
    until("it is accepted", async || {
        // etcd counts what was freed when it writes the next time.
        client.put("filler/small", "x", None).await.unwrap();
        queue.enqueue(large(10)).await.is_ok()
    })
    .await;
}

/// Many callers share a transaction: there are far fewer of these than of events.
#[tokio::test(flavor = "multi_thread")]
async fn callers_share_transactions() {
    let etcd = Etcd::temporary().await;
    let queue = Arc::new(Cluster::on(&etcd).node("n1").await);
    let mut client = plain_client(etcd.url()).await;
    let before = client
        .get("x", None)
        .await
        .unwrap()
        .header()
        .unwrap()
        .revision();
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..64 {
        let queue = Arc::clone(&queue);
        callers.spawn(async move { enqueue(&queue, 20).await });
    }
    let ids: BTreeSet<_> = callers.join_all().await.into_iter().flatten().collect();
    let after = client
        .get("x", None)
        .await
        .unwrap()
        .header()
        .unwrap()
        .revision();
    assert!(
        after - before < 400,
        "{} transactions for 1,280 events",
        after - before
    );
    lease_all(&queue, &ids).await;
}

/// Old history is removed, and current records stay.
#[tokio::test]
async fn old_history_is_compacted() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let options = Options {
        compact_after: Duration::from_secs(1),
        ..options("n1")
    };
    let mut client = plain_client(etcd.url()).await;
    let written = client.put("x", "y", None).await.unwrap();
    let old = written.header().unwrap().revision();
    let queue = cluster.node_with(options).await;
    let ids = enqueue(&queue, 5).await;
    until("the old revision is gone", async || {
        let then = etcd_client::GetOptions::new().with_revision(old);
        client.get("x", Some(then)).await.is_err()
    })
    .await;
    lease_all(&queue, &ids).await;
}
