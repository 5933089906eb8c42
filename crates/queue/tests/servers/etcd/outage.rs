//! An etcd that is killed, hangs, or is down.

use std::assert_matches;

use protocol::Effect;
use queue::{Error, Outcome};

use super::*;

fn one() -> Vec<Delivery> {
    conformance::deliveries("f", 1)
}

#[tokio::test]
async fn accepted_events_survive_a_killed_etcd() {
    let mut etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let queue = cluster.node("n1").await;
    let mut ids = enqueue(&queue, 50).await;
    let leased = queue.lease(Permits { free: 8, total: 8 }).await.unwrap();
    etcd.kill9();
    let started = Instant::now();
    let unknown = one();
    let unknown_id = unknown[0].id;
    let refused = queue.enqueue(unknown).await.unwrap_err();
    assert!(
        started.elapsed() < 2 * cluster.settings.operation_timeout,
        "{:?}",
        started.elapsed()
    );
    assert_eq!(refused.code(), protocol::ErrorCode::StoreUnavailable);
    // The first event was on its way when the connection broke, and may be accepted when etcd is back. This one is not.
    let refused = queue.enqueue(one()).await.unwrap_err();
    assert_eq!(refused.effect(), Effect::Refused, "{refused}");
    // Running deliveries continue meanwhile, and their ends are written when etcd is back.
    for leased in leased {
        queue
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
        ids.remove(&leased.lease.id);
    }
    etcd.restart().await;
    until("events are accepted again", async || {
        let more = one();
        let id = more[0].id;
        let is_accepted = queue.enqueue(more).await.is_ok();
        if is_accepted {
            ids.insert(id);
        }
        is_accepted
    })
    .await;
    let mut received = BTreeSet::new();
    until("all came that were accepted", async || {
        received.extend(ids_of(&queue.lease(MANY).await.unwrap()));
        received.is_superset(&ids)
    })
    .await;
    received.remove(&unknown_id);
    assert_eq!(received, ids);
}

/// The error says that the event may have been accepted.
#[tokio::test]
async fn an_etcd_that_hangs_is_told_within_the_timeout() {
    let etcd = Etcd::temporary().await;
    let mut cluster = Cluster::on(&etcd);
    let timeout = Duration::from_secs(2);
    cluster.settings.operation_timeout = timeout;
    let queue = cluster.node("n1").await;
    let ids = enqueue(&queue, 5).await;
    etcd.stop();
    let batch = one();
    let hung = batch[0].id;
    let started = Instant::now();
    let answer = queue.enqueue(batch).await.unwrap_err();
    assert!(started.elapsed() < 3 * timeout, "{:?}", started.elapsed());
    assert_matches!(answer, Error::MayBeAccepted(_), "{answer}");
    assert_eq!(answer.effect(), Effect::Interrupted);
    let started = Instant::now();
    let answer = queue.enqueue(one()).await.unwrap_err();
    assert_eq!(answer.effect(), Effect::Refused, "{answer}");
    assert!(started.elapsed() < timeout, "it is known by now");
    etcd.cont();
    until("events are accepted again", async || {
        queue.enqueue(one()).await.is_ok()
    })
    .await;
    let mut received = BTreeSet::new();
    until("all came that were accepted", async || {
        received.extend(ids_of(&queue.lease(MANY).await.unwrap()));
        received.len() >= ids.len() + 2
    })
    .await;
    assert!(received.is_superset(&ids));
    // The event had reached etcd, so it was accepted exactly once.
    assert!(
        received.contains(&hung) && received.len() == ids.len() + 2,
        "{received:?}"
    );
}

/// A transaction whose answer is lost is executed once, and reported as done.
#[tokio::test]
async fn a_lost_answer_is_found_again() {
    let etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let mut cluster = Cluster::on(&etcd);
    cluster.settings = settings([link.url(), etcd.url()]);
    let queue = cluster.node("n1").await;
    let mut ids = enqueue(&queue, 3).await;
    link.lose_responses();
    ids.extend(enqueue(&queue, 3).await);
    let leased = lease_all(&queue, &ids).await;
    assert_eq!(leased.len(), 6);
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::GetOptions::new()
        .with_prefix()
        .with_count_only();
    let held = client
        .get("hearth/test/queue/held/", Some(all))
        .await
        .unwrap();
    assert_eq!(held.count(), 6);
}

