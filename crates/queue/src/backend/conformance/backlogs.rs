//! Functions that are busy or failing, and the deliveries that wait for them.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use protocol::ExecutionId;

use super::{MANY, deliveries, delivery, next};
use crate::backend::{
    Bound, Delivery, DeliveryId, Error, Origin, Outcome, Queue, WaitCause, overflow_reason,
};

const BUSY: Outcome = Outcome::Wait {
    at_least: Duration::ZERO,
    cause: WaitCause::Busy,
};

/// Queues deliveries for a function that is ejected for longer than the test.
pub(super) async fn fill_failing(queue: &dyn Queue, function: &str, count: u32) {
    queue.enqueue(deliveries(function, 1)).await.unwrap();
    let first = next(queue).await.remove(0);
    let ejected = Outcome::Wait {
        at_least: Duration::from_mins(10),
        cause: WaitCause::Failing,
    };
    queue.settle(&first.lease, ejected).await.unwrap();
    queue
        .enqueue(deliveries(function, count - 1))
        .await
        .unwrap();
}

/// After a refusal only the oldest is leased, and the next one when that has started.
pub(super) async fn refused_deliveries_keep_their_order_and_attempts(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 6)).await.unwrap();
    let all = next(queue).await;
    let may_wait: Vec<_> = all.iter().map(|leased| leased.handling.may_wait).collect();
    assert_eq!(may_wait, [true, false, false, false, false, false]);
    // A start is taken back when the function refuses after all.
    queue.start(&all[2].lease, true).await.unwrap();
    for index in [3, 0, 5, 2, 1, 4] {
        queue.settle(&all[index].lease, BUSY).await.unwrap();
    }
    let mut running = None;
    for ordinal in 0..6 {
        let [first] = &next(queue).await[..] else {
            panic!("more than the first in line were leased");
        };
        assert_eq!((first.delivery.ordinal, first.attempts), (ordinal, 0));
        assert!(first.handling.may_wait);
        if let Some(lease) = running.replace(first.lease) {
            queue.settle(&lease, Outcome::Delivered).await.unwrap();
        }
        assert!(queue.lease(MANY).await.unwrap().is_empty());
        queue.start(&first.lease, false).await.unwrap();
    }
}

/// The notice that a function failed does not wait until the function is back.
pub(super) async fn notices_pass_the_backlog_of_their_function(queue: &dyn Queue) {
    fill_failing(queue, "f", 5).await;
    let origin = Origin::End(DeliveryId::random());
    let notice = Delivery {
        origin: origin.clone(),
        ..delivery("f", 0, 100)
    };
    queue.enqueue(vec![notice]).await.unwrap();
    let leased = next(queue).await;
    assert_eq!((leased.len(), &leased[0].delivery.origin), (1, &origin));
}

/// Running workflows have a bounded reserve in a full queue, and do not wait behind the events of their function.
pub(super) async fn workflows_pass_the_events_that_fill_the_queue(queue: &dyn Queue) {
    fill_failing(queue, "f", 500).await;
    queue.enqueue(deliveries("other", 500)).await.unwrap();
    let origin = Origin::Workflow(ExecutionId::at(SystemTime::now()));
    let work = |count| {
        let mut all = deliveries("f", count);
        for delivery in &mut all {
            delivery.origin = origin.clone();
            delivery.ordinal += Delivery::NEW_WORKFLOW + 1;
        }
        all
    };
    queue.enqueue(work(100)).await.unwrap();
    let refused = queue.enqueue(work(1)).await;
    assert_eq!(refused, Err(Error::Full(Bound::Len(1_000))));
    let leased = next(queue).await;
    assert!(leased.iter().any(|leased| leased.delivery.origin == origin));
}

/// An event for a function that has used its share is accepted only if the function is failing, may overflow, and is
/// not the only subscriber.
pub(super) async fn failing_subscriber_overflows_for_a_healthy_one(queue: &dyn Queue) {
    fill_failing(queue, "down", 500).await;
    let event = |functions: &[&str], may_overflow| -> Vec<_> {
        let subscribers = (0..).zip(functions);
        let all = subscribers.map(|(ordinal, function)| Delivery {
            may_overflow,
            ..delivery(function, ordinal, 100)
        });
        all.collect()
    };
    let full = Err(Error::Full(Bound::Function("down".parse().unwrap())));
    assert_eq!(queue.enqueue(event(&["down"], true)).await, full);
    assert_eq!(queue.enqueue(event(&["down", "up"], false)).await, full);
    let two_events = [event(&["up"], true), event(&["down"], true)].concat();
    assert_eq!(queue.enqueue(two_events).await, full);
    queue.enqueue(event(&["down", "up"], true)).await.unwrap();
    // The event's first delivery waits in a group.
    let beside_group = event(&["grouped", "down"], true).split_off(1);
    queue.enqueue(beside_group).await.unwrap();
    let of_full_group = Delivery {
        priority: crate::Priority::Overflow,
        ..delivery("full", 0, 100)
    };
    queue.enqueue(vec![of_full_group]).await.unwrap();
    let mut leased = Vec::new();
    while leased.len() < 4 {
        leased.extend(next(queue).await);
    }
    assert_eq!(leased.len(), 4);
    for leased in leased {
        let function_id = &leased.delivery.function_id;
        assert_eq!(leased.handling.is_overflow, function_id.as_str() != "up");
        let outcome = if leased.handling.is_overflow {
            Outcome::DeadLetter {
                reason: overflow_reason(function_id),
                answer: bytes::Bytes::new(),
            }
        } else {
            Outcome::Delivered
        };
        queue.settle(&leased.lease, outcome).await.unwrap();
    }
    let letters = queue.list_dlq(0, 10).await.unwrap();
    assert!(letters.iter().all(|letter| letter.attempts == 0));
    // A function that is merely slow causes the event to be rejected.
    queue.enqueue(deliveries("slow", 499)).await.unwrap();
    let refused = queue.enqueue(event(&["slow", "slow", "up"], true)).await;
    assert_matches!(refused, Err(Error::Full(_)));
}

/// Failing functions together take three quarters of the queue at most.
pub(super) async fn failing_functions_leave_room(queue: &dyn Queue) {
    fill_failing(queue, "a", 500).await;
    fill_failing(queue, "b", 250).await;
    let refused = queue.enqueue(deliveries("b", 1)).await;
    assert_eq!(
        refused,
        Err(Error::Full(Bound::Failing("b".parse().unwrap())))
    );
    queue.enqueue(deliveries("healthy", 250)).await.unwrap();
    for backlog in queue.backlogs() {
        assert_eq!(
            backlog.is_failing,
            backlog.function_id.as_str() != "healthy"
        );
    }
}
