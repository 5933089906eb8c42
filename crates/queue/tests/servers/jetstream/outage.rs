//! A NATS that is killed, down or full.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use queue::backend::Bound;
use queue::{Delivery, DeliveryId, Error, Outcome};
use tokio::time::sleep;

use super::*;

/// What callers and functions saw.
#[derive(Debug, Default)]
struct Book {
    sent: BTreeSet<DeliveryId>,
    accepted: BTreeSet<DeliveryId>,
    delivered: BTreeMap<DeliveryId, usize>,
}

/// A queue that notices the end of an outage soon, and refuses an event only after its session has timed out.
async fn open_for_outage(nats: &Nats) -> JetStreamQueue {
    let mut options = with_short_session(options(&nats.url(), "c"));
    options.settings.operation_timeout = SHORT_SESSION;
    open(options).await
}

/// A server that is killed several times loses no accepted event, while events come and go.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_accepted_is_lost_when_nats_is_killed() {
    let mut nats = Nats::temporary().await;
    let queue = Arc::new(open_for_outage(&nats).await);
    let book = Arc::new(Mutex::new(Book::default()));
    let stop = tokio_util::sync::CancellationToken::new();
    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..8_u32 {
        let queue = Arc::clone(&queue);
        let book = Arc::clone(&book);
        let stop = stop.clone();
        callers.spawn(async move {
            while !stop.is_cancelled() {
                let batch = conformance::deliveries(&format!("f{caller}"), 1 + caller % 3);
                let ids: Vec<_> = batch.iter().map(|delivery| delivery.id).collect();
                book.lock().sent.extend(&ids);
                match queue.enqueue(batch).await {
                    Ok(()) => book.lock().accepted.extend(&ids),
                    // The pause of a caller that was refused.
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            }
        });
    }
    let deliver = |queue: Arc<JetStreamQueue>, book: Arc<Mutex<Book>>| async move {
        let few = Permits {
            free: 16,
            total: 32,
        };
        loop {
            let leased = queue.lease(few).await.unwrap();
            if leased.is_empty() {
                queue.ready().await;
            }
            let settling = leased.iter().map(|leased| {
                *book.lock().delivered.entry(leased.lease.id).or_default() += 1;
                queue.settle(&leased.lease, Outcome::Delivered)
            });
            futures_util::future::join_all(settling).await;
        }
    };
    let mut loops = tokio::task::JoinSet::new();
    loops.spawn(deliver(Arc::clone(&queue), Arc::clone(&book)));
    let accept_more = async || {
        let accepted = || book.lock().accepted.len();
        let enough = accepted() + 300;
        until("more were accepted", async || accepted() >= enough).await;
    };
    for outlasts_session in [false, true, false] {
        accept_more().await;
        nats.kill9();
        if outlasts_session {
            let began = Instant::now();
            until("events were refused for a whole session", async || {
                let batch = conformance::deliveries("probe", 1);
                book.lock().sent.insert(batch[0].id);
                queue.enqueue(batch).await.unwrap_err();
                began.elapsed() >= SHORT_SESSION
            })
            .await;
        }
        nats.restart().await;
    }
    accept_more().await;
    stop.cancel();
    callers.join_all().await;
    until("all accepted came", async || {
        let book = book.lock();
        book.accepted
            .iter()
            .all(|id| book.delivered.contains_key(id))
    })
    .await;
    until("nothing is left", async || {
        queue.stats() == Stats::default()
    })
    .await;
    let book = book.lock();
    let never_sent = book.delivered.keys().find(|id| !book.sent.contains(*id));
    assert_eq!(never_sent, None);
    let accepted = book.accepted.len();
    let twice = book.delivered.values().filter(|times| **times > 1).count();
    println!(
        "accepted {accepted}, delivered {}, of them more than once {twice}",
        book.delivered.len()
    );
}

/// A queue opens without NATS, refuses events in time and says what to do, and works when NATS is there.
#[tokio::test]
async fn a_queue_waits_for_nats() {
    let mut nats = Nats::unstarted();
    let queue = open_for_outage(&nats).await;
    let began = Instant::now();
    let refused = queue.enqueue(conformance::deliveries("f", 1)).await;
    assert!(began.elapsed() < 3 * SHORT_SESSION, "{:?}", began.elapsed());
    let Err(Error::Unavailable(why)) = refused else {
        panic!("{refused:?}");
    };
    assert!(
        why.contains(&nats.url()) && why.contains("queue.jetstream.servers"),
        "{why}"
    );
    assert_eq!(queue.stats(), Stats::default());
    nats.restart().await;
    until("it takes events", async || {
        queue.enqueue(conformance::deliveries("f", 1)).await.is_ok()
    })
    .await;
    let leased = next(&queue).await.remove(0);
    queue
        .settle(&leased.lease, Outcome::Delivered)
        .await
        .unwrap();
}

/// The end of a delivery during an outage is written afterwards.
#[tokio::test]
async fn an_end_during_an_outage_is_told_afterwards() {
    let mut nats = Nats::temporary().await;
    let queue = open_for_outage(&nats).await;
    queue
        .enqueue(conformance::deliveries("f", 2))
        .await
        .unwrap();
    let leased = lease_at_least(&queue, 2).await;
    nats.kill9();
    let settle = |index: usize| queue.settle(&leased[index].lease, Outcome::Delivered);
    tokio::try_join!(settle(0), settle(1)).unwrap();
    nats.restart().await;
    wait_until_empty(&nats, &queue).await;
}

#[tokio::test]
async fn events_beyond_the_stream_limit_are_refused() {
    let nats = Nats::temporary().await;
    let mut options = options(&nats.url(), "c");
    options.settings.len_max = 2;
    let queue = open(options).await;
    let batch = || conformance::deliveries("f", 3);
    queue.enqueue(batch()).await.unwrap();
    queue.enqueue(batch()).await.unwrap();
    let before = queue.stats();
    let refused = queue.enqueue(batch()).await;
    let Err(Error::Full(Bound::Storage(why))) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(queue.recent_overflow().as_ref(), Some(&why));
    assert!(
        why.contains("queue.jetstream.len_max") && why.contains("hearth-c-held"),
        "{why}"
    );
    assert_eq!(queue.stats(), before);
    // Deliveries can end although the stream is full: first some of a record, and then all of it.
    for leased in queue.lease(MANY).await.unwrap().iter().take(4) {
        queue
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    queue.enqueue(batch()).await.unwrap();
    let mut large = batch().remove(0);
    large.event = vec![0; 1 << 20].into();
    let refused = queue.enqueue(vec![Delivery { ..large }]).await;
    assert_matches!(
        refused,
        Err(Error::TooLarge { .. } | Error::Full(Bound::Bytes(_)))
    );
}

/// A killed server may restore records that were deleted just before. Their deliveries are not repeated.
#[tokio::test]
async fn records_restored_by_a_killed_server_are_not_redelivered() {
    let mut nats = Nats::temporary().await;
    let queue = open_for_outage(&nats).await;
    for function in ["one", "three"] {
        let count = if function == "one" { 1 } else { 3 };
        for _ in 0..20 {
            let batch = conformance::deliveries(function, count);
            queue.enqueue(batch).await.unwrap();
        }
    }
    let mut ended = 0;
    while ended < 80 {
        for leased in next(&queue).await {
            queue
                .settle(&leased.lease, Outcome::Delivered)
                .await
                .unwrap();
            ended += 1;
        }
    }
    nats.restart().await;
    wait_until_empty(&nats, &queue).await;
}
