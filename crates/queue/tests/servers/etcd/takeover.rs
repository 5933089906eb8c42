//! Takeover of the deliveries of nodes that are gone, or were silent for too long.

use std::assert_matches;

use queue::{Error, Outcome};

use super::*;

/// Settles deliveries on these nodes until all of `ids` are done.
async fn finish(queues: &[&EtcdQueue], ids: &BTreeSet<DeliveryId>) -> Vec<LeasedDelivery> {
    let mut all = Vec::new();
    until("all were delivered", async || {
        for queue in queues {
            for leased in queue.lease(MANY).await.unwrap() {
                let settled = queue.settle(&leased.lease, Outcome::Delivered).await;
                settled.unwrap();
                all.push(leased);
            }
        }
        ids_of(&all).is_superset(ids)
    })
    .await;
    all
}

#[tokio::test]
async fn a_restarted_node_delivers_what_it_held() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let before = cluster.node("n1").await;
    let ids = enqueue(&before, 20).await;
    let leased = before.lease(MANY).await.unwrap();
    before
        .settle(&leased[0].lease, Outcome::Delivered)
        .await
        .unwrap();
    let mut left = ids.clone();
    left.remove(&leased[0].lease.id);
    let started = leased[1].lease;
    before.start(&started, true).await.unwrap();
    // By now etcd has the end of this delivery, but not that of the next one.
    before.list_dlq(0, 1).await.unwrap();
    enqueue(&before, 1).await;
    drop(before);
    let after = cluster.node("n1").await;
    let mut received = Vec::new();
    until("what was left came", async || {
        received.extend(after.lease(MANY).await.unwrap());
        received.len() > left.len()
    })
    .await;
    assert!(ids_of(&received).is_superset(&left));
    assert!(!ids_of(&received).contains(&leased[0].lease.id));
    for leased in received {
        assert_eq!(leased.attempts, u32::from(leased.lease.id == started.id));
        assert!(leased.handling.is_suspect);
    }
}

/// An earlier version stores no start, so each of its deliveries that was due may have run.
#[tokio::test]
async fn due_deliveries_of_a_dead_earlier_version_use_an_attempt() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let before = cluster.node("n1").await;
    let mut sent = conformance::deliveries("f", 2);
    sent[1].not_before = Some(std::time::SystemTime::now() + Duration::from_secs(8));
    before.enqueue(sent.clone()).await.unwrap();
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::GetOptions::new().with_prefix();
    let owners = client
        .get("hearth/test/queue/owner/", Some(all))
        .await
        .unwrap();
    // {"n": "n1"}
    client
        .put(owners.kvs()[0].key(), *b"\x81\xa1n\xa2n1", None)
        .await
        .unwrap();
    drop(before);
    let after = cluster.node("n1").await;
    let ids = sent.iter().map(|delivery| delivery.id).collect();
    for leased in lease_all(&after, &ids).await {
        assert_eq!(leased.attempts, u32::from(leased.lease.id == sent[0].id));
    }
}

/// When a node dies right after it queued a slot of a schedule, another one queues it again.
#[tokio::test]
async fn duplicate_enqueue_is_taken_over_once() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let dies = cluster.node("n1").await;
    let lives = cluster.node("n2").await;
    let both = conformance::deliveries("f", 5);
    dies.enqueue(both.clone()).await.unwrap();
    enqueue(&dies, 1).await;
    lives.enqueue(both[1..].to_vec()).await.unwrap();
    drop(dies);
    cluster.deaths.dead("n1");
    until("it was taken over", async || lives.stats().waiting == 6).await;
    let leased = lives.lease(MANY).await.unwrap();
    assert_eq!((leased.len(), ids_of(&leased).len()), (6, 6));
    for leased in &leased {
        let settled = lives.settle(&leased.lease, Outcome::Delivered).await;
        settled.unwrap();
    }
    // By now etcd has the ends of these deliveries.
    lives.list_dlq(0, 1).await.unwrap();
    drop(lives);
    let after = cluster.node("n2").await;
    enqueue(&after, 1).await;
    assert_eq!(after.lease(MANY).await.unwrap().len(), 1, "nothing is left");
}

