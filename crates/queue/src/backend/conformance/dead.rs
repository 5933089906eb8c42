//! Dead letters.

use super::*;

/// Dead letters have their reason and last answer, are listed in pages, and are kept until they are purged.
pub(super) async fn dlq_entries_stay_until_purged(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        assert!(queue.list_dlq(0, 10).await.unwrap().is_empty());
        return;
    }
    let sent = deliveries("f", 5);
    queue.enqueue(sent.clone()).await.unwrap();
    for leased in queue.lease(MANY).await.unwrap() {
        queue.settle(&leased.lease, dlq_outcome()).await.unwrap();
    }
    assert_eq!(queue.stats(), stats_with_dlq(queue, 5));
    let mut all = Vec::new();
    let mut last = 0;
    loop {
        let page = queue.list_dlq(last, 2).await.unwrap();
        assert!(page.len() <= 2);
        let Some(dead) = page.last() else { break };
        last = dead.position;
        all.extend(page);
    }
    let ids = |delivery: &Delivery| delivery.id;
    let listed: Vec<_> = all.iter().map(|dead| dead.delivery.id).collect();
    assert_eq!(listed, sent.iter().map(ids).collect::<Vec<_>>());
    let dead = queue.find_in_dlq(sent[3].id).await.unwrap().unwrap();
    assert_eq!(dead.delivery.event, sent[3].event);
    assert_eq!(dead.delivery.ordinal, 3);
    assert_eq!(dead.reason, failure());
    assert_eq!(dead.answer, Bytes::from_static(b"the answer"));
    assert_eq!(dead.attempts, 1);
    assert!(SystemTime::now().duration_since(dead.died_at).unwrap() < PATIENCE);
    assert_eq!(queue.purge(sent[3].id).await, Ok(true));
    assert_eq!(queue.purge(sent[3].id).await, Ok(false));
    assert!(queue.find_in_dlq(sent[3].id).await.unwrap().is_none());
    assert_eq!(queue.cancel(sent[2].id).await, Ok(false), "it is over");
    assert_eq!(queue.stats(), stats_with_dlq(queue, 4));
    assert!(queue.lease(MANY).await.unwrap().is_empty());
}

/// A redriven delivery waits as if it were new, without earlier attempts.
pub(super) async fn redriven_delivery_starts_over(queue: &dyn Queue) {
    let sent = deliveries("f", 1);
    let id = sent[0].id;
    assert_eq!(queue.redrive(id).await, Ok(false));
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    queue.enqueue(sent).await.unwrap();
    assert_eq!(queue.redrive(id).await, Ok(false), "it waits");
    let first = next(queue).await.remove(0);
    assert!(!first.delivery.is_redriven);
    let first = first.lease;
    assert_eq!(queue.redrive(id).await, Ok(false), "it runs");
    queue.settle(&first, dlq_outcome()).await.unwrap();
    sleep(Duration::from_millis(20)).await;
    let redriven = Instant::now();
    assert_eq!(queue.redrive(id).await, Ok(true));
    assert_eq!(queue.redrive(id).await, Ok(false));
    assert_eq!(queue.stats().dead, 0);
    let again = next(queue).await.remove(0);
    assert_eq!((again.lease.id, again.attempts), (id, 0));
    assert!(again.delivery.is_redriven);
    assert!(again.age <= redriven.elapsed() + Duration::from_millis(5));
    assert!(again.lease.epoch > first.epoch);
    assert_lease_lost(queue, &first, Outcome::Delivered).await;
    queue
        .settle(&again.lease, Outcome::Delivered)
        .await
        .unwrap();
    assert_eq!(queue.stats(), Stats::default());
}
