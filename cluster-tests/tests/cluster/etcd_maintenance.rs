//! The nodes keep the etcd that they run small, and bring it back when it is full.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use cluster_tests::doctor::describe;
use cluster_tests::machines::{
    Machine, Outcome, PRINT_SECRET, Site, Traffic, WAIT_MAX, assert_answers, deploy, wait_healthy,
};
use cluster_tests::{Record, eventually, until};

const VALUE_BYTES: u64 = 1_000_000;

/// A site with a file for [`put_ballast`], whose nodes compact and defragment at each of their checks.
fn site() -> Site {
    let site = Site::loopback()
        .set("queue.compact_after=1s")
        .set("machine.defragment_interval=1s");
    let value = File::create(site.dir().join("ballast")).expect("make a file");
    value.set_len(VALUE_BYTES).expect("extend a file");
    site
}

async fn put_ballast(site: &Site, machine: &Machine, number: u64) -> Outcome {
    let value = File::open(site.dir().join("ballast")).expect("open a file");
    let key = format!("ballast/{number}");
    machine.etcdctl_as_node(&["put", &key], value.into()).await
}

async fn delete_ballast(machine: &Machine) {
    let words = ["del", "--prefix", "ballast/"];
    let outcome = machine.etcdctl_as_node(&words, Stdio::null()).await;
    outcome.assert_ok();
}

fn file_bytes(machine: &Machine) -> u64 {
    let file = fs::metadata(machine.file("data/etcd/member/snap/db"));
    file.expect("a member has a file").len()
}

#[tokio::test(flavor = "multi_thread")]
async fn long_scheduled_defragmentation_shrinks_each_member_without_losing_events() {
    /// etcd keeps its file 16 MiB longer than its data, which must be less than half of this.
    const BALLAST_BYTES: u64 = 40 * VALUE_BYTES;
    let site = site();
    let [first, second] = site.machines();
    let both = [&first, &second];
    let token = first.init(&[]).await;
    first.start().await;
    second.join(&token).await;
    wait_healthy(&both).await;
    let function = Record::command("password", ["sh", "-c", PRINT_SECRET]).stdio();
    let hook = deploy(&site, &first, &function).await;
    assert_answers(&both).await;

    for number in 0..BALLAST_BYTES / VALUE_BYTES {
        put_ballast(&site, &first, number).await.assert_ok();
    }
    until("both files have grown", WAIT_MAX, || async {
        both.into_iter()
            .all(|machine| file_bytes(machine) >= BALLAST_BYTES)
    })
    .await;
    let before = both.map(file_bytes);

    let traffic = Traffic::start(&both);
    delete_ballast(&first).await;
    eventually("both files shrink", WAIT_MAX, || async {
        let sizes = both.map(file_bytes);
        if sizes.iter().all(|size| *size < BALLAST_BYTES / 2) {
            Ok(())
        } else {
            Err(format!("{sizes:?} bytes"))
        }
    })
    .await;
    let after = both.map(file_bytes);
    let report = traffic.finish(&hook).await;
    println!("files of etcd: {before:?} bytes before, {after:?} after; {report}");
    assert!(report.failed_calls.is_empty(), "{:#?}", report.failed_calls);
    wait_healthy(&both).await;
    for machine in both {
        let own = machine.file("data/cluster");
        let keys = machine.etcdctl(Some(own.as_path())).await.assert_ok();
        assert!(keys.contains("/functions/default/password"), "{keys}");
    }
}

/// The quota is no setting, so a script gives etcd a small one. The node still assumes 8 GiB: it clears the alarm at each check, and
/// defragments only on its schedule.
#[tokio::test(flavor = "multi_thread")]
async fn long_doctor_finds_full_etcd_and_the_node_restores_writes() {
    /// Well above the 16 MiB for which a node defragments.
    const QUOTA_BYTES: u64 = 32 * VALUE_BYTES;
    let site = site();
    let [first] = site.machines();
    let program = site.dir().join("small-etcd");
    let script = format!("#!/bin/sh\nexec etcd \"$@\" --quota-backend-bytes={QUOTA_BYTES}\n");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    let setting = format!("machine.etcd_program={}", program.display());
    first.init(&["--set", &setting]).await;
    first.start().await;
    wait_healthy(&[&first]).await;

    let mut number = 0;
    let refused = loop {
        let outcome = put_ballast(&site, &first, number).await;
        if !outcome.is_ok() {
            break outcome;
        }
        number += 1;
        assert!(number * VALUE_BYTES < 2 * QUOTA_BYTES, "etcd has no quota");
    };
    refused.assert_fails(1, "database space exceeded");
    let report = eventually("the alarm is found", WAIT_MAX, || async {
        // Raises the alarm again if the node has cleared it.
        put_ballast(&site, &first, number).await;
        let report = first.doctor().await;
        if report
            .findings
            .iter()
            .any(|finding| finding.problem.contains("NOSPACE"))
        {
            Ok(report)
        } else {
            Err(format!("{report:#?}"))
        }
    })
    .await;
    let described = describe(
        "the cluster's own etcd is filled to its quota",
        &report,
        "etcd_quota",
    );
    assert!(
        described.contains("The nodes clear the alarm"),
        "{described}"
    );
    println!("{described}");

    delete_ballast(&first).await;
    eventually(
        "etcd accepts the value that it refused",
        WAIT_MAX,
        || async {
            let outcome = put_ballast(&site, &first, number).await;
            if outcome.is_ok() {
                Ok(())
            } else {
                Err(outcome)
            }
        },
    )
    .await;
    wait_healthy(&[&first]).await;
    until("the finding is gone", WAIT_MAX, || async {
        let report = first.doctor().await;
        let has_run = report.checks.iter().any(|check| check == "etcd_quota");
        has_run
            && report
                .findings
                .iter()
                .all(|finding| finding.check != "etcd_quota")
    })
    .await;
}
