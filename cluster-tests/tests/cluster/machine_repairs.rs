//! What happens to managed machines in a year: damaged disks, copies, new addresses, changed settings, drills and recoveries.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use cluster_tests::api::send;
use cluster_tests::backups::{key_option, set_key};
use cluster_tests::machines::{
    Machine, PRINT_SECRET, Site, WAIT_MAX, assert_answers, deploy, wait_healthy, wait_survived,
};
use cluster_tests::{Record, Webhook, until};
use reqwest::Method;
use serde_json::{Value, json};

/// Sets up a cluster with a function that prints its secret.
async fn set_up(site: &Site, machines: &[&Machine]) -> Webhook {
    let token = machines[0].init(&[]).await;
    machines[0].start().await;
    for machine in &machines[1..] {
        machine.join(&token).await;
    }
    wait_healthy(machines).await;
    let function = Record::command("password", ["sh", "-c", PRINT_SECRET]);
    deploy(site, machines[0], &function.stdio()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn long_damaged_member_is_rebuilt_from_the_others() {
    let site = Site::loopback();
    let [first, second, third] = site.machines();
    let all = [&first, &second, &third];
    set_up(&site, &all).await;
    third.kill9();
    let database = fs::File::options()
        .write(true)
        .open(third.file("data/etcd/member/snap/db"));
    database.unwrap().write_all_at(&[0; 16_384], 0).unwrap();
    let node = third.spawn();
    until("it notices the damage", WAIT_MAX, || async {
        node.log().contains("is damaged, fetching it")
    })
    .await;
    wait_healthy(&all).await;
    assert_answers(&all).await;
    let mut files = fs::read_dir(third.data_dir()).unwrap().flatten();
    assert!(files.any(|file| {
        file.file_name()
            .to_string_lossy()
            .starts_with("etcd.before-")
    }));
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_machine_is_refused() {
    let site = Site::loopback();
    let [original, copy] = site.machines();
    set_up(&site, &[&original]).await;
    let from = original.file("");
    let to = copy.file("");
    // The files of etcd and of the logs may change meanwhile.
    Command::new("cp")
        .arg("-a")
        .args([&from, &to])
        .output()
        .unwrap();
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let settings = original.read("node.toml").replace(&text(&from), &text(&to));
    fs::write(copy.file("node.toml"), settings).unwrap();

    let node = copy.spawn();
    assert_eq!(node.exited(WAIT_MAX).await.code(), Some(64));
    assert!(
        node.log().contains("this machine is a copy of n1"),
        "{}",
        node.log()
    );
    assert_answers(&[&original]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_machine_gets_current_settings_and_doctor_names_a_difference() {
    let site = Site::loopback();
    let [first, second] = site.machines();
    first.init(&["--set", "lambda.region=old-1"]).await;
    let token = first.init(&["--set", "lambda.region=new-1"]).await;
    first.start().await;
    second
        .set_up("join", &[&token, "--set", "limits.body_max=1MiB"])
        .await
        .assert_ok();
    assert!(second.read("node.toml").contains("new-1"));
    second.start().await;
    until("the difference is named", WAIT_MAX, || async {
        let mut findings = first.doctor().await.findings;
        findings.retain(|finding| finding.check == "settings");
        findings.len() == 1 && findings[0].problem.starts_with("limits.body_max")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_init_adds_a_tls_name_to_a_stopped_or_running_node() {
    let site = Site::loopback();
    let [machine] = site.machines();
    machine.init(&["--tls-name", "first.test"]).await;
    machine.init(&["--tls-name", "stopped.test"]).await;
    machine.start().await;
    machine.init(&["--tls-name", "running.test"]).await;
    let refused = machine
        .set_up("init", &["--tls-name", "https://lb.test"])
        .await;
    refused.assert_fails(64, "expected a host name or an IP address");
    until("the certificate has all names", WAIT_MAX, || async {
        let pem = machine.read("data/cluster/node.pem");
        let body: String = pem
            .lines()
            .skip(1)
            .take_while(|line| !line.starts_with('-'))
            .collect();
        let certificate = BASE64_STANDARD.decode(body).unwrap();
        let text = String::from_utf8_lossy(&certificate);
        ["first.test", "stopped.test", "running.test"]
            .iter()
            .all(|name| text.contains(name))
    })
    .await;
}

/// Other ports are another address, and need no other network.
async fn change_address(site: &Site, machine: &Machine) -> String {
    machine.kill9();
    let [spare] = site.machines();
    let port = spare.address().port();
    let ports = [
        format!("machine.port={port}"),
        format!("machine.etcd_peer_port={}", spare.etcd_address().port()),
    ];
    let printed = machine
        .set_up("recover", &["--set", &ports[0], "--set", &ports[1]])
        .await
        .assert_ok();
    machine.start().await;
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn only_machine_keeps_its_data_at_a_new_address() {
    let site = Site::loopback();
    let [machine] = site.machines();
    set_up(&site, &[&machine]).await;
    change_address(&site, &machine).await;
    wait_healthy(&[&machine]).await;
    let settings = machine.read("node.toml");
    let port = settings
        .lines()
        .find_map(|line| line.strip_prefix("machine.etcd_peer_port = "));
    let url = format!("https://127.0.0.1:{}", port.unwrap());
    until("etcd knows the new address", WAIT_MAX, || async {
        let listed = machine
            .etcdctl_as_node(&["member", "list"], Stdio::null())
            .await;
        listed.output().contains(&url)
    })
    .await;
    assert_answers(&[&machine]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_voter_gets_a_new_address_among_two_and_among_three() {
    let site = Site::loopback();
    let [first, second, third] = site.machines();
    set_up(&site, &[&first, &second]).await;
    let authority = first.read("ca.pem");
    change_address(&site, &second).await;
    wait_healthy(&[&first, &second]).await;
    assert_answers(&[&first, &second]).await;
    let log = second.node().log();
    assert!(!log.contains("the clocks of the other nodes"), "{log}");

    third
        .join(&first.cluster(&["token"]).await.assert_ok())
        .await;
    let all = [&first, &second, &third];
    wait_healthy(&all).await;
    let printed = change_address(&site, &third).await;
    assert!(
        printed.contains("only the address of this machine has changed"),
        "{printed}"
    );
    wait_healthy(&all).await;
    assert_answers(&all).await;
    assert_eq!(third.read("ca.pem"), authority);

    all.iter().for_each(|machine| machine.kill9());
    let [spare] = site.machines();
    let port = format!("machine.port={}", spare.address().port());
    first
        .set_up("recover", &["--set", &port])
        .await
        .assert_fails(1, "may have a quorum");
}

/// Takes a backup, and returns its destination.
async fn back_up(site: &Site, machine: &Machine) -> String {
    let backups = site.dir().join("backups").display().to_string();
    set_key(&machine.node()).await;
    machine
        .cluster(&["backup", "schedule", &backups])
        .await
        .assert_ok();
    machine.cluster(&["backup", "now"]).await.assert_ok();
    backups
}

#[tokio::test(flavor = "multi_thread")]
async fn long_recovery_on_a_stale_voter_names_the_newer_backup_which_then_restores() {
    let site = Site::loopback();
    let [first, second, stale] = site.machines();
    set_up(&site, &[&first, &second, &stale]).await;
    back_up(&site, &first).await;
    until("the voter knows of the backups", WAIT_MAX, || async {
        let record = fs::read_to_string(stale.file("data/etcd/last-quorum.json"));
        record.is_ok_and(|record| record.contains("/backups"))
    })
    .await;
    stale.kill9();
    wait_survived(&[&first, &second]).await;
    first.cluster(&["backup", "now"]).await.assert_ok();
    first.kill9();
    second.kill9();

    let printed = stale.set_up("recover", &[]).await.assert_ok();
    assert!(printed.contains(" ago). Later changes"), "{printed}");
    let (_, advice) = printed.split_once("A backup is newer").expect(&printed);
    let (_, rest) = advice.split_once("--from ").unwrap();
    let (backup, _) = rest.split_once('`').unwrap();
    stale.start().await;
    wait_healthy(&[&stale]).await;
    stale.kill9();
    stale
        .set_up("recover", &["--from", backup])
        .await
        .assert_ok();
    stale.start().await;
    assert_answers(&[&stale]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_machine_that_returns_after_a_recovery_stops_until_that_is_undone() {
    let site = Site::loopback();
    let [old, new] = site.machines();
    set_up(&site, &[&old]).await;
    let backups = back_up(&site, &old).await;
    old.kill9();
    old.set_up("recover", &["--undo"])
        .await
        .assert_fails(1, "no recovery on another machine");
    new.set_up("recover", &["--from", &backups, &key_option(site.dir())])
        .await
        .assert_ok();
    new.start().await;

    for code in [0, 64] {
        let node = old.spawn();
        assert_eq!(node.exited(WAIT_MAX).await.code(), Some(code));
        assert!(node.log().contains("was recovered without this machine"));
    }
    old.set_up("recover", &["--undo"]).await.assert_ok();
    old.start().await;
    wait_healthy(&[&old]).await;
    assert_answers(&[&old, &new]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keys_end_tokens_and_access_keys_and_earlier_backups_still_restore() {
    let site = Site::loopback();
    let [machine] = site.machines();
    set_up(&site, &[&machine]).await;
    let backups = back_up(&site, &machine).await;
    machine.cluster(&["backup", "unschedule"]).await.assert_ok();
    let node = machine.node();
    let post = async |path: &str, token: Option<&str>, body: Value| {
        let url = node.functions_url(&format!("/api/v1/{path}"));
        let request = match token {
            Some(token) => node.client().post(url).bearer_auth(token),
            None => node.client().post(url),
        };
        send(request.json(&body)).await.expect("the node answers")
    };
    let ada = json!({"email": "ada@example.com", "password": "correct horse battery"});
    let created = node.config(Method::POST, "/v1/users", Some(&ada)).await;
    assert!(created.status < 300, "{created:?}");
    let login = async || {
        post("users/login", None, ada.clone()).await.json()["token"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let token = login().await;
    let new_key = json!({"name": "aws", "scopes": ["invoke"], "aws": true});
    let key = post("keys", Some(&token), new_key.clone()).await.json();
    let id = key["accessKeyId"]
        .as_str()
        .unwrap_or_else(|| panic!("{key}"));

    let listed = machine.cluster(&["rotate-keys"]).await.assert_ok();
    for text in [id, "default/password", "Nothing was changed"] {
        assert!(listed.contains(text), "{listed}");
    }
    let rotated = machine.cluster(&["rotate-keys", "--yes"]).await.assert_ok();
    assert!(rotated.contains(id), "{rotated}");
    let repeated = machine.cluster(&["rotate-keys", "--yes"]).await.assert_ok();
    assert!(!repeated.contains(id), "{repeated}");
    assert_eq!(
        post("keys", Some(&token), new_key.clone()).await.status,
        401
    );
    assert_eq!(
        post("keys", Some(&login().await), new_key).await.status,
        201
    );
    machine.start().await;
    assert_answers(&[&machine]).await;

    machine.kill9();
    machine
        .set_up("recover", &["--from", &backups])
        .await
        .assert_ok();
    machine.start().await;
    assert_answers(&[&machine]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_drill_serves_the_records_and_sends_nothing() {
    let site = Site::loopback();
    let [production, spare] = site.machines();
    let hook = set_up(&site, &[&production]).await;
    let schedule = json!({"scheduleId": "tick", "every": "1s", "functionId": "hook"});
    let schedules = "/v1/spaces/default/schedules";
    assert_eq!(
        production
            .node()
            .config(Method::POST, schedules, Some(&schedule))
            .await
            .status,
        201
    );
    let backups = back_up(&site, &production).await;
    let key = key_option(site.dir());
    let drill = ["--from", &backups, "--drill", &key];
    production
        .set_up("recover", &drill)
        .await
        .assert_fails(1, "whose data a drill would replace");

    let printed = spare.set_up("recover", &drill).await.assert_ok();
    assert!(
        printed.contains("the checksums of the snapshot"),
        "{printed}"
    );
    spare.start().await;
    wait_healthy(&[&spare]).await;
    let copy = spare.node();
    assert!(copy.knows("password").await);
    for function in ["password", "hook"] {
        let answer = copy.invoke(function, json!({})).await;
        assert!(answer.status >= 500, "{answer:?}");
    }
    let event = copy.emit("tick", &json!({})).await.invocation.unwrap();
    hook.wait_for_events(hook.ids().len() + 3).await;
    assert!(!hook.has(&event));
    assert!(
        hook.ids().values().all(|count| *count == 1),
        "{:?}",
        hook.ids()
    );
    assert_eq!(fs::read_dir(&backups).unwrap().count(), 1);
    let findings = spare.doctor().await.findings;
    assert!(
        findings
            .iter()
            .any(|finding| finding.problem.contains("recovery drill")),
        "{findings:#?}"
    );
    wait_healthy(&[&production]).await;
    spare.kill9();
    spare
        .set_up("recover", &["--from", &backups])
        .await
        .assert_fails(1, "data of a recovery drill");
}