/// Each delivery moves to one of the remaining nodes when gossip knows of the death, before the session expires.
#[tokio::test]
async fn work_of_a_dead_node_is_taken_over() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let dies = cluster.node("n1").await;
    let second = cluster.node("n2").await;
    let third = cluster.node("n3").await;
    let ids = enqueue(&dies, 300).await;
    drop(dies);
    cluster.deaths.dead("n1");
    let known = Instant::now();
    until("it was taken over", async || {
        second.stats().waiting + third.stats().waiting == 300
    })
    .await;
    let took = known.elapsed();
    // The others wait for 6 s without a keep-alive. The last one was at most a second before the death, so the session lasts 9 s more.
    assert!(took < Duration::from_secs(9), "{took:?}");
    assert!(second.stats().waiting > 50 && third.stats().waiting > 50);
    let all = finish(&[&second, &third], &ids).await;
    assert_eq!(all.len(), 300);
    assert!(all.iter().all(|leased| leased.attempts == 0));
}

#[tokio::test]
async fn deliveries_are_taken_over_when_the_session_of_a_dead_node_ends() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let dies = cluster.node_with(with_short_session(options("n1"))).await;
    let other = cluster.node("n2").await;
    let ids = enqueue(&dies, 10).await;
    drop(dies);
    finish(&[&other], &ids).await;
}

/// A node that gossip takes for dead, but that etcd hears, keeps its deliveries.
#[tokio::test]
async fn node_alive_in_etcd_keeps_its_deliveries() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let alive = cluster.node("n1").await;
    let other = cluster.node("n2").await;
    let ids = enqueue(&alive, 5).await;
    let leased = lease_all(&alive, &ids).await;
    cluster.deaths.dead("n1");
    // The takeover from a node that dies later shows that there was enough time for one.
    let dies = cluster.node("n3").await;
    enqueue(&dies, 1).await;
    drop(dies);
    cluster.deaths.dead("n3");
    let waiting = || alive.stats().waiting + other.stats().waiting;
    until("the dead node was taken over", async || waiting() > 0).await;
    // Etcd accepts this only in a session that still exists.
    enqueue(&alive, 1).await;
    assert_eq!(waiting(), 2);
    for leased in leased {
        alive
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
}

/// A node whose session ended loses its leases and can settle nothing. Then it continues with a new session.
#[tokio::test]
async fn a_node_whose_session_ended_settles_nothing() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let silent = cluster.node("n1").await;
    let other = cluster.node("n2").await;
    let ids = enqueue(&silent, 5).await;
    let leased = lease_all(&silent, &ids).await;
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::GetOptions::new().with_prefix();
    let sessions = client
        .get("hearth/test/queue/session/", Some(all))
        .await
        .unwrap();
    let session = sessions.kvs().iter().find(|record| {
        let value = String::from_utf8_lossy(record.value());
        value.contains("n1")
    });
    client.lease_revoke(session.unwrap().lease()).await.unwrap();
    until("its leases are lost", async || {
        silent.extend(&leased[0].lease).await.is_err()
    })
    .await;
    for leased in &leased {
        let settled = silent.settle(&leased.lease, Outcome::Delivered).await;
        assert_eq!(settled, Err(Error::LeaseLost(leased.lease)));
    }
    let again = finish(&[&silent, &other], &ids).await;
    assert!(again.iter().all(|leased| leased.attempts == 0));
    until("it accepts again", async || {
        silent
            .enqueue(conformance::deliveries("f", 1))
            .await
            .is_ok()
    })
    .await;
}

