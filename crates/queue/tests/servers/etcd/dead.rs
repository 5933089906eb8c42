//! Dead letters of a cluster.

use std::assert_matches;

use bytes::Bytes;
use protocol::{Component, Effect, ErrorCode, Failure};
use queue::{Error, Outcome};

use super::*;

pub(super) async fn fill_dlq(queue: &EtcdQueue, count: u32) -> BTreeSet<DeliveryId> {
    let ids = enqueue(queue, count).await;
    for leased in lease_all(queue, &ids).await {
        let code = ErrorCode::FunctionFailed;
        let component = Component::Function;
        let reason = Failure::new(code, component, Effect::Finished, "status 404");
        let answer = Bytes::from_static(b"no such order");
        let outcome = Outcome::DeadLetter { reason, answer };
        queue.settle(&leased.lease, outcome).await.unwrap();
    }
    ids
}

pub(super) async fn listed(queue: &EtcdQueue) -> BTreeSet<DeliveryId> {
    let all = queue.list_dlq(0, 10_000).await.unwrap();
    all.iter().map(|dead| dead.delivery.id).collect()
}

/// Every node lists all dead letters, and redrives and purges those of others.
#[tokio::test]
async fn all_nodes_list_the_same_dead_letters() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let one = cluster.node("n1").await;
    let other = cluster.node("n2").await;
    let mut ids = fill_dlq(&one, 40).await;
    ids.extend(fill_dlq(&other, 40).await);
    // Settling does not wait until the letter is written, but listing waits for the letters of the same node.
    listed(&one).await;
    assert_eq!(listed(&other).await, ids);
    assert_eq!(listed(&one).await, ids);
    until("both count them", async || {
        one.stats().dead == 80 && other.stats().dead == 80
    })
    .await;

    let of_one = *ids.first().unwrap();
    let of_other = *ids.last().unwrap();
    for (id, queue) in [(of_one, &other), (of_other, &one)] {
        let dead = queue.find_in_dlq(id).await.unwrap().unwrap();
        assert_eq!(dead.answer, Bytes::from_static(b"no such order"));
        assert_eq!(queue.redrive(id).await, Ok(true));
        assert_eq!(ids_of(&lease_all(queue, &[id].into()).await), [id].into());
        ids.remove(&id);
    }
    let purged = *ids.first().unwrap();
    let (first, second) = tokio::join!(one.purge(purged), other.purge(purged));
    assert!(first.unwrap() ^ second.unwrap(), "one of them did it");
    ids.remove(&purged);
    assert_eq!(listed(&other).await, ids);
    assert_eq!(one.redrive(purged).await, Ok(false));
}

