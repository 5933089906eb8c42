//! Stored work that cannot be queued fails visibly, and does not block its group.

use protocol::execution::Status;
use queue::delivery::is_retryable;

use super::*;

/// Deletes the only record under a prefix, or replaces its value.
async fn damage(cluster: &Cluster, prefix: &str, value: Option<&'static [u8]>) {
    let store = &cluster.store;
    let entries = store.list(prefix).await.unwrap().entries;
    let [entry] = &entries[..] else {
        panic!("{entries:?}");
    };
    if let Some(value) = value {
        store.put(&entry.key, value.into(), None).await.unwrap();
    } else {
        store.delete(&entry.key, None).await.unwrap();
    }
}

/// Checks that a delivery fails permanently and becomes a dead letter. Returns the reason.
async fn dead_letter(node: &Arc<Emitter>, leased: &LeasedDelivery) -> Failure {
    let stored = Delivery::decode(&leased.delivery.encode()).unwrap();
    assert_eq!(stored.group_ticket, leased.delivery.group_ticket);
    let reason = deliver(node, leased).await.unwrap_err();
    assert!(!is_retryable(&reason, &[]), "{reason:?}");
    let outcome = Outcome::DeadLetter {
        reason: reason.clone(),
        answer: Bytes::new(),
    };
    let invoker = DeliveryInvoker::new(Arc::clone(node), node.queue().guarantee());
    let settled = invoker.failed(leased, &reason, outcome.clone()).await;
    assert_eq!(settled, outcome);
    invoker.dead_letter_stored(&leased.delivery).await;
    reason
}

#[tokio::test]
async fn event_with_a_missing_or_damaged_payload_becomes_a_dead_letter() {
    for value in [None, Some(&b"damaged"[..])] {
        let cluster = Cluster::new(1);
        let node = &cluster.nodes[0];
        emit(node, "a", '1').await;
        damage(&cluster, "parked/", value).await;
        emit(node, "a", '2').await;
        let leased = release(node).await;
        assert_eq!(leased.len(), 1);
        let reason = dead_letter(node, &leased[0]).await;
        assert!(reason.message.contains("or damaged"), "{reason}");
        cluster.work().await;
        assert_eq!(cluster.runs(), "2");
        assert_eq!(cluster.store.count(PREFIX).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn job_with_a_missing_or_damaged_payload_fails() {
    for value in [None, Some(&b"damaged"[..])] {
        let cluster = Cluster::new(1);
        let node = &cluster.nodes[0];
        emit(node, "a", '1').await;
        let first = cluster.store.list("parked/").await.unwrap().entries;
        let id = send(node, "a", '2').await;
        let mut parked = cluster.store.list("parked/").await.unwrap().entries;
        parked.retain(|entry| !first.contains(entry));
        damage(&cluster, &parked[0].key, value).await;
        send(node, "a", '3').await;
        cluster.work().await;
        let space = Space::default_space();
        let (execution, _) = node.executions().get(&space, id).await.unwrap();
        assert_eq!(execution.status, Status::Failed);
        assert_eq!(cluster.runs(), "13");
    }
}

#[tokio::test]
async fn dead_letter_of_an_oversized_event_identifies_it() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    let event = event("a", &"x".repeat(100_000));
    node.emit(&[emission(&event)], None, "/").await.unwrap();
    let original = release(node).await.remove(0);
    node.queue().cancel(original.delivery.id).await.unwrap();
    let key = &original.delivery.group_ticket.as_ref().unwrap().member_key;
    let (record, _) = node.jobs().groups().read(key).await.unwrap().unwrap();
    let too_large = Failure::from(&queue::Error::TooLarge { bytes: 2, max: 1 });
    let dispatcher = node.jobs().group_dispatcher();
    let queueing = || Box::pin(dispatcher.queue_placeholder(&record.member, 1, too_large.clone()));
    assert!(queueing().await.unwrap());

    let leased = release(node).await.remove(0);
    assert!(leased.delivery.encode().len() < 1_000);
    assert_eq!(leased.delivery.origin, original.delivery.origin);
    let reason = dead_letter(node, &leased).await;
    assert_eq!(reason.code, ErrorCode::PayloadTooLarge);
    assert!(reason.message.contains(&event.id), "{reason}");

    // An event that has left its group gets no further placeholder.
    node.queue().cancel(leased.delivery.id).await.unwrap();
    assert!(queueing().await.unwrap());
    assert!(release(node).await.is_empty());
}

#[tokio::test]
async fn placeholder_that_a_full_queue_rejects_is_offered_again() {
    let cluster = Cluster::new(1);
    let [full, other] = &cluster.nodes;
    emit(full, "a", '1').await;
    damage(&cluster, "parked/", None).await;
    let filler = queue::backend::conformance::deliveries("g", 1).remove(0);
    let another = || Delivery {
        id: DeliveryId::random(),
        function_id: "f".parse().unwrap(),
        ..filler.clone()
    };
    while full.queue().enqueue(vec![another()]).await.is_ok() {}
    let leased = release(full).await;
    assert!(leased.iter().all(|one| one.delivery.group_ticket.is_none()));
    fire(other, LEASE_MS).await;
    dead_letter(other, &release(other).await[0]).await;
}

#[tokio::test]
async fn malformed_timer_is_set_aside_and_its_group_advances() {
    let cluster = Cluster::new(1);
    let [dead, alive] = &cluster.nodes;
    emit(dead, "a", '1').await;
    damage(&cluster, "group-timers/", Some(b"{")).await;
    fire(alive, LEASE_MS).await;
    deliver(alive, &release(alive).await[0]).await.unwrap();
    assert_eq!(cluster.runs(), "1");
    assert_eq!(cluster.leftovers().await, 0);
    assert_eq!(cluster.store.count("damaged/").await.unwrap(), 1);
}

/// The keys of the members of all groups, in order.
async fn member_keys(cluster: &Cluster) -> Vec<String> {
    let entries = cluster.store.list(PREFIX).await.unwrap().entries;
    let keys = entries.into_iter().map(|entry| entry.key);
    keys.filter(|key| !key.ends_with(view::HEAD)).collect()
}

async fn is_set_aside(cluster: &Cluster, key: &str) -> bool {
    let kept = cluster.store.get(&damaged::key(key)).await.unwrap();
    kept.is_some() && cluster.store.get(key).await.unwrap().is_none()
}

#[tokio::test]
async fn damaged_waiting_member_is_set_aside_and_the_others_run_in_order() {
    for is_event in [false, true] {
        let cluster = Cluster::new(1);
        let node = &cluster.nodes[0];
        for mark in "12345".chars() {
            if is_event {
                emit(node, "a", mark).await;
            } else {
                send(node, "a", mark).await;
            }
        }
        let keys = member_keys(&cluster).await;
        for key in &keys[1..3] {
            damage(&cluster, key, Some(b"{")).await;
        }
        cluster.work().await;
        assert_eq!(cluster.runs(), "145");
        assert!(is_set_aside(&cluster, &keys[1]).await && is_set_aside(&cluster, &keys[2]).await);
        assert_eq!(cluster.store.count("parked/").await.unwrap(), 2);
        assert_eq!(cluster.leftovers().await, 2);
    }
}

#[tokio::test]
async fn queued_event_with_a_damaged_member_becomes_a_dead_letter() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    emit(node, "a", '1').await;
    emit(node, "a", '2').await;
    let leased = release(node).await.remove(0);
    let key = member_keys(&cluster).await.remove(0);
    damage(&cluster, &key, Some(b"{")).await;
    let reason = dead_letter(node, &leased).await;
    assert!(reason.message.contains(&key), "{reason}");
    cluster.work().await;
    assert_eq!(cluster.runs(), "2");
    assert!(is_set_aside(&cluster, &key).await);
}

#[tokio::test]
async fn event_with_a_damaged_tombstone_still_becomes_a_dead_letter() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    emit(node, "a", '1').await;
    damage(&cluster, "parked/", None).await;
    let leased = release(node).await.remove(0);
    dead_letter(node, &leased).await;
    // The delivery is repeated, as if its node had died before it stored the dead letter.
    damage(&cluster, "group-failures/", Some(b"{")).await;
    let reason = dead_letter(node, &leased).await;
    assert!(reason.message.contains("group-failures/"), "{reason}");
}

