//! Clusters that `hearth cluster init` and `join` set up, with network namespaces as machines: loss, recovery and interruptions.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::backups::{key_option, set_key};
use cluster_tests::machines::{
    Machine, PRINT_SECRET, Site, Traffic, WAIT_MAX, assert_answers, deploy, wait_healthy,
    wait_survived,
};
use cluster_tests::{Record, Webhook, until};
use protocol::api::EtcdRole;
use protocol::image::format_digest;
use protocol::package::Digest;
use reqwest::Method;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// No registry serves it: the host is the machine's own namespace.
const IMAGE: &str = "127.0.0.1:5000/shell:1";

/// Longer than an election in etcd takes.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Sets up a cluster in which the first three machines vote, and returns its join token.
async fn set_up(machines: &[&Machine]) -> String {
    let token = machines[0].init(&[]).await;
    machines[0].start().await;
    for (index, machine) in machines.iter().enumerate().skip(1) {
        machine.join(&token).await;
        wait_healthy(&machines[..=index]).await;
    }
    token
}

/// Sends an image with busybox to a machine, as `hearth up` does, and deploys a function of it.
async fn deploy_container(site: &Site, machine: &Machine) -> Webhook {
    let mut tar = Command::new("sh");
    let script =
        r#"tar --create --dereference --directory "$(dirname "$(which busybox)")" busybox"#;
    let packed = tar.args(["-c", script]).output().expect("run tar");
    assert!(packed.status.success(), "make deps installs busybox-static");
    let digest = |content: &[u8]| Digest(Sha256::digest(content).into());
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": {},
        "rootfs": {"type": "layers", "diff_ids": [format_digest(digest(&packed.stdout))]},
    });
    let node = machine.node();
    let config = config.to_string().into_bytes();
    let image = json!({"digest": format_digest(digest(&config))});
    for blob in [packed.stdout, config] {
        let url = node.config_url(&format!("/v1/spaces/default/blobs/{}", digest(&blob)));
        let answer = send(node.request(Method::PUT, &url).body(blob)).await;
        let answer = answer.expect("the node answers");
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    let path = format!("/v1/spaces/default/images?name={IMAGE}");
    let answer = node.config(Method::PUT, &path, Some(&image)).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    deploy(
        site,
        machine,
        &Record::shell("password", IMAGE, PRINT_SECRET),
    )
    .await
}

async fn deploy_process(site: &Site, machine: &Machine) -> Webhook {
    let record = Record::command("password", ["sh", "-c", PRINT_SECRET]);
    deploy(site, machine, &record.stdio()).await
}

