//! The conformance suite that every queue backend must pass.

#![allow(
    clippy::unwrap_used,
    reason = "this is test code, although it is built for the tests of other crates too"
)]

use std::assert_matches;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use protocol::{
    Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space, SubscriptionId,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Bound, Capacity, Delivery, DeliveryGuarantee, DeliveryId, Error, Lease, LeasedDelivery, Limits,
    Origin, Outcome, Permits, Priority, Queue, Stats,
};

mod backlogs;
mod dead;
mod leases;
mod spaces;

/// The timeout for conditions that must eventually hold.
const PATIENCE: Duration = Duration::from_secs(20);

/// How long a lease lasts in the tests of its expiry. In all others it outlasts the test.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// As many permits as a test needs.
const MANY: Permits = Permits {
    free: 1_000,
    total: 1_000,
};

/// Runs the whole suite. `make` opens a new queue with these limits for each test, with capacity for 1,000 dead letters of 1 MiB together.
///
/// # Panics
/// When the queue does not conform.
pub async fn all<Q, F>(mut make: impl FnMut(Limits) -> F)
where
    Q: Queue,
    F: Future<Output = Q>,
{
    macro_rules! check {
        ($($part:path),* $(,)?) => {$({
            let queue = make(limits()).await;
            $part(&queue).await;
            books_balance(&queue).await;
        })*};
    }
    check!(
        leases_what_was_enqueued_once_and_in_order,
        leases_no_more_than_there_are_permits,
        serves_functions_in_turn,
        a_function_that_hangs_leaves_permits,
        function_borrows_idle_permits_up_to_its_slots,
        function_with_instances_fills_its_slots,
        a_full_queue_takes_nothing,
        full_queue_accepts_ends,
        function_share_is_enforced,
        events_have_their_bound,
        duplicate_deliveries_are_enqueued_once,
        retried_delivery_returns_after_its_pause,
        promoted_delivery_is_leased_once,
        waiting_delivery_can_be_cancelled,
        leased_delivery_can_be_cancelled,
        delayed_delivery_waits_for_its_time,
        dead::dlq_entries_stay_until_purged,
        dead::redriven_delivery_starts_over,
        leases::ready_wakes_when_a_delivery_arrives,
        backlogs::refused_deliveries_keep_their_order_and_attempts,
        backlogs::notices_pass_the_backlog_of_their_function,
        backlogs::workflows_pass_the_events_that_fill_the_queue,
        backlogs::failing_subscriber_overflows_for_a_healthy_one,
        backlogs::failing_functions_leave_room,
        spaces::space_that_hangs_leaves_permits,
        spaces::excess_dead_letters_fill_only_their_own_backlog,
        spaces::overflow_needs_capacity_for_its_dead_letter,
        spaces::dead_letters_are_listed_by_space,
    );
    // These wait for leases to expire, so they run at the same time.
    let expiring = Limits {
        lease_timeout: LEASE_TIMEOUT,
        ..limits()
    };
    let queues = [
        make(expiring).await,
        make(expiring).await,
        make(expiring).await,
    ];
    tokio::join!(
        settled_deliveries_are_not_leased_again(&queues[0]),
        leases::a_lease_that_is_extended_lasts(&queues[1]),
        leases::a_lost_lease_settles_nothing(&queues[2]),
    );
    for queue in &queues {
        books_balance(queue).await;
    }
    let shared = Limits {
        space_share: 0.9,
        ..limits()
    };
    spaces::space_share_is_enforced(&make(shared).await).await;
    let queue = Arc::new(make(limits()).await);
    leases::racing_leases_never_share_a_delivery(Arc::clone(&queue)).await;
    books_balance(&*queue).await;
}

/// The limits that the suite expects.
pub fn limits() -> Limits {
    Limits {
        len_max: 1_000,
        bytes_max: 1_000_000,
        function_share: 0.5,
        space_share: 1.0,
        lease_timeout: Duration::from_mins(10),
    }
}

