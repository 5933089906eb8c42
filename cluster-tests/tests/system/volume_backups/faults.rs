//! Killed nodes and a store that forgets lose no data of a volume.

use std::process::Stdio;

use cluster_tests::machines::{Machine, WAIT_MAX, wait_healthy};
use protocol::api::{VolumeOperation, VolumeState};
use reqwest::Method;
use serde_json::json;

use super::support::{
    assert_content, backups, ok, schedule, shell, start, wait_for, with_restic, write,
};

#[tokio::test(flavor = "multi_thread")]
async fn long_operations_survive_the_kill_of_either_node() {
    let cluster = start().await;
    let [n1, n2, n3] = &cluster.machines;
    let (_, password) = schedule(&cluster, 7).await;
    shell(
        n1,
        "cd /data; head -c 90000000 /dev/urandom >large; md5sum large >sum",
    )
    .await;
    ok(n1, "volume backup data").await;
    let before = backups(n1).await;
    write(n1, "second").await;
    for (action, victim) in [
        ("backups", n2),
        ("move", n2),
        ("move", n3),
        ("restore", n2),
        ("restore", n3),
    ] {
        tokio::time::timeout(WAIT_MAX, begin_copy(n1, action))
            .await
            .expect("the copy begins");
        victim.kill9();
        victim.start().await;
        wait_healthy(&[n1, n2, n3]).await;
        assert_content(n1, "n2", "second").await;
    }
    assert_eq!(backups(n1).await, before);
    let count = with_restic(&before[0], &password, "restic list snapshots | wc -l").await;
    assert_eq!(count.trim(), before.len().to_string());
    ok(n1, "volume move data n3").await;
    ok(n1, "volume backup data").await;
    shell(n1, "cd /data; md5sum -c sum").await;
    let list = ok(n1, "volume list").await;
    assert_eq!(list.lines().count(), 3, "{list}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_disks_return_to_a_store_that_lost_their_records() {
    let cluster = start().await;
    let n1 = &cluster.machines[0];
    let etcdctl = async |words: &[&str]| n1.etcdctl_as_node(words, Stdio::null()).await.assert_ok();
    let keys = n1
        .etcdctl_as_node(&["get", "--prefix", "--keys-only", ""], Stdio::null())
        .await
        .assert_ok();
    let prefix = keys
        .lines()
        .find(|key| key.ends_with("/volumes/default/data"))
        .unwrap()
        .trim_end_matches("data");
    let old = etcdctl(&["get", "--prefix", prefix]).await;
    schedule(&cluster, 1).await;
    ok(n1, "volume restore data --node n3").await;
    write(n1, "second").await;
    // First no records, and then those from before the restore.
    for records in ["", &old] {
        etcdctl(&["del", "--prefix", prefix]).await;
        for pair in Vec::from_iter(records.lines()).chunks(2) {
            etcdctl(&["put", pair[0], pair[1]]).await;
        }
        wait_for(n1, "data-replaced-", "n2", VolumeState::Idle).await;
        wait_for(n1, "log", "n3", VolumeState::Mounted).await;
        assert_content(n1, "n3", "second").await;
    }
}

/// Returns when an operation has copied its first bytes.
async fn begin_copy(machine: &Machine, action: &str) {
    let node = machine.node();
    let path = format!("/v1/spaces/default/volumes/data/{action}");
    let mut answer = node
        .config(Method::POST, &path, Some(&json!({"node": "n3"})))
        .await;
    loop {
        let operation: VolumeOperation =
            serde_json::from_value(answer.json()).unwrap_or_else(|_| panic!("{answer:?}"));
        assert!(!operation.has_ended, "{operation:?}");
        if operation.done_bytes > 0 {
            return;
        }
        answer = node
            .config(
                Method::GET,
                &format!("/v1/spaces/default/volume-operations/{}", operation.id),
                None,
            )
            .await;
    }
}
