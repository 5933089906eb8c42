//! Leases: how they last, end, and never overlap.

use super::*;

/// A delivery that takes longer than a lease keeps it by extending it.
pub(super) async fn a_lease_that_is_extended_lasts(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 1)).await.unwrap();
    let leased = queue.lease(MANY).await.unwrap().remove(0);
    for _ in 0..12 {
        sleep(LEASE_TIMEOUT / 10).await;
        assert!(queue.lease(MANY).await.unwrap().is_empty());
        queue.extend(&leased.lease).await.unwrap();
    }
    queue
        .settle(&leased.lease, Outcome::Delivered)
        .await
        .unwrap();
}

/// A lease that is not extended is lost. It can then neither be extended nor settle the delivery.
pub(super) async fn a_lost_lease_settles_nothing(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 1)).await.unwrap();
    let first = queue.lease(MANY).await.unwrap().remove(0);
    sleep(LEASE_TIMEOUT + Duration::from_millis(50)).await;
    let second = match queue.guarantee() {
        DeliveryGuarantee::AtMostOnce => {
            assert!(queue.lease(MANY).await.unwrap().is_empty());
            None
        }
        DeliveryGuarantee::AtLeastOnce => {
            let second = next(queue).await.remove(0);
            assert_eq!(second.lease.id, first.lease.id);
            assert!(second.lease.epoch > first.lease.epoch);
            Some(second)
        }
    };
    assert!(queue.extend(&first.lease).await.is_err());
    let again = Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    };
    for outcome in [Outcome::Delivered, again, dlq_outcome()] {
        assert_lease_lost(queue, &first.lease, outcome).await;
    }
    if let Some(second) = second {
        queue
            .settle(&second.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    assert_eq!(queue.stats(), Stats::default());
}

/// A new delivery wakes the waiting task, and one that arrived before the task waits is not missed.
pub(super) async fn ready_wakes_when_a_delivery_arrives(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 1)).await.unwrap();
    timeout(PATIENCE, queue.ready())
        .await
        .expect("an earlier delivery wakes the task");
    assert_eq!(queue.lease(MANY).await.unwrap().len(), 1);
    let (leased, ()) = tokio::join!(timeout(PATIENCE, next(queue)), async {
        sleep(Duration::from_millis(5)).await;
        queue.enqueue(deliveries("f", 1)).await.unwrap();
    });
    assert_eq!(leased.expect("a new delivery wakes the task").len(), 1);
}

/// Concurrent leases never return the same delivery.
pub(super) async fn racing_leases_never_share_a_delivery<Q: Queue>(queue: Arc<Q>) {
    for function in 0..10 {
        queue
            .enqueue(deliveries(&format!("f{function}"), 20))
            .await
            .unwrap();
    }
    let settle_all = |_| {
        let queue = Arc::clone(&queue);
        async move {
            let mut epochs = Vec::new();
            let permits = Permits {
                free: 7,
                total: 1_000,
            };
            loop {
                let leased = queue.lease(permits).await.unwrap();
                if leased.is_empty() {
                    return epochs;
                }
                for leased in leased {
                    epochs.push(leased.lease);
                    queue
                        .settle(&leased.lease, Outcome::Delivered)
                        .await
                        .unwrap();
                }
                tokio::task::yield_now().await;
            }
        }
    };
    let leases = futures_all((0..8).map(settle_all)).await;
    let ids: HashSet<DeliveryId> = leases.iter().map(|lease| lease.id).collect();
    let epochs: BTreeSet<u64> = leases.iter().map(|lease| lease.epoch).collect();
    assert_eq!((leases.len(), ids.len()), (200, 200));
    assert!(!epochs.is_empty());
    assert_eq!(queue.stats(), Stats::default());
}

/// Runs all futures concurrently and joins their results.
async fn futures_all<F>(futures: impl Iterator<Item = F>) -> Vec<Lease>
where
    F: Future<Output = Vec<Lease>> + Send + 'static,
{
    let mut tasks = tokio::task::JoinSet::new();
    for future in futures {
        tasks.spawn(future);
    }
    tasks.join_all().await.into_iter().flatten().collect()
}
