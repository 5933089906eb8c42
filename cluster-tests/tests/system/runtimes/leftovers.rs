//! A node of the native runtime that is killed under load leaves nothing behind.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Write, stdout};

use cluster_tests::load::{Load, Targets};
use cluster_tests::{Record, eventually, native};
use serde_json::json;

use super::support::{Host, WAIT_MAX, command};

#[tokio::test(flavor = "multi_thread")]
async fn five_kills_leave_nothing() {
    check_kills(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_hundred_kills_leave_nothing() {
    check_kills(100).await;
}

async fn check_kills(kills: usize) {
    let host = Host::start("native").await;
    let node = &host.node;
    let image = host.image(&[]).await;
    let records = [
        Record::shell("stdio", &image, "cat"),
        Record::container("http", "sleep"),
        Record::container("lambda", "lambda").lambda(),
    ];
    for record in &records {
        host.sandbox.register(record).await;
    }
    let loads = records.map(|record| {
        Load::start(
            Targets::Each(vec![node.clone()]),
            2,
            record.id(),
            |_| json!({"ms": 5}),
        )
    });
    let mut seen = BTreeSet::new();
    for round in 0..kills {
        for load in &loads {
            load.more_successes(1 + round % 7, WAIT_MAX).await;
        }
        node.kill9();
        seen.extend(native::containers(&node.data_dir()));
        // The search finds what a killed node leaves.
        assert!(
            round > 0
                || leftovers(&host, &seen)
                    .iter()
                    .all(|(_, found)| !found.is_empty())
        );
        node.restart();
        node.wait_ready(WAIT_MAX).await;
    }
    for load in loads {
        load.stop().await;
    }
    seen.extend(native::containers(&node.data_dir()));
    node.term();
    assert!(node.exited(WAIT_MAX).await.success());
    // The kernel frees network namespaces in the background.
    let left = eventually("nothing is left", WAIT_MAX, || async {
        let left = leftovers(&host, &seen);
        if left.iter().all(|(_, found)| found.is_empty()) {
            Ok(left)
        } else {
            Err(format!("{left:?}"))
        }
    })
    .await;
    // A container's mounts are only in its own namespace, which ends with its processes.
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("read the mounts");
    assert!(
        !mounts.contains(&*node.data_dir().to_string_lossy()),
        "{mounts}"
    );
    let _ = writeln!(
        stdout(),
        "{kills} kills with {} containers: no mounts, {left:?}",
        seen.len()
    );
}

fn leftovers(host: &Host, ids: &BTreeSet<String>) -> [(&'static str, Vec<String>); 4] {
    let with_id = |script: &str| {
        let output = command("sh", &["-c", &format!("{script}; true")]);
        let has_id = |line: &&str| line.rsplit('/').next().is_some_and(|id| ids.contains(id));
        output.lines().filter(has_id).map(str::to_owned).collect()
    };
    let [bridge, _] = native::bridges(host.sandbox.id());
    let ports = command("ip", &["-brief", "link", "show", "master", &bridge]);
    [
        ("directories", native::containers(&host.node.data_dir())),
        ("processes", with_id("grep /hearth/ /proc/[0-9]*/cgroup")),
        (
            "cgroups",
            with_id("ls -d /sys/fs/cgroup/hearth/* /sys/fs/cgroup/*/hearth/*"),
        ),
        (
            "network namespaces",
            ports.lines().map(str::to_owned).collect(),
        ),
    ]
}