/// The counts of a queue match what it contains.
async fn books_balance(queue: &dyn Queue) {
    let audit = queue.audit().await.unwrap();
    assert_eq!(audit.drift(), 0, "{} and {} held", audit.counts, audit.held);
    let stats = queue.stats();
    assert_eq!(audit.held, (stats.waiting + stats.leased) as u64);
    assert_eq!(queue.waiting_of(&Space::default_space()), stats.waiting);
    let backlogs = queue.backlogs().into_iter();
    let queued = backlogs.map(|backlog| backlog.waiting + backlog.leased);
    assert_eq!(queued.sum::<usize>(), stats.waiting + stats.leased);
}

/// Deliveries of one function.
pub fn deliveries(function: &str, count: u32) -> Vec<Delivery> {
    (0..count)
        .map(|ordinal| delivery(function, ordinal, 100))
        .collect()
}

fn delivery(function: &str, ordinal: u32, bytes: usize) -> Delivery {
    Delivery {
        id: DeliveryId::random(),
        event: Bytes::from(vec![b'x'; bytes]),
        space: Space::default_space(),
        function_id: function.parse().unwrap(),
        alias: None,
        origin: match ordinal % 2 {
            0 => Origin::Subscription(SubscriptionId::from_url(&format!(
                "user.created,{function},%2F"
            ))),
            _ => Origin::Execution(ExecutionId::at(SystemTime::now())),
        },
        ordinal,
        accepted_at: SystemTime::now(),
        not_before: None,
        priority: Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    }
}

fn failure() -> Failure {
    Failure::new(
        ErrorCode::FunctionFailed,
        Component::Function,
        Effect::Finished,
        "status 500",
    )
}

fn dlq_outcome() -> Outcome {
    Outcome::DeadLetter {
        reason: failure(),
        answer: Bytes::from_static(b"the answer"),
    }
}

/// The statistics of a queue that has only dead letters, after `dead` deliveries were given up.
fn stats_with_dlq(queue: &dyn Queue, dead: usize) -> Stats {
    let dead = match queue.guarantee() {
        DeliveryGuarantee::AtMostOnce => 0,
        DeliveryGuarantee::AtLeastOnce => dead,
    };
    Stats {
        dead,
        ..Stats::default()
    }
}

/// The functions and ordinals of leased deliveries, in order.
fn named(leased: &[LeasedDelivery]) -> Vec<(String, u32)> {
    leased
        .iter()
        .map(|leased| {
            (
                leased.delivery.function_id.to_string(),
                leased.delivery.ordinal,
            )
        })
        .collect()
}

async fn assert_lease_lost(queue: &dyn Queue, lease: &Lease, outcome: Outcome) {
    let settled = queue.settle(lease, outcome).await;
    assert_matches!(settled, Err(Error::LeaseLost(lost)) if lost == *lease);
}

/// Waits for deliveries and leases them, as the loop does.
async fn next(queue: &dyn Queue) -> Vec<LeasedDelivery> {
    let leased = async {
        loop {
            let leased = queue.lease(MANY).await.unwrap();
            if !leased.is_empty() {
                return leased;
            }
            queue.ready().await;
        }
    };
    timeout(PATIENCE, leased)
        .await
        .expect("a delivery is due in time")
}

/// Each delivery has one lease at a time. Those of a function are leased in order, with all their fields.
pub async fn leases_what_was_enqueued_once_and_in_order(queue: &dyn Queue) {
    let sent = deliveries("f", 3);
    queue.enqueue(sent.clone()).await.unwrap();
    let leased = queue.lease(MANY).await.unwrap();
    assert_eq!(
        named(&leased),
        [("f".into(), 0), ("f".into(), 1), ("f".into(), 2)]
    );
    for (sent, leased) in sent.iter().zip(&leased) {
        let delivery = &leased.delivery;
        assert_eq!((delivery.id, leased.lease.id), (sent.id, sent.id));
        assert_eq!(delivery.event, sent.event);
        assert_eq!(delivery.space, sent.space);
        assert_eq!(delivery.origin, sent.origin);
        assert_eq!(leased.attempts, 0);
    }
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    let stats = queue.stats();
    assert_eq!((stats.waiting, stats.waiting_bytes), (0, 0));
    assert_eq!(stats.leased, 3);
}

