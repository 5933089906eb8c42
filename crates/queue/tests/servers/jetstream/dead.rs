//! The limits of dead letters: only their age deletes them.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use metrics::Counter;
use queue::backend::jetstream::{Meters, Options};
use queue::backend::{Bound, conformance};
use queue::{DeliveryId, Error, JetStreamQueue, Queue};
use test_servers::Nats;

use super::nodes::dlq_outcome;
use super::{Unknown, lease_at_least, next, open, options_of, until, wait_until_empty};

/// Makes this many dead letters, one after the other, and returns their ids in that order.
async fn fill_dlq(queue: &JetStreamQueue, count: usize) -> Vec<DeliveryId> {
    let mut ids = Vec::new();
    for _ in 0..count {
        queue
            .enqueue(conformance::deliveries("f", 1))
            .await
            .unwrap();
        for leased in next(queue).await {
            queue.settle(&leased.lease, dlq_outcome()).await.unwrap();
            ids.push(leased.lease.id);
        }
    }
    ids
}

async fn listed(queue: &JetStreamQueue) -> Vec<DeliveryId> {
    let letters = queue.list_dlq(0, 1_000).await.unwrap();
    letters.iter().map(|letter| letter.delivery.id).collect()
}

/// Opens a queue that counts the dead letters that it drops.
async fn open_counting(options: Options, dropped: &Arc<AtomicU64>) -> JetStreamQueue {
    let meters = Meters {
        dropped: Counter::from_arc(Arc::<AtomicU64>::clone(dropped)),
        ..Meters::none()
    };
    let opened = JetStreamQueue::open(options, Arc::new(Unknown), meters).await;
    opened.unwrap()
}

#[tokio::test]
async fn expired_dead_letters_are_dropped_and_counted() {
    let nats = Nats::temporary().await;
    let dropped = Arc::new(AtomicU64::new(0));
    let options = |node| {
        let mut options = options_of(node, &nats.url(), "c");
        options.dead_age_max = Duration::from_millis(1);
        options.settings.sweep_interval = Duration::from_millis(200);
        options
    };
    let one = open_counting(options("a"), &dropped).await;
    let other = open_counting(options("b"), &dropped).await;
    fill_dlq(&one, 20).await;
    until("each one is dropped and counted", async || {
        listed(&other).await.is_empty()
            && dropped.load(Ordering::Relaxed) == 20
            && one.stats().dead + other.stats().dead == 0
    })
    .await;
}

#[tokio::test]
async fn node_with_lower_limits_keeps_and_counts_the_dead_letters_of_others() {
    let nats = Nats::temporary().await;
    let one = open(options_of("a", &nats.url(), "c")).await;
    let ids = fill_dlq(&one, 20).await;
    let mut small = options_of("b", &nats.url(), "c");
    (small.dead_len_max, small.dead_bytes_max) = (2, 1_000);
    small.limits.len_max = 10;
    let other = open(small).await;
    until("all are counted", async || {
        (other.fullest_dead_letter_share()).is_some_and(|share| share.len == 20)
    })
    .await;
    let rejected = other.enqueue(conformance::deliveries("f", 1)).await;
    assert_matches!(rejected, Err(Error::Full(Bound::DeadLetters(..))));
    assert_eq!(listed(&other).await, ids);
}

#[tokio::test]
async fn dead_letters_wait_while_their_stream_is_full() {
    let nats = Nats::temporary().await;
    let mut options = options_of("a", &nats.url(), "c");
    options.dead_bytes_max = 8_000;
    let queue = open(options).await;
    let sent = conformance::deliveries("f", 60);
    queue.enqueue(sent.clone()).await.unwrap();
    let leased = lease_at_least(&queue, sent.len()).await;
    let settled = leased
        .iter()
        .map(|leased| queue.settle(&leased.lease, dlq_outcome()));
    let mut purged = BTreeSet::new();
    let purge = async {
        until("the stream is nearly full", async || {
            listed(&queue).await.len() >= 20
        })
        .await;
        until("every letter was written", async || {
            for id in listed(&queue).await {
                assert_eq!(queue.purge(id).await, Ok(true));
                purged.insert(id);
            }
            purged.len() == sent.len()
        })
        .await;
    };
    let (settled, ()) = tokio::join!(join_all(settled), purge);
    settled.into_iter().for_each(Result::unwrap);
    assert_eq!(purged, sent.iter().map(|delivery| delivery.id).collect());
    wait_until_empty(&nats, &queue).await;
}