/// A node that shuts down writes what ended. The others get the rest at once, and it has cost no attempt.
#[tokio::test]
async fn a_node_that_ends_in_order_leaves_what_waits() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let leaves = cluster.node("n1").await;
    let stays = cluster.node("n2").await;
    let mut ids = enqueue(&leaves, 10).await;
    let mut leased = leaves.lease(MANY).await.unwrap();
    let cut = leased.pop().unwrap();
    let tried = leased.pop().unwrap();
    leaves.start(&cut.lease, false).await.unwrap();
    let again = Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    };
    leaves.settle(&tried.lease, again).await.unwrap();
    for leased in leased {
        ids.remove(&leased.lease.id);
        leaves
            .settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    ids.extend(enqueue(&leaves, 1).await);
    leaves.close(Instant::now() + PATIENCE).await;
    let refused = leaves.enqueue(conformance::deliveries("f", 1)).await;
    assert_matches!(refused, Err(Error::Unavailable(_)));
    let all = finish(&[&stays], &ids).await;
    assert_eq!(all.len(), 3);
    for leased in all {
        let ran = [cut.lease.id, tried.lease.id].contains(&leased.lease.id);
        assert_eq!(leased.attempts, u32::from(ran));
        assert!(!leased.handling.is_suspect);
    }
    let mut client = plain_client(etcd.url()).await;
    until("nothing of it is left in etcd", async || {
        let all = etcd_client::GetOptions::new()
            .with_prefix()
            .with_keys_only();
        let left = client.get("hearth/test/queue/", Some(all)).await.unwrap();
        // The session and the owner record of the node that stays.
        left.kvs().len() == 2
    })
    .await;
}

/// Deliveries that wait for longer than a second move to a node with free permits, which costs no attempt.
#[tokio::test]
async fn a_node_without_permits_leaves_what_waits_to_others() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let busy = cluster.node("n1").await;
    let idle = cluster.node("n2").await;
    let ids = enqueue(&busy, 300).await;
    let mut running = Vec::new();
    let took_all = busy.lease(Permits { free: 1, total: 1 }).await.unwrap();
    assert_eq!(took_all.len(), 1, "it has no permits left");
    running.extend(took_all);
    let mut left = ids.clone();
    for leased in &running {
        left.remove(&leased.lease.id);
    }
    let received = finish(&[&idle], &left).await;
    assert_eq!(ids_of(&received), left, "each on one node");
    assert!(received.iter().all(|leased| leased.attempts == 0));
    assert_eq!(busy.stats().waiting, 0);
    for leased in running {
        let settled = busy.settle(&leased.lease, Outcome::Delivered).await;
        settled.unwrap();
    }
    let mut client = plain_client(etcd.url()).await;
    until("nothing is left in etcd", async || {
        let all = etcd_client::GetOptions::new()
            .with_prefix()
            .with_count_only();
        let held = client
            .get("hearth/test/queue/held/", Some(all.clone()))
            .await;
        let owners = client.get("hearth/test/queue/owner/", Some(all)).await;
        (held.unwrap().count(), owners.unwrap().count()) == (0, 2)
    })
    .await;
}

/// A node that takes over a batch does not repeat the deliveries that have ended.
#[tokio::test]
async fn ended_deliveries_of_a_batch_are_not_repeated() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let dies = cluster.node("n1").await;
    let event: Vec<Delivery> = conformance::deliveries("f", 200);
    let ids: BTreeSet<_> = event.iter().map(|delivery| delivery.id).collect();
    dies.enqueue(event).await.unwrap();
    let leased = lease_all(&dies, &ids).await;
    let mut left = ids.clone();
    for leased in &leased[..150] {
        left.remove(&leased.lease.id);
        dies.settle(&leased.lease, Outcome::Delivered)
            .await
            .unwrap();
    }
    let again = Outcome::Retry {
        after: Duration::ZERO,
        counts: false,
    };
    dies.start(&leased[160].lease, true).await.unwrap();
    dies.settle(&leased[160].lease, again).await.unwrap();
    // These are written after the changes above.
    enqueue(&dies, 3).await;
    let mut client = plain_client(etcd.url()).await;
    until("all changes are written", async || {
        let all = etcd_client::GetOptions::new()
            .with_prefix()
            .with_count_only();
        let held = client
            .get("hearth/test/queue/held/", Some(all))
            .await
            .unwrap();
        held.count() == 1 + 151 + 3
    })
    .await;
    drop(dies);
    let after = cluster.node("n1").await;
    let mut received = Vec::new();
    until("what was left came", async || {
        received.extend(after.lease(MANY).await.unwrap());
        received.len() >= left.len() + 3
    })
    .await;
    received.retain(|leased| leased.delivery.ordinal > 0 || ids.contains(&leased.lease.id));
    assert_eq!(ids_of(&received), left);
    for leased in received {
        let is_other = leased.delivery.ordinal != 160;
        assert!(
            is_other || leased.attempts == 0,
            "the one attempt did not count"
        );
    }
}