#[tokio::test]
async fn damaged_head_is_rebuilt_without_queueing_a_running_member_again() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    emit(first, "a", '1').await;
    let leased = release(first).await.remove(0);
    let admission = first.jobs().groups().admit(&leased).await.unwrap();
    let GroupAdmission::Admitted(running) = admission else {
        panic!("it is the first of its group");
    };
    running.start().await.unwrap();
    let head = cluster.store.list(PREFIX).await.unwrap().entries.remove(0);
    damage(&cluster, &head.key, Some(b"{")).await;
    emit(second, "a", '2').await;
    send(second, "a", '3').await;
    assert!(release(second).await.is_empty());
    fire(second, LEASE_MS).await;
    assert!(release(second).await.is_empty());
    running.succeed(Duration::ZERO).await.unwrap();
    cluster.work().await;
    assert_eq!(cluster.runs(), "23");
    let kept = cluster.store.get(&damaged::key(&head.key)).await.unwrap();
    assert_eq!(kept.unwrap().value, "{");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn job_with_a_damaged_record_keeps_its_payload_and_its_group_advances() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    send(first, "a", '1').await;
    damage(&cluster, "executions/", Some(b"{")).await;
    send(first, "a", '2').await;
    let key = member_keys(&cluster).await.remove(0);
    // The other node has no cached copy of the record.
    dead_letter(second, &release(first).await[0]).await;
    fire(second, CHECK_AFTER_MS).await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "2");
    assert!(is_set_aside(&cluster, &key).await);
    assert_eq!(cluster.store.count("parked/").await.unwrap(), 1);
}

#[tokio::test]
async fn job_with_a_damaged_record_does_not_stop_the_cancellation_of_its_group() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    send(first, "a", '1').await;
    damage(&cluster, "executions/", Some(b"{")).await;
    let intact = send(first, "a", '2').await;
    let space = Space::default_space();
    let request = protocol::api::CancelGroups::default();
    let cancelled = Box::pin(second.cancel_groups(&space, &request)).await;
    assert_eq!(cancelled.unwrap().executions, [intact]);
}
