//! What the sweep reads, and how it finds the rest.

use super::super::index::{CHECKS, ENDS, TimeScan};
use super::*;

const MINUTE: Duration = Duration::from_mins(1);
const DAY_MS: u64 = 86_400_000;

async fn queued_at(cluster: &Cluster, accepted_at: SystemTime) -> ExecutionId {
    let node = &cluster.nodes[0];
    let new = cluster.new_at(accepted_at, None);
    let Accepted::New(claim) = node.accept(&new).await.unwrap() else {
        panic!("it has no key");
    };
    let id = claim.id;
    node.mark_queued(claim).await.unwrap();
    id
}

#[tokio::test]
async fn scan_returns_the_records_of_its_time_in_all_spaces() {
    let mut cluster = three_nodes();
    let begun = SystemTime::now();
    for space in ["one", "one-b", "two"] {
        cluster.space = space.parse().unwrap();
        for minute in 0..100 {
            queued_at(&cluster, begun + MINUTE * minute).await;
        }
    }
    let at = |minute: u32| unix_ms(begun + MINUTE * minute);
    for (range, expected) in [(at(30)..at(60), 90), (at(99)..u64::MAX, 3), (0..at(0), 0)] {
        let mut scan = TimeScan::new(range);
        let mut found = 0;
        while let Some(entries) = scan.next_page(&*cluster.store).await.unwrap() {
            found += entries.len();
        }
        assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn only_a_late_end_writes_an_index_and_both_are_removed() {
    let cluster = three_nodes();
    let node = &cluster.nodes[0];
    let now = SystemTime::now();
    let late = queued_at(&cluster, now - MINUTE * 10).await;
    let quick = queued_at(&cluster, now).await;
    node.sweep(now_ms(), &NullNotifier).await.unwrap();
    assert_eq!(cluster.store.count(CHECKS).await.unwrap(), 0);
    for (id, indexed) in [(quick, 0), (late, 1)] {
        let run = cluster.begin(0, id, 1).await.unwrap();
        assert!(cluster.succeed(0, &run).await);
        assert_eq!(cluster.store.count(ENDS).await.unwrap(), indexed);
    }
    let swept = node.sweep(now_ms() + 8 * DAY_MS, &NullNotifier).await;
    assert_eq!(swept.unwrap().removed, 2);
    assert_eq!(cluster.store.count("execution").await.unwrap(), 0);
}

/// An earlier version ends an execution of a backlog, and writes no index.
#[tokio::test]
async fn backlog_is_read_again_only_after_a_day() {
    let cluster = three_nodes();
    let node = &cluster.nodes[0];
    let id = queued_at(&cluster, SystemTime::now() - MINUTE * 10).await;
    node.sweep(now_ms(), &NullNotifier).await.unwrap();
    let mut record = node.read(&cluster.space, id).await.unwrap().unwrap().record;
    end(&mut record.execution, Status::Succeeded, now_ms());
    let key = execution_key(&cluster.space, id);
    cluster.store.put(&key, record.write(), None).await.unwrap();
    for (later_ms, indexed) in [(DAY_MS / 2, 0), (DAY_MS, 1)] {
        let swept = node.sweep(now_ms() + later_ms, &NullNotifier).await;
        assert_eq!(swept.unwrap().removed, 0);
        assert_eq!(cluster.store.count(ENDS).await.unwrap(), indexed);
    }
}

#[tokio::test(start_paused = true)]
async fn full_key_storage_rejects_only_new_keys_of_the_largest_space() {
    let settings = ExecutionsSettings {
        keys_max: 20,
        ..ExecutionsSettings::default()
    };
    let mut cluster = Cluster::new(1, settings);
    for number in 0..20 {
        let claim = cluster.claim(0, Some((&number.to_string(), ""))).await;
        cluster.nodes[0].mark_queued(claim).await.unwrap();
    }
    cluster.nodes[0]
        .sweep(now_ms(), &NullNotifier)
        .await
        .unwrap();
    for (space, key, is_accepted) in [
        ("default", Some("new"), false),
        ("default", Some("0"), true),
        ("default", None, true),
        ("small", Some("new"), true),
        ("default", Some("new"), false),
    ] {
        cluster.space = space.parse().unwrap();
        let new = cluster.new_at(SystemTime::now(), key.map(|key| (key, "")));
        let code = cluster.nodes[0]
            .accept(&new)
            .await
            .err()
            .map(|error| error.code());
        assert_eq!(
            code,
            (!is_accepted).then_some(ErrorCode::Overloaded),
            "{space} {key:?}"
        );
    }
    assert_eq!(cluster.keys().await, 21);
    let usage = cluster.nodes[0].capacity().await.unwrap().keys;
    assert_eq!(
        (usage.percent, usage.largest_space.as_deref()),
        (105, Some("default"))
    );
}

#[tokio::test]
async fn large_results_are_evicted_by_size() {
    let settings = ExecutionsSettings {
        keep_bytes_max: "40KiB".parse().unwrap(),
        ..ExecutionsSettings::default()
    };
    let cluster = Cluster::new(1, settings);
    let node = &cluster.nodes[0];
    let result = result(&"x".repeat(16_000));
    // The older jobs write their own index entries.
    for minutes in [0, 0, 10, 10, 10] {
        let id = queued_at(&cluster, SystemTime::now() - MINUTE * minutes).await;
        let run = cluster.begin(0, id, 1).await.unwrap();
        let success = Success {
            node: "n0",
            start: StartKind::Warm,
            phases: Phases::default(),
            result: &result,
            blob: None,
        };
        node.succeed(&run, success, false).await.unwrap();
    }
    node.sweep(now_ms(), &NullNotifier).await.unwrap();
    assert_eq!(cluster.store.count(RESULTS).await.unwrap(), 2);
}