/// A delivery in backoff can be made due. It keeps its attempts, and repeating the request does not duplicate it.
pub async fn promoted_delivery_is_leased_once(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 1)).await.unwrap();
    let lease = next(queue).await[0].lease;
    assert!(!queue.promote(lease.id), "it is leased");
    let retry = Outcome::Retry {
        after: Duration::from_hours(1),
        counts: true,
    };
    queue.settle(&lease, retry).await.unwrap();
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    assert!(queue.promote(lease.id) && queue.promote(lease.id));
    let leased = next(queue).await;
    assert_eq!((leased.len(), leased[0].attempts), (1, 1));
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    assert!(!queue.promote(DeliveryId::random()));
}

/// The permits of the caller limit the number of leases.
pub async fn leases_no_more_than_there_are_permits(queue: &dyn Queue) {
    for function in 0..8 {
        queue
            .enqueue(deliveries(&format!("f{function}"), 1))
            .await
            .unwrap();
    }
    let permits = |free| Permits { free, total: 5 };
    assert_eq!(queue.lease(permits(0)).await.unwrap().len(), 0);
    assert_eq!(queue.lease(permits(5)).await.unwrap().len(), 5);
    assert_eq!(queue.lease(permits(1)).await.unwrap().len(), 1);
    assert_eq!(queue.stats().waiting, 2);
}

/// A function with a long backlog does not delay others.
pub async fn serves_functions_in_turn(queue: &dyn Queue) {
    queue.enqueue(deliveries("long", 4)).await.unwrap();
    queue.enqueue(deliveries("short", 1)).await.unwrap();
    let leased = queue.lease(MANY).await.unwrap();
    let order: Vec<_> = named(&leased)
        .into_iter()
        .map(|(function, _)| function)
        .collect();
    assert_eq!(order, ["long", "short", "long", "long", "long"]);
}

/// A function that hangs does not use up the permits.
pub async fn a_function_that_hangs_leaves_permits(queue: &dyn Queue) {
    queue.enqueue(deliveries("hangs", 100)).await.unwrap();
    let mut permits = Permits {
        free: 20,
        total: 20,
    };
    let hanging = queue.lease(permits).await.unwrap();
    assert_eq!(hanging.len(), 5, "a quarter of the permits");
    permits.free -= hanging.len();
    assert!(queue.lease(permits).await.unwrap().is_empty());
    queue.enqueue(deliveries("healthy", 1)).await.unwrap();
    let healthy = queue.lease(permits).await.unwrap();
    assert_eq!(named(&healthy), [("healthy".into(), 0)]);
    // When one of its deliveries ends, the function may have another one.
    queue
        .settle(&hanging[0].lease, Outcome::Delivered)
        .await
        .unwrap();
    let again = queue.lease(permits).await.unwrap();
    assert_eq!(named(&again), [("hangs".into(), 5)]);
}

/// Idle permits go to a function with free slots, except for a reserve from which other functions start.
pub async fn function_borrows_idle_permits_up_to_its_slots(queue: &dyn Queue) {
    let lease = async |free: usize, slots: usize| {
        let slots = move |_: &Space, _: &FunctionId| Capacity::Remote(slots);
        let permits = Permits { free, total: 20 };
        queue.lease_with(permits, &slots).await.unwrap()
    };
    queue.enqueue(deliveries("busy", 100)).await.unwrap();
    let first = lease(20, 12).await;
    assert_eq!(first.len(), 12, "its slots");
    assert_eq!(lease(8, 100).await.len(), 3, "all but the reserve");
    queue.enqueue(deliveries("quiet", 1)).await.unwrap();
    assert_eq!(named(&lease(5, 100).await), [("quiet".into(), 0)]);
    // The first permit that returns refills the reserve.
    for (leased, free, expected) in [(&first[0], 5, 0), (&first[1], 6, 1)] {
        let settled = queue.settle(&leased.lease, Outcome::Delivered);
        settled.await.unwrap();
        assert_eq!(lease(free, 100).await.len(), expected);
    }
}