/// Checks that the machines are healthy, run the function with its secret, and deliver events.
async fn assert_works(machines: &[&Machine], hook: &Webhook) {
    wait_healthy(machines).await;
    assert_answers(machines).await;
    Traffic::start(machines).finish(hook).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_three_commands_make_a_secure_cluster_within_a_minute() {
    let site = Site::namespaces(3);
    let [first, second, third] = site.machines();
    let all = [&first, &second, &third];
    let begun = Instant::now();
    set_up(&all).await;
    let healthy_after = begun.elapsed();
    deploy_container(&site, &first).await;
    assert_answers(&all).await;
    let answered_after = begun.elapsed();
    println!(
        "three healthy voters after {healthy_after:.1?}, a container answered through each after {answered_after:.1?}"
    );
    assert!(answered_after < Duration::from_mins(1));

    for machine in all {
        let own = machine.file("data/cluster");
        machine.etcdctl(Some(own.as_path())).await.assert_ok();
        let anonymous = machine.etcdctl(None).await;
        assert!(!anonymous.is_ok(), "{anonymous}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_cluster_outlasts_the_loss_of_one_two_and_all_machines() {
    let site = Site::namespaces(7);
    let [first, second, third, fourth, fifth, sixth, last] = site.machines();
    set_up(&[&first, &second, &third]).await;
    // Only two nodes keep an image. The one that received it is among them.
    let hook = deploy_container(&site, &third).await;
    assert_answers(&[&first, &second, &third]).await;

    let traffic = Traffic::start(&[&first, &second, &third]);
    traffic.wait_for_more().await;
    let begun = Instant::now();
    first.destroy().await;
    wait_survived(&[&second, &third]).await;
    second.cluster(&["remove", "n1"]).await.assert_ok();
    fourth
        .join(&second.cluster(&["token"]).await.assert_ok())
        .await;
    wait_healthy(&[&second, &third, &fourth]).await;
    let took = begun.elapsed();
    let report = traffic.finish(&hook).await;
    println!("one machine lost: three healthy voters after {took:.1?}; {report}");
    assert_answers(&[&second, &third, &fourth]).await;

    let begun = Instant::now();
    tokio::join!(second.destroy(), fourth.destroy());
    third.kill9();
    let printed = third.set_up("recover", &[]).await.assert_ok();
    assert!(printed.contains("with a new token: n2, n4."), "{printed}");
    assert!(printed.contains("last known to be current"), "{printed}");
    third.start().await;
    assert_works(&[&third], &hook).await;
    println!("two machines lost: recovered after {:.1?}", begun.elapsed());
    let token = third.cluster(&["token"]).await.assert_ok();
    tokio::join!(fifth.join(&token), sixth.join(&token));
    assert_works(&[&third, &fifth, &sixth], &hook).await;
    println!(
        "two machines lost: three healthy voters after {:.1?}",
        begun.elapsed()
    );

    let backups = site.dir().join("backups").display().to_string();
    set_key(&fifth.node()).await;
    fifth
        .cluster(&["backup", "schedule", &backups])
        .await
        .assert_ok();
    fifth.cluster(&["backup", "now"]).await.assert_ok();
    let begun = Instant::now();
    tokio::join!(third.destroy(), fifth.destroy(), sixth.destroy());
    last.set_up("recover", &["--from", &backups, &key_option(site.dir())])
        .await
        .assert_ok();
    last.start().await;
    assert_works(&[&last], &hook).await;
    println!(
        "all machines lost: recovered from the backup after {:.1?}",
        begun.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_ready_waits_for_the_own_member_except_in_a_cold_start() {
    async fn wait_for(machine: &Machine, status: u16, has_warning: bool) {
        until(&format!("ready answers {status}"), WAIT_MAX, || async {
            let node = machine.node();
            let answer = node.config(Method::GET, "/v1/ready?etcd=true", None).await;
            answer.status == status && answer.json()["warning"].is_string() == has_warning
        })
        .await;
    }
    let site = Site::namespaces(2);
    let [first, second] = site.machines();
    set_up(&[&first, &second]).await;
    deploy_process(&site, &first).await;
    second.kill9();
    wait_for(&first, 503, false).await;
    first.node().wait_ready(WAIT_MAX).await;

    first.start().await;
    wait_for(&first, 200, true).await;
    second.start().await;
    wait_for(&second, 200, false).await;
    wait_for(&first, 200, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_two_voters_that_missed_a_recovery_stop() {
    let site = Site::namespaces(3);
    let [first, second, third] = site.machines();
    set_up(&[&first, &second, &third]).await;
    site.network().cut(0);
    site.network().cut(1);
    third.kill9();
    third.set_up("recover", &[]).await.assert_ok();
    third.start().await;
    site.network().heal(0);
    site.network().heal(1);
    for machine in [&first, &second] {
        assert_eq!(machine.node().exited(WAIT_MAX).await.code(), Some(0));
    }
    wait_healthy(&[&third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_killed_join_command_can_be_repeated() {
    /// In the order in which the command writes them.
    const FILES: [&str; 7] = [
        "data/cluster/lock",
        "data/cluster/node.key",
        "data/cluster/state.json",
        "data/cluster/node.pem",
        "data/cluster/secret",
        "ca.pem",
        "node.toml",
    ];
    let site = Site::namespaces(15);
    let [first, second, third, timed] = site.machines();
    let voters = [&first, &second, &third];
    let token = set_up(&voters).await;
    let hook = deploy_process(&site, &first).await;
    assert_answers(&voters).await;
    let traffic = Traffic::start(&voters);
    let begun = Instant::now();
    timed.set_up("join", &[&token]).await.assert_ok();
    let length = begun.elapsed();

    // Its checks leave no file, so the first kills go by time.
    let mut moments: Vec<_> = (1..=4_u32)
        .map(|fifths| (length * fifths / 5, ""))
        .collect();
    moments.extend(FILES.map(|file| (Duration::ZERO, file)));
    let mut interrupted = 0;
    for &(delay, file) in &moments {
        let [machine] = site.machines();
        let begun = Instant::now();
        let command = machine.spawn_join(&token);
        let is_due =
            || begun.elapsed() >= delay && (file.is_empty() || machine.file(file).exists());
        // The steps are closer together than the probes of `until`.
        while !is_due() && command.status().is_none() {
            assert!(begun.elapsed() < WAIT_MAX, "{}", command.log());
            std::thread::sleep(Duration::from_micros(100));
        }
        command.kill9();
        let status = command.status().unwrap();
        assert!(
            status.success() || status.signal().is_some(),
            "{}",
            command.log()
        );
        interrupted += usize::from(!status.success());
        machine.join(&token).await;
        assert_eq!(machine.role_of(&machine).await, Some(EtcdRole::Client));
        machine.node().term();
        machine.node().exited(WAIT_MAX).await;
    }
    let report = traffic.finish(&hook).await;
    println!(
        "{interrupted} of {} commands of {length:.1?} interrupted; {report}",
        moments.len()
    );
    assert!(interrupted * 2 > moments.len());
    assert!(report.pause_max < WRITE_PAUSE_MAX);
    let listed = first.list().await.unwrap().machines;
    assert_eq!(listed.len(), 4 + moments.len(), "{listed:#?}");
    let voters = listed
        .iter()
        .filter(|member| member.role == EtcdRole::Voter && member.is_healthy);
    assert_eq!(voters.count(), 3, "{listed:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_node_killed_at_each_step_of_joining_becomes_a_voter() {
    let site = Site::namespaces(3);
    let [first, second, third] = site.machines();
    let token = set_up(&[&first, &second]).await;
    let hook = deploy_process(&site, &first).await;
    assert_answers(&[&first, &second]).await;

    // Two voters survive no loss, so the second must find its way back without a quorum.
    let traffic = Traffic::start(&[&first]);
    traffic.wait_for_more().await;
    second.kill9();
    second.join(&token).await;
    wait_healthy(&[&first, &second]).await;
    println!("second voter killed: {}", traffic.finish(&hook).await);

    let traffic = Traffic::start(&[&first, &second]);
    // The cluster makes no learner of a machine that does not answer it.
    third.set_up("join", &[&token]).await.assert_ok();
    site.network().cut_inbound(2, third.address().port());
    third.start().await;
    third.kill9();
    assert_eq!(first.role_of(&third).await, Some(EtcdRole::Client));
    site.network().heal_inbound(2, third.address().port());
    for (step, role, file) in [
        ("is a learner", EtcdRole::Learner, "data/node-id"),
        (
            "runs its learner",
            EtcdRole::Learner,
            "data/etcd/member/wal",
        ),
        ("votes", EtcdRole::Voter, "data/etcd/member/wal"),
    ] {
        third.set_up("join", &[&token]).await.assert_ok();
        third.spawn();
        until(&format!("the third {step}"), WAIT_MAX, || async {
            third.file(file).exists() && first.role_of(&third).await == Some(role)
        })
        .await;
        third.kill9();
        traffic.wait_for_more().await;
    }
    third.join(&token).await;
    wait_healthy(&[&first, &second, &third]).await;
    third.set_up("join", &[&token]).await.assert_ok();
    let report = traffic.finish(&hook).await;
    println!("third machine killed four times: {report}");
    assert!(report.pause_max < WRITE_PAUSE_MAX);
    assert_works(&[&first, &second, &third], &hook).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_join_names_the_closed_port() {
    let site = Site::namespaces(2);
    let [first, second] = site.machines();
    let token = set_up(&[&first]).await;
    let no_cluster = format!("cannot reach the cluster at {}", first.address());
    for (index, port, texts) in [
        (1, 7400, &["TCP port 7400", "UDP port 7400"][..]),
        (1, 7403, &["TCP port 7403"]),
        (0, 7401, &[no_cluster.as_str()]),
        (0, 7402, &["open TCP port 7402 in the firewall of n1"]),
    ] {
        site.network().cut_inbound(index, port);
        let outcome = second.set_up("join", &[&token]).await;
        for text in texts {
            outcome.assert_fails(69, text);
        }
        site.network().heal_inbound(index, port);
        assert!(!second.file("node.toml").exists(), "{outcome}");
        wait_healthy(&[&first]).await;
    }
    second.join(&token).await;
    wait_healthy(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_fourth_machine_takes_the_place_of_a_removed_voter() {
    let site = Site::namespaces(4);
    let [first, second, third, fourth] = site.machines();
    set_up(&[&first, &second, &third, &fourth]).await;
    assert_eq!(first.role_of(&fourth).await, Some(EtcdRole::Client));
    let hook = deploy_process(&site, &first).await;
    let rest = [&second, &third, &fourth];
    assert_answers(&rest).await;

    let traffic = Traffic::start(&rest);
    let begun = Instant::now();
    fourth.cluster(&["remove", "n1"]).await.assert_ok();
    let took = begun.elapsed();
    assert_eq!(fourth.role_of(&fourth).await, Some(EtcdRole::Voter));
    assert_eq!(first.node().exited(WAIT_MAX).await.code(), Some(0));
    wait_healthy(&rest).await;
    let report = traffic.finish(&hook).await;
    println!("running voter removed and replaced after {took:.1?}; {report}");
    assert!(report.failed_calls.is_empty(), "{:#?}", report.failed_calls);

    second.destroy().await;
    wait_survived(&[&third, &fourth]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_voter_that_was_down_during_a_removal_catches_up() {
    let site = Site::namespaces(4);
    let [first, second, third, fourth] = site.machines();
    set_up(&[&first, &second, &third, &fourth]).await;
    let hook = deploy_process(&site, &first).await;
    third.kill9();
    wait_survived(&[&first, &second, &fourth]).await;

    let refused = first.cluster(&["remove", "n2"]).await;
    refused.assert_fails(1, "etcd would lose its quorum, since n3 is down");
    first.cluster(&["remove", "n4"]).await.assert_ok();
    assert_ne!(third.read("ca.pem"), first.read("ca.pem"));

    let begun = Instant::now();
    third.start().await;
    assert_works(&[&first, &second, &third], &hook).await;
    println!("the voter caught up after {:.1?}", begun.elapsed());
    for file in ["ca.pem", "data/cluster/secret"] {
        assert_eq!(third.read(file), first.read(file), "{file}");
    }
    first.destroy().await;
    wait_survived(&[&second, &third]).await;
}
