//! One space cannot take what the others need.

use super::*;

fn in_space(space: &str, mut deliveries: Vec<Delivery>) -> Vec<Delivery> {
    for delivery in &mut deliveries {
        delivery.space = space.parse().unwrap();
    }
    deliveries
}

/// The functions of one space cannot fill the queue together.
pub(super) async fn space_share_is_enforced(queue: &dyn Queue) {
    for function in ["a", "b"] {
        queue.enqueue(deliveries(function, 450)).await.unwrap();
    }
    let refused = queue.enqueue(deliveries("c", 1)).await;
    let bound = Bound::Space(Space::default_space());
    assert_eq!(refused, Err(Error::Full(bound)));
    let other = in_space("quiet", deliveries("c", 100));
    queue.enqueue(other).await.unwrap();
}

/// A space with many functions that hang does not use up the permits.
pub(super) async fn space_that_hangs_leaves_permits(queue: &dyn Queue) {
    let hanging = (0..30).map(|function| delivery(&format!("f{function}"), 0, 100));
    queue.enqueue(hanging.collect()).await.unwrap();
    let permits = |free| Permits { free, total: 20 };
    assert_eq!(queue.lease(permits(20)).await.unwrap().len(), 19);
    let healthy = in_space("quiet", deliveries("healthy", 1));
    queue.enqueue(healthy).await.unwrap();
    let leased = queue.lease(permits(1)).await.unwrap();
    assert_eq!(named(&leased), [("healthy".into(), 0)]);
}

/// Dead letters are evicted from the space with the most bytes or entries, depending on which limit is exceeded.
pub(super) async fn space_with_most_dead_letters_loses_first(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    let quiet = give_up(queue, in_space("quiet", deliveries("f", 8))).await;
    let mut large = Vec::new();
    for _ in 0..6 {
        let letter = in_space("large", vec![delivery("f", 0, 210_000)]);
        large.extend(give_up(queue, letter).await);
    }
    wait_for_letters(queue, &[&quiet, &large[2..]]).await;
    // A purged letter leaves room.
    for id in &large[2..5] {
        assert_eq!(queue.purge(*id).await, Ok(true));
    }
    let mut many = Vec::new();
    for _ in 0..4 {
        many.extend(give_up(queue, in_space("many", deliveries("f", 250))).await);
    }
    wait_for_letters(queue, &[&quiet, &large[5..], &many[9..]]).await;
}

/// Pages of a space have all its dead letters and no others, also after some came and went.
pub(super) async fn dead_letters_are_listed_by_space(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    let mut own = Vec::new();
    for _ in 0..2 {
        give_up(queue, in_space("other", deliveries("f", 2))).await;
        own.extend(give_up(queue, in_space("own", deliveries("f", 3))).await);
        assert!(letters_of(queue, "empty").await.is_empty());
        assert_eq!(letters_of(queue, "own").await, own);
        assert_eq!(queue.purge(own.remove(1)).await, Ok(true));
        assert_eq!(letters_of(queue, "own").await, own);
    }
}

/// Lists the dead letters of a space in pages of two.
async fn letters_of(queue: &dyn Queue, space: &str) -> Vec<DeliveryId> {
    let space = space.parse::<Space>().unwrap();
    let mut ids = Vec::new();
    let mut after = 0;
    loop {
        let page = queue.list_dlq_of(&space, after, 2).await.unwrap();
        ids.extend(page.iter().map(|letter| letter.delivery.id));
        match page.last() {
            Some(last) if page.len() >= 2 => after = last.position,
            _ => return ids,
        }
    }
}

/// Makes dead letters of deliveries, in their order.
async fn give_up(queue: &dyn Queue, deliveries: Vec<Delivery>) -> Vec<DeliveryId> {
    let ids: Vec<_> = deliveries.iter().map(|delivery| delivery.id).collect();
    queue.enqueue(deliveries).await.unwrap();
    // One lease at a time, so that none expires.
    let one = Permits { free: 1, total: 1 };
    let mut left = ids.len();
    while left > 0 {
        let Some(leased) = queue.lease(one).await.unwrap().pop() else {
            timeout(PATIENCE, queue.ready()).await.unwrap();
            continue;
        };
        let settled = queue.settle(&leased.lease, dlq_outcome()).await;
        left -= usize::from(settled.is_ok());
    }
    ids
}

async fn wait_for_letters(queue: &dyn Queue, expected: &[&[DeliveryId]]) {
    let expected = BTreeSet::from_iter(expected.concat());
    let until = Instant::now() + PATIENCE;
    loop {
        let letters = queue.list_dlq(0, 2_000).await.unwrap();
        if letters.len() <= expected.len() || Instant::now() > until {
            let kept = letters.iter().map(|letter| letter.delivery.id);
            let wrong = &kept.collect::<BTreeSet<_>>() ^ &expected;
            assert!(wrong.is_empty(), "wrongly kept or dropped: {wrong:?}");
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}