/// The permits do not limit a function with instances, and it leaves them to other functions.
pub async fn function_with_instances_fills_its_slots(queue: &dyn Queue) {
    let slots = |_: &Space, function_id: &FunctionId| match function_id.as_str() {
        "busy" => Capacity::Instances(60),
        _ => Capacity::Unknown,
    };
    let lease = async |free: usize| {
        let permits = Permits { free, total: 20 };
        queue.lease_with(permits, &slots).await.unwrap()
    };
    queue.enqueue(deliveries("busy", 100)).await.unwrap();
    let running = lease(20).await;
    assert!(
        running
            .iter()
            .map(|leased| leased.delivery.ordinal)
            .eq(0..60)
    );
    queue.enqueue(deliveries("quiet", 1)).await.unwrap();
    assert_eq!(named(&lease(0).await), [("quiet".into(), 0)]);
    let settled = queue.settle(&running[0].lease, Outcome::Delivered);
    settled.await.unwrap();
    assert_eq!(named(&lease(0).await), [("busy".into(), 60)]);
}

/// A batch that does not fit as a whole is refused as a whole.
pub async fn a_full_queue_takes_nothing(queue: &dyn Queue) {
    for function in 0..9 {
        queue
            .enqueue(deliveries(&format!("f{function}"), 111))
            .await
            .unwrap();
    }
    let batch = || [deliveries("a", 1), deliveries("b", 1)].concat();
    let before = queue.stats();
    assert_eq!(before.waiting, 999);
    let refused = queue.enqueue(batch()).await;
    assert_eq!(refused, Err(Error::Full(Bound::Len(1_000))));
    assert_eq!(queue.stats(), before);
    let leased = queue.lease(Permits { free: 1, total: 1 }).await.unwrap();
    queue.enqueue(batch()).await.unwrap();
    assert_eq!(queue.stats().waiting, 1_000);
    drop(leased);
}

/// Completion notices are accepted although the queue is full.
pub async fn full_queue_accepts_ends(queue: &dyn Queue) {
    queue.enqueue(deliveries("greedy", 500)).await.unwrap();
    queue.enqueue(deliveries("other", 500)).await.unwrap();
    let end = Delivery {
        origin: Origin::End(DeliveryId::random()),
        ..delivery("greedy", 0, 100)
    };
    queue.enqueue(vec![end]).await.unwrap();
    assert_eq!(queue.stats().waiting, 1_001);
    let refused = queue.enqueue(deliveries("third", 1)).await;
    assert_eq!(refused, Err(Error::Full(Bound::Len(1_000))));
}

/// One function cannot fill the queue.
pub async fn function_share_is_enforced(queue: &dyn Queue) {
    queue.enqueue(deliveries("greedy", 500)).await.unwrap();
    let refused = queue.enqueue(deliveries("greedy", 1)).await;
    let bound = Bound::Function("greedy".parse().unwrap());
    assert_eq!(refused, Err(Error::Full(bound)));
    queue.enqueue(deliveries("other", 1)).await.unwrap();
}

/// The size of events is limited as well.
pub async fn events_have_their_bound(queue: &dyn Queue) {
    queue
        .enqueue(vec![delivery("large", 0, 900_000)])
        .await
        .unwrap();
    let refused = queue.enqueue(vec![delivery("other", 0, 200_000)]).await;
    assert_eq!(refused, Err(Error::Full(Bound::Bytes(1_000_000))));
    queue.enqueue(deliveries("other", 1)).await.unwrap();
    assert_eq!(queue.lease(MANY).await.unwrap().len(), 2);
    assert_eq!(queue.stats().waiting_bytes, 0);
    queue
        .enqueue(vec![delivery("other", 0, 200_000)])
        .await
        .unwrap();
}

