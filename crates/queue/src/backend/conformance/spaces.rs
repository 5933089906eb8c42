//! One space cannot take what the others need.

use std::assert_matches;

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

/// No limit deletes a dead letter. Those beyond a function's share fill its backlog until they are redriven.
pub(super) async fn excess_dead_letters_fill_only_their_own_backlog(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    let large = || delivery("broken", 0, 100_000);
    let space = Space::default_space();
    let function_id = large().function_id;
    // Five fit in the function's share of the dead letters, and five in its backlog.
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.extend(give_up(queue, vec![large()]).await);
    }
    let error = wait_for_rejection(queue, || vec![large()]).await;
    let bound = Bound::DeadLetters(space.clone(), function_id.clone());
    assert_eq!(error, Error::Full(bound));
    let command = "`hearth dead-letter redrive --all --space default`";
    assert!(error.to_string().contains(command), "{error}");
    // Work that was accepted earlier still runs, and is kept when it fails.
    let released = Delivery {
        priority: Priority::FirstInGroup,
        ..large()
    };
    ids.extend(give_up(queue, vec![released]).await);
    wait_until(|| queue.check_dead_letters(&space, &function_id).is_err()).await;
    let mut others = give_up(queue, deliveries("neighbour", 2)).await;
    others.extend(give_up(queue, in_space("other", deliveries("broken", 2))).await);
    let fullest = queue.fullest_dead_letter_share().unwrap();
    assert_eq!(
        (&fullest.space, &fullest.function_id),
        (&space, &function_id)
    );
    assert!(fullest.used > 1.0, "{fullest:?}");
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    let letters = queue.list_dlq(0, 100).await.unwrap();
    let kept = Vec::from_iter(letters.iter().map(|letter| letter.delivery.id));
    assert_eq!(kept, [&ids[..], &others[..]].concat());

    for id in ids {
        assert_eq!(queue.redrive(id).await, Ok(true));
        let lease = next(queue).await[0].lease;
        queue.settle(&lease, Outcome::Delivered).await.unwrap();
    }
    wait_until(|| queue.check_dead_letters(&space, &function_id).is_ok()).await;
    queue.enqueue(vec![large()]).await.unwrap();
}

/// An event is rejected if a failing subscriber has capacity for it neither in its backlog nor among its dead letters.
pub(super) async fn overflow_needs_capacity_for_its_dead_letter(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    let letter = give_up(queue, vec![delivery("down", 0, 450_000)]).await[0];
    backlogs::fill_failing(queue, "down", 500).await;
    let event = |bytes| {
        let overflowing = Delivery {
            may_overflow: true,
            ..delivery("down", 0, bytes)
        };
        vec![overflowing, delivery("up", 1, bytes)]
    };
    let error = wait_for_rejection(queue, || event(100_000)).await;
    assert_matches!(error, Error::Full(Bound::DeadLetters(..)), "{error}");
    assert_eq!(queue.stats().waiting, 500);
    queue.enqueue(event(100)).await.unwrap();
    assert_eq!(queue.purge(letter).await, Ok(true));
    wait_until(|| queue.fullest_dead_letter_share().is_none()).await;
    queue.enqueue(event(100_000)).await.unwrap();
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

/// Repeats an event until the queue rejects it, since a shared queue counts its dead letters in the background.
async fn wait_for_rejection(queue: &dyn Queue, event: impl Fn() -> Vec<Delivery>) -> Error {
    let until = Instant::now() + PATIENCE;
    loop {
        let event = event();
        if let Err(error) = queue.enqueue(event.clone()).await {
            return error;
        }
        for delivery in event {
            assert_eq!(queue.cancel(delivery.id).await, Ok(true));
        }
        assert!(Instant::now() < until, "the event is still accepted");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_until(holds: impl Fn() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < until, "the dead letters were not counted");
        sleep(Duration::from_millis(20)).await;
    }
}
