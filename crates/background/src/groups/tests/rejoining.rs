//! Accepted work enters its group late, or again.

use super::*;

/// Sends jobs and events in turn, each at a later time.
async fn send_mixed(node: &Emitter, marks: &str) {
    for (index, mark) in marks.chars().enumerate() {
        if index % 2 == 0 {
            send(node, "a", mark).await;
        } else {
            emit(node, "a", mark).await;
        }
    }
}

/// Like [`Cluster::work`], but delivers whatever is leased together in reverse, the worst order for a queue's workers.
async fn work_in_reverse(cluster: &Cluster, mut leased: Vec<(usize, LeasedDelivery)>) {
    loop {
        for (index, node) in cluster.nodes.iter().enumerate() {
            leased.extend(release(node).await.into_iter().map(|one| (index, one)));
        }
        if leased.is_empty() {
            return;
        }
        let runs_before = cluster.runs().len();
        while let Some((index, one)) = leased.pop() {
            deliver(&cluster.nodes[index], &one).await.unwrap();
        }
        assert!(
            cluster.runs().len() <= runs_before + 1,
            "{} ran together",
            cluster.runs()
        );
    }
}

/// Does what the nodes do when they notice that the limit is gone.
async fn lift_limit(cluster: &Cluster) {
    cluster.set_limit(None);
    let node = &cluster.nodes[0];
    let space = Space::default_space();
    let function_id = "f".parse().unwrap();
    let groups = node.jobs().groups();
    groups
        .record_lift(node.node(), &space, &function_id)
        .await
        .unwrap();
    groups
        .wakeups
        .push(GroupId::new(&space, &function_id, "a"), None);
}

#[tokio::test(start_paused = true)]
async fn queued_backlog_joins_its_group_when_a_limit_is_added() {
    let cluster = Cluster::new(1);
    cluster.set_limit(None);
    let [first, second] = &cluster.nodes;
    send_mixed(first, "123").await;
    send_mixed(second, "456").await;
    cluster.set_limit(Some(1));
    work_in_reverse(&cluster, Vec::new()).await;
    assert_eq!(cluster.runs(), "123456");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test(start_paused = true)]
async fn newer_member_waits_for_the_backlog_from_before_the_limit() {
    let cluster = Cluster::new(1);
    cluster.set_limit(None);
    let node = &cluster.nodes[0];
    send_mixed(node, "123").await;
    cluster.set_limit(Some(1));
    send_mixed(node, "45").await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "12345");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test(start_paused = true)]
async fn backlog_keeps_its_order_when_the_limit_is_removed() {
    let cluster = Cluster::new(1);
    send_mixed(&cluster.nodes[0], "123456").await;
    lift_limit(&cluster).await;
    work_in_reverse(&cluster, Vec::new()).await;
    assert_eq!(cluster.runs(), "123456");
}

#[tokio::test(start_paused = true)]
async fn rollback_recalls_the_members_that_were_released_under_a_higher_limit() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    send_mixed(node, "123456").await;
    cluster.set_limit(Some(100));
    let released = release(node).await;
    assert_eq!(released.len(), 6);
    cluster.set_limit(Some(1));
    work_in_reverse(&cluster, released.into_iter().map(|one| (0, one)).collect()).await;
    assert_eq!(cluster.runs(), "123456");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test(start_paused = true)]
async fn work_from_between_a_lift_and_its_rollback_keeps_its_place() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    send_mixed(node, "123").await;
    lift_limit(&cluster).await;
    send_mixed(node, "456").await;
    cluster.set_limit(Some(1));
    send_mixed(node, "78").await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "12345678");
}

#[tokio::test(start_paused = true)]
async fn lowered_limit_applies_to_members_in_the_queue() {
    let cluster = Cluster::new(5);
    let node = &cluster.nodes[0];
    send_mixed(node, "12345").await;
    let mut released = release(node).await;
    released.sort_by_key(|leased| std::cmp::Reverse(leased.delivery.accepted_at));
    cluster.set_limit(Some(2));
    for leased in &released {
        deliver(node, leased).await.unwrap();
    }
    assert_eq!(cluster.runs(), "21");
    // The check of a recalled member must not queue it.
    fire(node, CHECK_AFTER_MS).await;
    assert_eq!(release(node).await.len(), 2);
}

#[tokio::test]
async fn delayed_jobs_that_are_due_together_keep_their_order_on_two_nodes() {
    let cluster = Cluster::new(1);
    let due = StartTime::At(support::clock::now() + DAY);
    let marks: String = ('a'..='z').cycle().take(100).collect();
    for mark in marks.chars() {
        let sent = send_with(&cluster.nodes[0], "a", format!("mark-{mark}"), due);
        sent.await.unwrap();
    }
    *cluster.store.commit_delay.lock() = Duration::from_millis(1);
    let fire_all = async |node: &Emitter| {
        let timers = node.jobs().delay_timers();
        let at_ms = now_ms() + 86_400_000;
        while Box::pin(timers.release_due(at_ms)).await.unwrap().is_zero() {}
    };
    tokio::join!(fire_all(&cluster.nodes[0]), fire_all(&cluster.nodes[1]));
    *cluster.store.commit_delay.lock() = Duration::ZERO;
    cluster.work().await;
    assert_eq!(cluster.runs(), marks);
    assert_eq!(cluster.store.count("execution-timers/").await.unwrap(), 0);
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn cancelling_a_waiting_job_releases_nothing() {
    let cluster = Cluster::new(2);
    let node = &cluster.nodes[0];
    send_mixed(node, "12").await;
    let waiting = send(node, "a", '3').await;
    send(node, "a", '4').await;
    assert_eq!(release(node).await.len(), 2);
    let space = Space::default_space();
    node.executions().cancel(&space, waiting).await.unwrap();
    assert_eq!(release(node).await.len(), 0);
}

#[tokio::test]
async fn backlog_of_a_deleted_function_fails_without_retries() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    send_mixed(node, "12").await;
    *cluster.functions.registry.lock() = Arc::new(catalog::testing::registry([], []));
    let released = release(node).await;
    assert_eq!(released.len(), 2);
    for leased in &released {
        let failure = deliver(node, leased).await.unwrap_err();
        assert_eq!(
            (failure.code, failure.is_last),
            (ErrorCode::FunctionNotFound, true)
        );
    }
    // A function that only this node lacks may still appear.
    let key = Function::key_of("default", "f");
    cluster.store.put(&key, Bytes::new(), None).await.unwrap();
    assert!(!deliver(node, &released[0]).await.unwrap_err().is_last);
}

#[tokio::test(start_paused = true)]
async fn attempt_before_an_adoption_does_not_hide_a_lost_delivery() {
    let cluster = Cluster::new(1);
    cluster.set_limit(None);
    let node = &cluster.nodes[0];
    let id = send(node, "a", '1').await;
    let interrupted = release(node).await.remove(0);
    let space = Space::default_space();
    node.executions().begin(&space, id, 1).await.unwrap();
    cluster.set_limit(Some(1));
    assert_eq!(deliver(node, &interrupted).await, Ok(Completion::Void));
    let lost = release(node).await;
    assert_eq!(lost.len(), 1);
    fire(node, 2 * LEASE_MS + CHECK_AFTER_MS).await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "1");
}