/// A delivery that waits or runs is not accepted twice.
pub async fn duplicate_deliveries_are_enqueued_once(queue: &dyn Queue) {
    if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
        return;
    }
    let held = deliveries("a", 3);
    let (first, second) = tokio::join!(queue.enqueue(held.clone()), queue.enqueue(held.clone()));
    first.and(second).unwrap();
    queue.enqueue(held.clone()).await.unwrap();
    let more = [held.clone(), deliveries("b", 1)].concat();
    queue.enqueue(more.clone()).await.unwrap();
    let leased = queue.lease(MANY).await.unwrap();
    let names: HashSet<_> = leased.iter().map(|leased| leased.lease.id).collect();
    let expected: HashSet<_> = more.iter().map(|delivery| delivery.id).collect();
    assert_eq!((leased.len(), names), (4, expected));
    queue.enqueue(more.clone()).await.unwrap();
    assert!(queue.lease(MANY).await.unwrap().is_empty(), "it runs");
    for leased in &leased {
        let settled = queue.settle(&leased.lease, Outcome::Delivered).await;
        settled.unwrap();
    }
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    assert_eq!(queue.stats(), Stats::default());
}

/// Delivered and dead-lettered deliveries are not leased again, and are settled once.
pub async fn settled_deliveries_are_not_leased_again(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 2)).await.unwrap();
    let leased = queue.lease(MANY).await.unwrap();
    let outcomes = [Outcome::Delivered, dlq_outcome()];
    for (leased, outcome) in leased.iter().zip(outcomes) {
        queue.settle(&leased.lease, outcome).await.unwrap();
        assert_lease_lost(queue, &leased.lease, Outcome::Delivered).await;
        assert!(queue.extend(&leased.lease).await.is_err());
    }
    assert_eq!(queue.stats(), stats_with_dlq(queue, 1));
    sleep(LEASE_TIMEOUT + Duration::from_millis(50)).await;
    assert!(queue.lease(MANY).await.unwrap().is_empty());
}

/// A retry waits for its pause. The next lease has a higher epoch, and the first one can no longer settle the delivery.
pub async fn retried_delivery_returns_after_its_pause(queue: &dyn Queue) {
    queue.enqueue(deliveries("f", 1)).await.unwrap();
    let first = queue.lease(MANY).await.unwrap().remove(0);
    let began = Instant::now();
    let after = Duration::from_millis(300);
    queue
        .settle(
            &first.lease,
            Outcome::Retry {
                after,
                counts: true,
            },
        )
        .await
        .unwrap();
    assert_eq!(queue.stats().waiting, 1);
    let second = next(queue).await.remove(0);
    assert!(began.elapsed() >= after, "{:?}", began.elapsed());
    assert_eq!(second.lease.id, first.lease.id);
    assert!(second.lease.epoch > first.lease.epoch);
    assert_eq!(second.attempts, 1);
    assert!(second.age >= after, "{:?}", second.age);
    assert_lease_lost(queue, &first.lease, Outcome::Delivered).await;
    let uncounted = Outcome::Retry {
        after: Duration::ZERO,
        counts: false,
    };
    queue.settle(&second.lease, uncounted).await.unwrap();
    let third = next(queue).await.remove(0);
    assert_eq!(third.attempts, 1, "the second one does not count");
    queue
        .settle(&third.lease, Outcome::Delivered)
        .await
        .unwrap();
    assert_eq!(queue.stats(), Stats::default());
}

