//! `hearth cluster join` and `hearth doctor` on a machine whose clock is off. `tests/cluster/doctor.rs` has the other faults.

use cluster_tests::doctor::describe;
use cluster_tests::machines::{Site, WAIT_MAX, wait_healthy};
use cluster_tests::{Etcd, clock, eventually};
use protocol::api::Severity;

#[tokio::test(flavor = "multi_thread")]
async fn long_wrong_clock_is_refused_by_join_and_found_by_doctor() {
    // A shared etcd saves the time in which machines become voters.
    let etcd = Etcd::temporary().await;
    let site = Site::loopback();
    let [first, second, third] = site.machines();
    let token = first.init(&["--etcd", &etcd.url()]).await;
    first.start().await;
    second.join(&token).await;
    wait_healthy(&[&first, &second]).await;

    // A year ahead, the token has expired; a year behind, the authority is not valid yet.
    for (offset, direction) in [("+1m", "ahead of"), ("+1y", "ahead of"), ("-1y", "behind")] {
        third.set_env(clock::offset_env(offset));
        let outcome = third.set_up("join", &[&token]).await;
        outcome.assert_fails(1, &format!("{direction} the cluster's clock"));
        outcome.assert_fails(1, "timedatectl set-ntp true");
        for name in ["node.toml", "ca.pem", "data/cluster"] {
            assert!(!third.file(name).exists(), "{name} is left by {outcome}");
        }
        let listed = first.list().await.unwrap().machines;
        assert_eq!(listed.len(), 2, "{listed:#?}");
    }

    third.set_env(Vec::new());
    third.set_up("join", &[&token]).await.assert_ok();
    third.set_env(clock::offset_env("+10m"));
    third.start().await;
    wait_healthy(&[&first, &second, &third]).await;
    let report = eventually("only the clock of n3 is wrong", WAIT_MAX, || async {
        let report = first.doctor().await;
        let clocks = report
            .findings
            .iter()
            .filter(|finding| finding.check == "clock");
        let nodes: Vec<_> = clocks.map(|finding| finding.node.as_deref()).collect();
        if nodes == [Some("n3")] {
            Ok(report)
        } else {
            Err(format!("{report:#?}"))
        }
    })
    .await;
    let finding = report
        .findings
        .iter()
        .find(|finding| finding.check == "clock");
    let finding = finding.unwrap();
    assert_eq!(finding.severity, Severity::Error);
    assert!(finding.problem.contains("s ahead of"), "{finding:?}");
    assert!(finding.remedy.contains("timedatectl"), "{finding:?}");
    let breakage = "the clock of n3 is ten minutes ahead";
    println!("{}", describe(breakage, &report, "clock"));
}