#[tokio::test]
async fn a_delivery_is_cancelled_through_any_node() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let holder = cluster.node("n1").await;
    let other = cluster.node("n2").await;
    let third = cluster.node("n3").await;
    let event = conformance::deliveries("f", 3);
    holder.enqueue(event.clone()).await.unwrap();
    let leased = holder.lease(Permits { free: 4, total: 4 }).await.unwrap();
    let running = leased[0].lease;
    let waiting = event[1].id;
    assert_eq!(other.cancel(waiting).await, Ok(true));
    assert_eq!(third.cancel(waiting).await, Ok(false));
    assert_eq!(third.cancel(running.id).await, Ok(true));
    assert_eq!(
        holder.extend(&running).await,
        Err(Error::LeaseLost(running))
    );
    assert_eq!(other.cancel(DeliveryId::random()).await, Ok(false));
    assert_eq!(holder.stats().waiting, 1);
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::GetOptions::new().with_prefix();
    let left = client
        .get("hearth/test/queue/cancel/", Some(all))
        .await
        .unwrap();
    assert_eq!(left.kvs().len(), 0, "no request is left");
}

#[tokio::test]
async fn session_with_a_damaged_status_does_not_count_as_gone() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let _queue = cluster.node("n1").await;
    let mut client = plain_client(etcd.url()).await;
    let root = format!("{}/test/queue", cluster.settings.prefix);
    let key = |kind: &str, id: u64| format!("{root}/{kind}/{id:016x}");
    let owner = rmp_serde::to_vec_named(&serde_json::json!({"n": "n2"})).unwrap();
    client.put(key("session", 1), "{", None).await.unwrap();
    client
        .put(key("owner", 1), owner.clone(), None)
        .await
        .unwrap();
    // An owner without a session is removed. The second removal shows that the round of the first one has finished.
    for id in [2, 3] {
        client
            .put(key("owner", id), owner.clone(), None)
            .await
            .unwrap();
        until("the owner without a session is removed", async || {
            client.get(key("owner", id), None).await.unwrap().count() == 0
        })
        .await;
    }
    assert_eq!(client.get(key("owner", 1), None).await.unwrap().count(), 1);
}

/// Waits until the nodes have stopped polling etcd.
async fn wait_until_idle(etcd: &Etcd) {
    until("the nodes stopped polling", async || {
        let before = etcd.reads().await;
        tokio::time::sleep(Duration::from_millis(1500)).await;
        etcd.reads().await <= before
    })
    .await;
}

#[tokio::test]
async fn idle_node_stops_polling_and_still_notices_a_leaving_peer_at_once() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let leaving = cluster.node("n1").await;
    let staying = cluster.node("n2").await;
    let ids = enqueue(&leaving, 3).await;
    wait_until_idle(&etcd).await;
    let left_at = Instant::now();
    leaving.close(left_at + PATIENCE).await;
    finish(&[&staying], &ids).await;
    // Without the watch, the next read would come several seconds later.
    assert!(left_at.elapsed() < Duration::from_secs(4));
}

#[tokio::test]
async fn idle_node_responds_to_a_cancel_request_after_its_member_of_etcd_hangs() {
    let trio = Etcd::temporary_trio().await;
    let mut members = Vec::from_iter(&trio);
    // A follower comes first, so that stopping it causes no election.
    if members[0].is_leader().await {
        members.rotate_left(1);
    }
    let node_on = async |name: &str, members: &[&Etcd]| {
        let cluster = Cluster {
            settings: settings(members.iter().map(|member| member.url())),
            deaths: Arc::default(),
        };
        cluster.node(name).await
    };
    let holder = node_on("n1", &members).await;
    let asker = node_on("n2", &members[1..]).await;
    let ids = enqueue(&holder, 1).await;
    wait_until_idle(members[0]).await;
    members[0].stop();
    let stopped_at = Instant::now();
    assert!(asker.cancel(*ids.first().unwrap()).await.unwrap());
    assert!(stopped_at.elapsed() < Duration::from_secs(7));
}