/// A delivery can be cancelled while it waits, with or without a pause, but not after it ended.
pub async fn waiting_delivery_can_be_cancelled(queue: &dyn Queue) {
    let sent = deliveries("f", 3);
    queue.enqueue(sent.clone()).await.unwrap();
    assert!(queue.has_waiting(sent[1].id));
    assert_eq!(queue.cancel(sent[1].id).await, Ok(true));
    assert_eq!(queue.cancel(sent[1].id).await, Ok(false));
    let leased = queue.lease(MANY).await.unwrap();
    assert!(!sent.iter().any(|delivery| queue.has_waiting(delivery.id)));
    assert_eq!(named(&leased), [("f".into(), 0), ("f".into(), 2)]);
    let again = Outcome::Retry {
        after: Duration::from_millis(1),
        counts: true,
    };
    queue.settle(&leased[0].lease, again).await.unwrap();
    assert_eq!(queue.cancel(sent[0].id).await, Ok(true));
    queue
        .settle(&leased[1].lease, Outcome::Delivered)
        .await
        .unwrap();
    assert_eq!(queue.cancel(sent[2].id).await, Ok(false));
    assert_eq!(queue.cancel(DeliveryId::random()).await, Ok(false));
    sleep(Duration::from_millis(20)).await;
    assert!(queue.lease(MANY).await.unwrap().is_empty());
    assert_eq!(queue.stats(), Stats::default());
}

/// The lease of a cancelled delivery is lost, and its function may have another one.
pub async fn leased_delivery_can_be_cancelled(queue: &dyn Queue) {
    let sent = deliveries("f", 3);
    queue.enqueue(sent.clone()).await.unwrap();
    let few = Permits { free: 8, total: 8 };
    let leased = queue.lease(few).await.unwrap();
    assert_eq!(named(&leased), [("f".into(), 0), ("f".into(), 1)]);
    let running = leased[0].lease;
    assert_eq!(queue.cancel(running.id).await, Ok(true));
    assert_eq!(queue.cancel(running.id).await, Ok(false));
    assert_eq!(queue.extend(&running).await, Err(Error::LeaseLost(running)));
    for outcome in [Outcome::Delivered, dlq_outcome()] {
        assert_lease_lost(queue, &running, outcome).await;
    }
    assert_eq!(named(&next(queue).await), [("f".into(), 2)]);
    assert_eq!((queue.stats().leased, queue.stats().waiting), (2, 0));
}

/// A delayed delivery counts as waiting, can be cancelled, and wakes [`Queue::ready`] when it is due.
pub async fn delayed_delivery_waits_for_its_time(queue: &dyn Queue) {
    let delay = Duration::from_millis(300);
    let began = Instant::now();
    let created = SystemTime::now();
    let delayed = |function, delay| Delivery {
        not_before: Some(SystemTime::now() + delay),
        ..delivery(function, 0, 100)
    };
    let cancelled = delayed("f", delay);
    let batch = vec![
        delayed("f", delay),
        cancelled.clone(),
        delayed("late", Duration::from_hours(1)),
        Delivery {
            not_before: Some(SystemTime::UNIX_EPOCH),
            ..delivery("past", 0, 100)
        },
    ];
    queue.enqueue(batch).await.unwrap();
    // The part of the delay that passed before the queue knew of it, by a clock that is never paused.
    let passed = SystemTime::now().duration_since(created).unwrap() + Duration::from_millis(1);
    assert_eq!(queue.stats().waiting, 4);
    assert_eq!(queue.cancel(cancelled.id).await, Ok(true));
    let mut leased = named(&next(queue).await);
    assert!(leased.contains(&("past".into(), 0)), "{leased:?}");
    // On a busy machine the delay may be over already.
    if leased.len() == 1 {
        leased.extend(named(&next(queue).await));
    }
    leased.sort();
    assert_eq!(leased, [("f".into(), 0), ("past".into(), 0)]);
    assert!(began.elapsed() + passed >= delay, "{:?}", began.elapsed());
    assert_eq!(queue.stats().waiting, 1);
}
