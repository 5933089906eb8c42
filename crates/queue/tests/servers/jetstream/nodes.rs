//! Several nodes on one NATS: what one has, what the others take over, and what they see of each other.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use queue::{DeliveryId, Error, Origin, Outcome};
use test_servers::Link;

use super::*;

pub(super) fn dlq_outcome() -> Outcome {
    let code = ErrorCode::FunctionFailed;
    let component = Component::Function;
    Outcome::DeadLetter {
        reason: Failure::new(code, component, Effect::Finished, "status 500"),
        answer: Bytes::from_static(b"no"),
    }
}

fn again() -> Outcome {
    Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    }
}

/// Checks that no delivery and no dead letter is left, with a node that starts after all others have ended.
async fn assert_nothing_left(nats: &Nats) {
    let last = open(options_of("last", &nats.url(), "c")).await;
    wait_until_empty(nats, &last).await;
}

/// A partitioned node loses its deliveries to a peer, and cannot change them when it returns.
#[tokio::test]
async fn a_node_that_was_cut_off_settles_nothing() {
    let nats = Nats::temporary().await;
    let link = Link::to(nats.address()).await;
    let url = format!("nats://{}", link.address());
    let cut = open(with_short_session(options_of("cut", &url, "c"))).await;
    let other = open(with_short_session(options_of("other", &nats.url(), "c"))).await;
    let sent = [
        conformance::deliveries("one", 1),
        conformance::deliveries("three", 3),
        conformance::deliveries("waits", 1),
    ];
    for batch in &sent {
        cut.enqueue(batch.clone()).await.unwrap();
    }
    let few = Permits { free: 4, total: 4 };
    let mut before = Vec::new();
    until("four are leased", async || {
        before.extend(cut.lease(few).await.unwrap());
        before.len() >= 4
    })
    .await;
    // One of three ended while there was a connection.
    let ended = before
        .iter()
        .position(|leased| leased.delivery.function_id.to_string() == "three");
    let ended = before.remove(ended.unwrap());
    cut.settle(&ended.lease, Outcome::Delivered).await.unwrap();
    let started = before[0].lease;
    cut.start(&started, true).await.unwrap();
    link.cut();
    let taken = lease_at_least(&other, 4).await;
    for leased in &taken {
        assert_eq!(leased.attempts, u32::from(leased.lease.id == started.id));
        assert!(leased.handling.is_suspect);
    }
    assert!(taken.iter().all(|leased| leased.lease.id != ended.lease.id));
    until("it begins nothing more", async || {
        cut.lease(MANY).await.unwrap().is_empty()
    })
    .await;
    link.heal();
    for (leased, outcome) in before
        .iter()
        .zip([Outcome::Delivered, again(), dlq_outcome()])
    {
        let lost = cut.settle(&leased.lease, outcome).await;
        assert_eq!(lost, Err(Error::LeaseLost(leased.lease)), "{leased:?}");
    }
    until("it knows that it has nothing", async || {
        cut.stats() == Stats::default()
    })
    .await;
    for leased in &taken {
        other
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    // The node handles new deliveries as before.
    cut.enqueue(conformance::deliveries("new", 1))
        .await
        .unwrap();
    let new = next(&cut).await.remove(0);
    cut.settle(&new.lease, Outcome::Delivered).await.unwrap();
    drop((cut, other));
    assert_nothing_left(&nats).await;
}

/// NATS stores a record, but its answer and the connection are lost. A peer delivers the record before the node is back.
#[tokio::test]
async fn unanswered_write_does_not_bring_back_a_delivered_record() {
    let nats = Nats::temporary().await;
    let link = Link::to(nats.address()).await;
    let url = format!("nats://{}", link.address());
    let mut options = with_short_session(options_of("cut", &url, "c"));
    options.settings.operation_timeout = SHORT_SESSION;
    let cut = open(options).await;
    let other = open(with_short_session(options_of("other", &nats.url(), "c"))).await;
    link.lose_responses_from(&["unanswered"]);
    let sent = cut.enqueue(conformance::deliveries("unanswered", 1)).await;
    assert_matches!(sent, Err(Error::MayBeAccepted(_)));
    let taken = next(&other).await.remove(0);
    other
        .settle(&taken.lease, Outcome::Delivered)
        .await
        .unwrap();
    drop(other);
    link.heal();
    // This write follows all that waited in the client.
    let later = conformance::deliveries("later", 1);
    until("the node is back", async || {
        cut.enqueue(later.clone()).await.is_ok()
    })
    .await;
    let leased = next(&cut).await;
    let ids: Vec<_> = leased.iter().map(|leased| leased.lease.id).collect();
    assert_eq!(ids, [later[0].id]);
    cut.settle(&leased[0].lease, Outcome::Delivered)
        .await
        .unwrap();
    wait_until_empty(&nats, &cut).await;
}

/// A node that shuts down leaves waiting deliveries to the others at once, and none of them counts an attempt.
#[tokio::test]
async fn a_node_that_ends_leaves_what_waits() {
    let nats = Nats::temporary().await;
    let options_of = |node| {
        let mut options = options_of(node, &nats.url(), "c");
        // A takeover after the session timeout would take longer than the test.
        options.settings.session_timeout = Duration::from_mins(2);
        options
    };
    let first = open(options_of("a")).await;
    let second = open(options_of("b")).await;
    let sent = conformance::deliveries("f", 3);
    first.enqueue(sent.clone()).await.unwrap();
    first.close(Instant::now() + PATIENCE).await;
    assert!(first.lease(MANY).await.unwrap().is_empty());
    let refused = first.enqueue(conformance::deliveries("f", 1)).await;
    assert_matches!(refused, Err(Error::Unavailable(_)));
    let taken = tokio::time::timeout(PATIENCE, next(&second)).await.unwrap();
    let ids: Vec<_> = taken.iter().map(|leased| leased.lease.id).collect();
    assert_eq!(ids, sent.iter().map(|sent| sent.id).collect::<Vec<_>>());
    assert!(taken.iter().all(|leased| leased.attempts == 0));
}

/// A restarted node has its deliveries again at once, with their attempts.
#[tokio::test]
async fn a_restarted_node_has_what_it_had() {
    let nats = Nats::temporary().await;
    let options = || options(&nats.url(), "c");
    let before = open(options()).await;
    let sent = conformance::deliveries("f", 2);
    before.enqueue(sent.clone()).await.unwrap();
    let leased = before.lease(MANY).await.unwrap();
    before.settle(&leased[0].lease, again()).await.unwrap();
    drop(before);
    let after = open(options()).await;
    assert_eq!(after.stats().waiting, 2);
    let leased = after.lease(MANY).await.unwrap();
    let attempts: Vec<_> = leased.iter().map(|leased| leased.attempts).collect();
    assert_eq!(attempts, [1, 0]);
}

/// Debian's server would drop its oldest record for a new one of these sizes.
#[tokio::test]
async fn stream_at_its_limit_of_bytes_empties_after_a_restart() {
    let nats = Nats::temporary().await;
    full_stream_empties_after_a_restart(|| {
        let mut options = options(&nats.url(), "c");
        options.settings.bytes_max = "16KiB".parse().unwrap();
        options
    })
    .await;
}

/// Takeovers and stored starts replace records, which a full stream may refuse.
pub(crate) async fn full_stream_empties_after_a_restart(options: impl Fn() -> Options) {
    let one = || conformance::deliveries("f", 1);
    let before = open(options()).await;
    until("it accepts", async || before.enqueue(one()).await.is_ok()).await;
    let mut accepted = 1;
    while before.enqueue(one()).await.is_ok() {
        accepted += 1;
    }
    drop(before);
    let after = open(options()).await;
    let leased = lease_at_least(&after, accepted).await;
    for leased in &leased {
        after.start(&leased.lease, true).await.unwrap();
    }
    let refused = after.enqueue(one()).await;
    assert_matches!(refused, Err(Error::Full(_)));
    assert_eq!(after.problem(), None);
    for leased in &leased {
        after
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    let mut again = 0_usize;
    while after.enqueue(one()).await.is_ok() {
        again += 1;
    }
    assert!(again.abs_diff(accepted) <= 1, "{again} after {accepted}");
}

#[tokio::test]
async fn workflows_pass_a_stream_at_either_limit() {
    let nats = Nats::temporary().await;
    for (cluster, len_max, bytes_max) in [("len", 20, "1MiB"), ("bytes", 1_000, "64KiB")] {
        workflows_pass_a_full_stream(|| {
            let mut options = options(&nats.url(), cluster);
            options.settings.len_max = len_max;
            options.settings.bytes_max = bytes_max.parse().unwrap();
            options
        })
        .await;
    }
}

/// The reserve for workflows is bounded, admits no events, and leaves space for a takeover.
pub(crate) async fn workflows_pass_a_full_stream(options: impl Fn() -> Options) {
    let event = || conformance::deliveries("f", 1);
    let work = || {
        let mut work = conformance::deliveries("f", 1);
        work[0].origin = Origin::Workflow(ExecutionId::at(SystemTime::now()));
        work
    };
    let before = open(options()).await;
    until("it accepts", async || before.enqueue(event()).await.is_ok()).await;
    let mut events = 1;
    let mut workflows = 0;
    while before.enqueue(event()).await.is_ok() {
        events += 1;
    }
    let refusal = loop {
        match before.enqueue(work()).await {
            Ok(()) => workflows += 1,
            Err(refusal) => break refusal.to_string(),
        }
        let refused = before.enqueue(event()).await;
        assert_matches!(refused, Err(Error::Full(_)));
    };
    assert!(workflows >= 4, "{workflows} beside {events}: {refusal}");
    assert!(refusal.contains("used their reserve"), "{refusal}");
    drop(before);

    let after = open(options()).await;
    for leased in lease_at_least(&after, events + workflows).await {
        let settled = after.settle(&leased.lease, Outcome::Delivered);
        settled.await.unwrap();
    }
    after.enqueue(event()).await.unwrap();
}

/// A delivery that is cancelled, dead, redriven or purged on one node is so on all.
#[tokio::test]
async fn nodes_see_what_others_have() {
    let nats = Nats::temporary().await;
    let [one, other] = ["a", "b"].map(|node| options_of(node, &nats.url(), "c"));
    let one = open(one).await;
    let other = open(other).await;
    let sent = conformance::deliveries("f", 3);
    let alone = conformance::deliveries("alone", 1);
    one.enqueue(sent.clone()).await.unwrap();
    one.enqueue(alone.clone()).await.unwrap();
    let leased = one.lease(MANY).await.unwrap();
    let lease_of = |id| {
        leased
            .iter()
            .find(|leased| leased.lease.id == id)
            .unwrap()
            .lease
    };
    for id in [sent[1].id, alone[0].id] {
        assert_eq!(other.cancel(id).await, Ok(true));
        assert_eq!(other.cancel(id).await, Ok(false));
        let lease = lease_of(id);
        assert_eq!(one.extend(&lease).await, Err(Error::LeaseLost(lease)));
    }
    assert_eq!(other.cancel(DeliveryId::random()).await, Ok(false));
    for id in [sent[0].id, sent[2].id] {
        one.settle(&lease_of(id), dlq_outcome()).await.unwrap();
    }
    let letters = other.list_dlq(0, 10).await.unwrap();
    let ids: Vec<_> = letters.iter().map(|letter| letter.delivery.id).collect();
    assert_eq!(ids, [sent[0].id, sent[2].id]);
    assert_eq!(letters[0].answer, Bytes::from_static(b"no"));
    until("all know how many there are", async || {
        other.stats().dead == 2
    })
    .await;
    assert_eq!(other.purge(sent[2].id).await, Ok(true));
    assert_eq!(one.purge(sent[2].id).await, Ok(false));
    let (by_one, by_other) = tokio::join!(one.redrive(sent[0].id), other.redrive(sent[0].id));
    let redriven = [by_one.unwrap(), by_other.unwrap()];
    assert_eq!(redriven.iter().filter(|redriven| **redriven).count(), 1);
    let node = if redriven[0] { &one } else { &other };
    let again = next(node).await.remove(0);
    assert_eq!((again.lease.id, again.attempts), (sent[0].id, 0));
    node.settle(&again.lease, Outcome::Delivered).await.unwrap();
    drop((one, other));
    assert_nothing_left(&nats).await;
}

#[tokio::test]
async fn orderly_end_stores_the_starts_that_were_only_in_memory() {
    let nats = Nats::temporary().await;
    let first = open(options_of("a", &nats.url(), "c")).await;
    let second = open(options_of("b", &nats.url(), "c")).await;
    let sent = conformance::deliveries("f", 2);
    first.enqueue(sent).await.unwrap();
    let started = lease_at_least(&first, 2).await[0].lease;
    first.start(&started, false).await.unwrap();
    first.close(Instant::now() + PATIENCE).await;
    for leased in lease_at_least(&second, 2).await {
        assert_eq!(leased.attempts, u32::from(leased.lease.id == started.id));
    }
}

/// There are so many records that each peer takes its own share first.
#[tokio::test]
async fn peers_take_over_each_record_of_a_large_backlog_once() {
    const RECORDS: usize = 2_400;
    let nats = Nats::temporary().await;
    let node = async |name| {
        let mut options = options_of(name, &nats.url(), "c");
        (options.limits.len_max, options.limits.bytes_max) = (100_000, 1 << 25);
        open(options).await
    };
    let first = node("a").await;
    let peers = [node("b").await, node("c").await];
    let mut left = BTreeSet::new();
    for _ in 0..RECORDS / 100 {
        let batches = (0..100).map(|_| conformance::deliveries("f", 1));
        let batches = batches.inspect(|batch| left.extend(batch.iter().map(|sent| sent.id)));
        let written = batches.map(|batch| first.enqueue(batch));
        try_join_all(written).await.unwrap();
    }
    first.close(Instant::now() + PATIENCE).await;
    let permits = Permits {
        free: 10_000,
        total: 10_000,
    };
    until("the peers have all", async || {
        for peer in &peers {
            for leased in peer.lease(permits).await.unwrap() {
                assert!(left.remove(&leased.lease.id), "twice: {leased:?}");
            }
        }
        left.is_empty()
    })
    .await;
}