/// The scheduler retries like this if its node was paused while queueing a slot.
#[tokio::test]
async fn unconfirmed_event_that_is_repeated_after_its_end_is_not_delivered_again() {
    let etcd = Etcd::temporary().await;
    let mut cluster = Cluster::on(&etcd);
    cluster.settings.operation_timeout = Duration::from_secs(2);
    let queue = cluster.node("n1").await;
    let batch = one();
    enqueue(&queue, 1).await;
    queue.lease(MANY).await.unwrap();
    etcd.stop();
    let answer = queue.enqueue(batch.clone()).await.unwrap_err();
    assert_matches!(answer, Error::MayBeAccepted(_), "{answer}");
    etcd.cont();
    let leased = lease_all(&queue, &[batch[0].id].into()).await;
    let settled = queue.settle(&leased[0].lease, Outcome::Delivered).await;
    assert_eq!(settled, Ok(()));
    queue.enqueue(batch).await.unwrap();
    assert_eq!(queue.stats().waiting, 0);
}

/// Simulates a restart of all etcd members: the response is lost, and connections fail for a while.
#[tokio::test]
async fn a_lost_answer_and_refused_connections_do_not_end_the_session() {
    let etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let mut cluster = Cluster::on(&etcd);
    cluster.settings = EtcdSettings {
        operation_timeout: Duration::from_secs(1),
        ..settings([link.url()])
    };
    let queue = cluster.node("n1").await;
    let ids = enqueue(&queue, 1).await;
    let running = lease_all(&queue, &ids).await;
    link.lose_responses();
    let answer = queue.enqueue(one()).await.unwrap_err();
    assert_matches!(answer, Error::MayBeAccepted(_), "{answer}");
    let address = link.address();
    drop(link);
    until("connections are refused", async || {
        let refused = queue.enqueue(one()).await.unwrap_err();
        refused.to_string().contains("Connection refused")
    })
    .await;
    let _link = Link::between(address, etcd.address()).await;
    until("events are accepted again", async || {
        queue.enqueue(one()).await.is_ok()
    })
    .await;
    let settled = queue.settle(&running[0].lease, Outcome::Delivered).await;
    assert_eq!(settled, Ok(()));
}

/// A node that etcd does not hear for longer than its session delivers nothing more, and starts a new session.
#[tokio::test]
async fn a_node_that_is_cut_off_gives_up_what_it_has() {
    let etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let mut cluster = Cluster::on(&etcd);
    let other = cluster.node("n2").await;
    cluster.settings = EtcdSettings {
        operation_timeout: Duration::from_secs(2),
        ..settings([link.url()])
    };
    let cut = cluster.node_with(with_short_session(options("n1"))).await;
    let ids = enqueue(&cut, 10).await;
    let leased = lease_all(&cut, &ids).await;
    link.cut();
    until("its leases are lost", async || {
        cut.extend(&leased[0].lease).await.is_err()
    })
    .await;
    let settled = cut.settle(&leased[0].lease, Outcome::Delivered).await;
    assert_eq!(settled, Err(Error::LeaseLost(leased[0].lease)));
    assert!(cut.lease(MANY).await.unwrap().is_empty());
    let refused = cut.enqueue(one()).await.unwrap_err();
    assert_eq!(refused.effect(), Effect::Refused, "{refused}");
    let taken = lease_all(&other, &ids).await;
    assert!(taken.iter().all(|leased| leased.attempts == 0));
    link.heal();
    until("it accepts again", async || {
        cut.enqueue(one()).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_queue_is_opened_while_etcd_is_down() {
    let mut etcd = Etcd::unstarted();
    let cluster = Cluster::on(&etcd);
    let queue = cluster.node_with(without_session(options("n1"))).await;
    let refused = queue.enqueue(one()).await.unwrap_err();
    assert_matches!(refused, Error::Unavailable(_), "{refused}");
    etcd.restart().await;
    until("events are accepted", async || {
        queue.enqueue(one()).await.is_ok()
    })
    .await;
}

/// The node writes nothing after the restore, so no failed transaction tells it.
#[tokio::test]
async fn restored_deliveries_of_an_idle_node_are_delivered() {
    let mut etcd = Etcd::temporary().await;
    let queue = Cluster::on(&etcd).node("n1").await;
    let ids = enqueue(&queue, 3).await;
    etcd.back_up();
    for leased in lease_all(&queue, &ids).await {
        let settled = queue.settle(&leased.lease, Outcome::Delivered);
        settled.await.unwrap();
    }
    // Nobody waits for the end of a delivery, but a cancellation returns when it and all earlier changes are written.
    for id in enqueue(&queue, 1).await {
        assert_eq!(queue.cancel(id).await, Ok(true));
    }
    etcd.restore().await;
    lease_all(&queue, &ids).await;
}