/// Two nodes may write dead letters in the same microsecond: no page ends between the two.
#[tokio::test]
async fn dead_letters_at_one_position_are_all_listed() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let queue = cluster.node("n1").await;
    let ids = fill_dlq(&queue, 6).await;
    let letters = queue.list_dlq(0, 10).await.unwrap();
    // The third and the fourth one get the position of the second.
    let same = letters[1].position;
    let mut client = plain_client(etcd.url()).await;
    let prefix = "hearth/test/queue/dead/";
    for letter in &letters[2..4] {
        let under = format!("{prefix}{:016x}.", letter.position);
        let all = etcd_client::GetOptions::new().with_prefix();
        let response = client.get(under.as_str(), Some(all)).await.unwrap();
        let record = &response.kvs()[0];
        let key = record.key_str().unwrap();
        let moved = key.replace(&under, &format!("{prefix}{same:016x}."));
        client.put(moved, record.value(), None).await.unwrap();
        client.delete(key, None).await.unwrap();
    }
    for (max, pages) in [
        (1, [1, 3, 1, 1].as_slice()),
        (2, &[4, 2]),
        (3, &[4, 2]),
        (4, &[4, 2]),
        (5, &[5, 1]),
        (6, &[6]),
    ] {
        let mut after = 0;
        let mut seen = Vec::new();
        for len in pages {
            let page = queue.list_dlq(after, max).await.unwrap();
            assert_eq!(page.len(), *len, "of {pages:?}");
            after = page.last().unwrap().position;
            seen.extend(page.iter().map(|dead| dead.delivery.id));
        }
        assert_eq!(seen.len(), 6);
        assert_eq!(BTreeSet::from_iter(seen), ids);
        assert!(queue.list_dlq(after, max).await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn purge_whose_answer_is_lost_may_have_happened() {
    let etcd = Etcd::temporary().await;
    let link = Link::to(etcd.address()).await;
    let mut cluster = Cluster::on(&etcd);
    let other = cluster.node("n2").await;
    // With a second endpoint the node finds out what happened.
    for has_second in [true, false] {
        let second = has_second.then(|| etcd.url());
        cluster.settings = EtcdSettings {
            operation_timeout: Duration::from_secs(2),
            ..settings([link.url()].into_iter().chain(second))
        };
        let queue = cluster.node(if has_second { "n3" } else { "n4" }).await;
        let id = *fill_dlq(&queue, 1).await.first().unwrap();
        assert!(listed(&queue).await.contains(&id));
        // Only the request that removes a letter has both of its keys.
        link.lose_responses_from(&["/queue/dead/", "/queue/dead-name/"]);
        let purged = queue.purge(id).await;
        let is_expected = match purged {
            Ok(is_purged) => is_purged && has_second,
            Err(Error::MayBeAccepted(_)) => !has_second,
            Err(_) => false,
        };
        assert!(is_expected, "{purged:?}, {has_second}");
        assert!(!listed(&other).await.contains(&id));
        link.heal();
    }
}

/// Two nodes that redrive the same one at once make one delivery of it.
#[tokio::test]
async fn dead_letter_is_redriven_once() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let one = cluster.node("n1").await;
    let other = cluster.node("n2").await;
    for id in fill_dlq(&one, 10).await {
        let (first, second) = tokio::join!(one.redrive(id), other.redrive(id));
        assert!(first.unwrap() ^ second.unwrap());
    }
    assert_eq!(one.stats().waiting + other.stats().waiting, 10);
}

#[tokio::test]
async fn dead_letters_are_kept_until_they_expire() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let options = Options {
        dead_len_max: 3,
        dead_bytes_max: 3_000,
        // Longer than the interval of the maintenance.
        dead_age_max: Duration::from_secs(7),
        ..options("n1")
    };
    let age_max = options.dead_age_max;
    let queue = cluster.node_with(options).await;
    let started = Instant::now();
    let ids = fill_dlq(&queue, 20).await;
    until("they expire", async || {
        let left = listed(&queue).await;
        assert!(left == ids || started.elapsed() >= age_max, "{left:?}");
        left.is_empty() && queue.stats().dead == 0
    })
    .await;
    let mut client = plain_client(etcd.url()).await;
    let all = etcd_client::GetOptions::new()
        .with_prefix()
        .with_count_only();
    let names = client.get("hearth/test/queue/dead-name/", Some(all)).await;
    assert_eq!(names.unwrap().count(), 0);
}

#[tokio::test]
async fn dead_letters_of_other_nodes_fill_the_backlog_until_they_are_purged() {
    let etcd = Etcd::temporary().await;
    let cluster = Cluster::on(&etcd);
    let mut small = options("n2");
    (small.dead_len_max, small.limits.len_max) = (5, 15);
    let one = cluster.node("n1").await;
    let ids = fill_dlq(&one, 20).await;
    let other = cluster.node_with(small).await;
    let counted = || {
        other
            .fullest_dead_letter_share()
            .map_or(0, |share| share.len)
    };
    until("all are counted", async || counted() == 20).await;
    let rejected = other.enqueue(conformance::deliveries("f", 1)).await;
    assert_matches!(
        rejected,
        Err(Error::Full(queue::backend::Bound::DeadLetters(..)))
    );
    assert_eq!(one.purge(*ids.first().unwrap()).await, Ok(true));
    until("the purge is counted", async || counted() == 19).await;
    enqueue(&other, 1).await;
}
