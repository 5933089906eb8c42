//! Fails each commit of a move and of a restore in turn.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::Space;
use serde_json::json;
use store::Store;
use tokio::time::sleep;

use super::fixture::{Cluster, GROUP};
use super::store::Fault;
use crate::records::set_aside;

/// Long enough for a switch to give up its commit and try to abort.
const LONG_OUTAGE: Duration = Duration::from_secs(65);

#[derive(Debug, Clone, Copy)]
enum Action {
    Move,
    Restore,
}

#[derive(Debug, Clone, Copy)]
struct Scenario {
    action: Action,
    target: &'static str,
    failing_import: Option<&'static str>,
}

const MOVE: Scenario = Scenario {
    action: Action::Move,
    target: "n2",
    failing_import: None,
};
const RESTORE: Scenario = Scenario {
    action: Action::Restore,
    ..MOVE
};

#[test]
fn move_survives_each_failed_commit() {
    // Detach the dropped volume, switch, and remove two tombstones.
    fail_each_commit(MOVE, 4);
}

#[test]
fn aborted_move_survives_each_failed_commit() {
    // Detach the dropped volume, abort, and remove two tombstones.
    fail_each_commit(
        Scenario {
            failing_import: Some("wal"),
            ..MOVE
        },
        4,
    );
}

#[test]
fn restore_in_place_survives_each_failed_commit() {
    // Detach the dropped volume, and switch.
    fail_each_commit(
        Scenario {
            target: "n1",
            ..RESTORE
        },
        2,
    );
}

#[test]
fn restore_to_another_node_survives_each_failed_commit() {
    fail_each_commit(RESTORE, 2);
}

#[test]
fn aborted_restore_survives_each_failed_commit() {
    fail_each_commit(
        Scenario {
            failing_import: Some("wal"),
            ..RESTORE
        },
        4,
    );
}

fn fail_each_commit(scenario: Scenario, commits: usize) {
    let unreached = Fault {
        after_commits: commits,
        is_applied: false,
        outage: Duration::ZERO,
    };
    assert!(!run(scenario, unreached), "a commit is not covered");
    for after_commits in 0..commits {
        for is_applied in [false, true] {
            for outage in [Duration::ZERO, LONG_OUTAGE] {
                let fault = Fault {
                    after_commits,
                    is_applied,
                    outage,
                };
                assert!(run(scenario, fault), "no commit failed");
            }
        }
    }
}

/// Returns whether the fault occurred. Each case has its own runtime, so that its actors stop when it returns.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(scenario: Scenario, fault: Fault) -> bool {
    println!("{scenario:?}, {fault:?}");
    let cluster = Cluster::start().await;
    let mut before = Vec::new();
    for name in GROUP {
        before.push((cluster.volume(name).await, cluster.content(name).await));
    }

    let outcome = perform(&cluster, scenario, fault).await;
    // The first commit is not retried, and a rejected switch is aborted if the store stays down.
    let is_aborted = fault.after_commits == 1 && !fault.is_applied && !fault.outage.is_zero();
    let is_switched = fault.after_commits > 0 && !is_aborted && scenario.failing_import.is_none();
    assert_eq!(outcome.is_ok(), is_switched, "{outcome:?}");

    while cluster.store.is_down() {
        sleep(Duration::from_secs(1)).await;
    }
    // A commit that seemed to fail may still reach the store later.
    let failed_commit = cluster.store.failed_commit.lock().take();
    if let Some(transaction) = failed_commit.clone() {
        cluster.store.try_commit(transaction).await.unwrap();
    }
    for node in &cluster.nodes {
        node.reconcile().await.unwrap();
    }
    cluster.assert_in_service().await;

    let mut expected = BTreeSet::from([cluster.volume("dropped").await.disk]);
    for (old, old_content) in before {
        let name = old.name.as_str();
        let new = cluster.volume(name).await;
        assert_eq!(new.disk != old.disk, is_switched);
        assert_eq!(
            new.node_name,
            if is_switched { scenario.target } else { "n1" }
        );
        expected.insert(new.disk);
        let mut content = cluster.content(name).await;
        if is_switched && matches!(scenario.action, Action::Restore) {
            // The writes between the backup and the restore are only on the replaced disk.
            let replaced = cluster
                .content(set_aside(&old, "replaced").name.as_str())
                .await;
            content = replaced + content.strip_prefix(&old_content).unwrap();
            expected.insert(old.disk.clone());
        }
        let table = cluster.table.lock();
        let writes: String = table
            .writes
            .iter()
            .filter(|(volume, _)| volume == name)
            .map(|(_, line)| line.as_str())
            .collect();
        assert_eq!(content, format!("{name}\n{writes}"));
    }
    assert_eq!(cluster.content("dropped").await, "dropped\n");
    let records = cluster.records().await;
    assert_eq!(records.volumes.len(), expected.len());
    assert!(records.tombstones.is_empty());
    assert!(cluster.table.lock().disks.keys().eq(&expected));
    failed_commit.is_some()
}

async fn perform(cluster: &Cluster, scenario: Scenario, fault: Fault) -> Result<(), String> {
    if matches!(scenario.action, Action::Restore) {
        cluster.back_up("data").await.unwrap();
    }
    cluster.table.lock().write();
    cluster.table.lock().failing_import = scenario.failing_import;
    *cluster.store.fault.lock() = Some(fault);
    match scenario.action {
        Action::Move => {
            let begin = cluster.nodes[1].begin_move(
                Space::default_space(),
                "data".parse().unwrap(),
                Some(scenario.target.into()),
            );
            cluster.wait_for(begin.await.unwrap()).await
        }
        Action::Restore => {
            cluster
                .restore("data", json!({"node": scenario.target}), true)
                .await
        }
    }
}
