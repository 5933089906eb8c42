//! `hearth doctor` on clusters that were broken on purpose.

use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_tests::doctor::describe;
use cluster_tests::node::hearth;
use cluster_tests::{Etcd, Node, NodeOptions, Record, Sandbox, eventually, until};
use protocol::api::{Findings, Severity};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use reqwest::Method;
use serde_json::{Value, json};

/// How soon a fault must be found. Gossip takes the longest, to report a dead node.
const FOUND: Duration = Duration::from_secs(20);

/// Runs the command against a node, and returns its exit code and its findings.
async fn doctor(node: &Node) -> (Option<i32>, Findings) {
    let mut command = tokio::process::Command::from(hearth());
    command.args(["doctor", "--json", "--api", &node.config_url("/")]);
    let output = command.stdin(Stdio::null()).output().await.expect("run it");
    let report = serde_json::from_slice(&output.stdout);
    let report = report.unwrap_or_else(|error| panic!("{error}: {output:?}"));
    (output.status.code(), report)
}

/// Waits until the errors are exactly these, each as `CHECK NODE`.
async fn expect_errors(node: &Node, expected: &[&str]) -> Findings {
    eventually("the faults are found", FOUND, || async {
        let (code, report) = doctor(node).await;
        let errors: Vec<_> = (report.findings.iter())
            .filter(|finding| finding.severity == Severity::Error)
            .map(|finding| {
                format!(
                    "{} {}",
                    finding.check,
                    finding.node.as_deref().unwrap_or("-")
                )
            })
            .collect();
        if errors != expected {
            return Err(format!("{report:#?}"));
        }
        assert_eq!(code, Some(i32::from(!expected.is_empty())));
        Ok(report)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_old_backup_dead_member_dead_node_and_lost_quorum() {
    let etcd = Etcd::temporary_trio().await;
    let sandbox = Sandbox::builder()
        .nodes(2)
        .embedded()
        .env(
            "HEARTH_STORE__ETCD__ENDPOINTS",
            &etcd.each_ref().map(Etcd::url).join(","),
        )
        .env("HEARTH_CONTAINERS__DISK_RESERVE", "1MiB")
        .start()
        .await;
    let node = sandbox.node(0);
    let healthy = expect_errors(&node, &[]).await;
    for check in ["clock", "etcd_members", "etcd_quota", "ports"] {
        assert!(
            healthy.checks.iter().any(|name| name == check),
            "{healthy:?}"
        );
    }

    let key = format!("hearth/{}/backups/status", sandbox.id());
    let old = r#"{"everyMs":1000,"lastSuccessAt":1,"lastError":null,"isEncrypted":true,"destination":"/backups"}"#;
    etcd[0].etcdctl(&["put", &key, old]).await;
    etcd[2].kill9();
    sandbox.node(1).kill9();
    let report = expect_errors(&node, &["backup -", "etcd_members -", "nodes n2"]).await;
    let remedy = &report.findings[1].remedy;
    assert!(remedy.contains("etcdctl member remove"), "{remedy}");
    for (breakage, check) in [
        ("the last backup is from 1970", "backup"),
        ("one of etcd's three members is killed", "etcd_members"),
        ("the node n2 is killed", "nodes"),
    ] {
        println!("{}", describe(breakage, &report, check));
    }

    etcd[1].kill9();
    let report = eventually("the lost quorum is found", FOUND, || async {
        let (_, report) = doctor(&node).await;
        let mut findings = report.findings.iter();
        let is_found = findings.any(|finding| finding.problem.contains("no quorum"));
        if is_found {
            Ok(report)
        } else {
            Err(format!("{report:#?}"))
        }
    })
    .await;
    let breakage = "two of etcd's three members are killed";
    println!("{}", describe(breakage, &report, "etcd_members"));
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_a_store_of_another_secret_and_its_remedy_opens_it() {
    const ORIGINAL: &str = "the secret with which the store was written";
    const OTHER: &str = "the secret of the node that restored the store";
    let dir = tempfile::tempdir().expect("make a directory");
    let file = dir.path().join("secret");
    let write = |text: &str| std::fs::write(&file, text).expect("write the secret");
    write(ORIGINAL);
    let options = NodeOptions {
        secret_file: Some(file.clone()),
        ..NodeOptions::default()
    };
    let builder = Sandbox::builder().embedded().node(options);
    let builder = builder.env("HEARTH_CONTAINERS__DISK_RESERVE", "1MiB");
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    until("the store has a data key", FOUND, || async {
        node.data_dir().join("vault.key").exists()
    })
    .await;

    node.kill9();
    node.exited(FOUND).await;
    write(OTHER);
    node.restart();
    node.wait_ready(FOUND).await;
    let report = expect_errors(&node, &["cluster_secret n1"]).await;
    let breakage = "the node has lost its secret";
    println!("{}", describe(breakage, &report, "cluster_secret"));

    write(&format!("{OTHER}\n{ORIGINAL}\n"));
    expect_errors(&node, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_ending_certificate_full_disk_closed_port_and_stopped_node() {
    let dir = tempfile::tempdir().expect("make a directory");
    let write = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("write a file");
        path.display().to_string()
    };
    let key = KeyPair::generate().expect("make a key");
    let mut params = CertificateParams::default();
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("the clock is set");
    params.not_after = date_time_ymd(1970, 1, 2) + now;
    let certificate = params.self_signed(&key).expect("sign");
    let env = [
        ("TLS__EVENTS__CERT_FILE", write("pem", certificate.pem())),
        ("TLS__EVENTS__KEY_FILE", write("key", key.serialize_pem())),
        ("CONTAINERS__DISK_RESERVE", "1000000GiB".to_owned()),
    ];
    let broken = NodeOptions {
        env: Vec::from(env.map(|(name, value)| (format!("HEARTH_{name}"), value))),
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder()
        .nodes(1)
        .node(broken)
        .env("HEARTH_CONTAINERS__DISK_RESERVE", "1MiB")
        .tapped()
        .start()
        .await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let report = expect_errors(&first, &["certificates n2", "disk n2"]).await;
    until("the full disk is logged", FOUND, || async {
        second.log().contains("resource is running out")
    })
    .await;
    for (breakage, check) in [
        ("a certificate of n2 ends in a day", "certificates"),
        ("the disk of n2 has less room than its reserve", "disk"),
    ] {
        println!("{}", describe(breakage, &report, check));
    }
    let metrics = second.request(Method::GET, &second.config_url("/metrics"));
    let metrics = metrics.send().await.expect("an answer");
    let metrics = metrics.text().await.expect("a body");
    let series = r#"hearth_findings{check="disk",severity="error"} 1"#;
    assert!(metrics.contains(series), "{metrics}");

    // Only the second node sees this, and the first one still reaches it.
    sandbox.tap().close_tcp_port(&first.peer_address());
    let report = expect_errors(&first, &["certificates n2", "disk n2", "ports n1"]).await;
    let breakage = "the peer port of n1 is closed";
    println!("{}", describe(breakage, &report, "ports"));

    first.kill9();
    let report = expect_errors(&first, &["nodes -"]).await;
    let breakage = "the node that the command asks is killed";
    println!("{}", describe(breakage, &report, "nodes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn long_doctor_finds_full_etcd_and_its_remedy_restores_writes() {
    const QUOTA_BYTES: u64 = 2_000_000;
    let etcd = Etcd::temporary_with(&[&format!("--quota-backend-bytes={QUOTA_BYTES}")]).await;
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_STORE__ETCD__ENDPOINTS", &etcd.url())
        .env("HEARTH_CONTAINERS__DISK_RESERVE", "1MiB")
        .start()
        .await;
    let node = sandbox.node(0);
    let secret = json!({"value": "written"});
    let write = || {
        node.config(
            Method::PUT,
            "/v1/spaces/default/secrets/probe",
            Some(&secret),
        )
    };
    expect_errors(&node, &[]).await;

    // Each value stays in the history.
    let value = "x".repeat(100_000);
    until("etcd is full", FOUND, || async {
        let mut put = tokio::process::Command::new("etcdctl");
        put.args(["--endpoints", &etcd.url(), "put", "ballast", &value]);
        let output = put.output().await.expect("run etcdctl");
        String::from_utf8_lossy(&output.stderr).contains("database space exceeded")
    })
    .await;
    let refused = write().await;
    assert_eq!(refused.status, 503, "{refused:?}");
    let report = expect_errors(&node, &["etcd_quota -"]).await;
    let breakage = "an etcd that was set up by hand is filled to its quota";
    println!("{}", describe(breakage, &report, "etcd_quota"));

    let finding = &report.findings[0];
    assert!(finding.problem.contains("NOSPACE"), "{finding:?}");
    for step in [
        "delete",
        "etcdctl compact --physical",
        "etcdctl defrag",
        "etcdctl alarm disarm",
    ] {
        assert!(finding.remedy.contains(step), "{finding:?}");
    }
    etcd.etcdctl(&["del", "ballast"]).await;
    etcd.compact().await;
    // etcd compacts in the background.
    until("the file shrinks", FOUND, || async {
        etcd.etcdctl(&["defrag"]).await;
        let status = etcd.etcdctl(&["endpoint", "status", "-w", "json"]).await;
        let status: Value = serde_json::from_str(&status).unwrap();
        status[0]["Status"]["dbSize"].as_u64().unwrap() < QUOTA_BYTES / 2
    })
    .await;
    etcd.etcdctl(&["alarm", "disarm"]).await;
    until("the node writes", FOUND, || async {
        write().await.status < 300
    })
    .await;
    expect_errors(&node, &[]).await;
}

/// Waits until the only finding of the check `workloads` contains all these texts, or until there is none.
async fn expect_workload(node: &Node, texts: &[&str]) -> Findings {
    eventually("the workload is reported", 4 * FOUND, || async {
        let (_, report) = doctor(node).await;
        let findings = report.findings.iter();
        let found = Vec::from_iter(findings.filter(|finding| finding.check == "workloads"));
        let is_expected = match found[..] {
            [] => texts.is_empty(),
            [one] => !texts.is_empty() && texts.iter().all(|text| one.problem.contains(text)),
            _ => false,
        };
        if is_expected {
            Ok(report)
        } else {
            Err(format!("{report:#?}"))
        }
    })
    .await
}

/// Starts two nodes, and a worker with this shell script that can only run on the second.
async fn start_worker(script: &str) -> Sandbox {
    let labelled = NodeOptions {
        env: vec![("HEARTH_NODE__LABELS__DISK".into(), "ssd".into())],
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().nodes(1).node(labelled).start().await;
    let worker = Record::command("mailer", ["sh", "-c", script]).worker();
    sandbox.register(&worker.on_nodes_with("disk", "ssd")).await;
    sandbox
}

#[tokio::test(flavor = "multi_thread")]
async fn light_doctor_names_a_crash_loop_on_another_node_with_its_cause() {
    // A worker counts as started after 5 s.
    let sandbox = start_worker("sleep 7; echo wrong password >&2; exit 3").await;
    let node = sandbox.node(0);
    let texts = [
        "worker mailer",
        "on node n2",
        "exit code 3",
        "wrong password",
    ];
    let report = expect_workload(&node, &texts).await;
    println!(
        "{}",
        describe("a worker keeps exiting", &report, "workloads")
    );
    assert!(sandbox.node(1).log().contains("instance crashed"));
    for (space, count) in [("default", 1), ("other", 0)] {
        let path = format!("/v1/spaces/{space}/findings");
        let report = node.config(Method::GET, &path, None).await.json();
        assert_eq!(report["findings"].as_array().map(Vec::len), Some(count));
    }
    node.delete("mailer").await;
    expect_workload(&node, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_doctor_names_a_worker_whose_only_node_is_dead_until_it_returns() {
    let sandbox = start_worker("exec sleep 600").await;
    let [first, second] = [0, 1].map(|place| sandbox.node(place));
    until("the worker runs", FOUND, || async {
        second.log().contains("instance started")
    })
    .await;
    expect_workload(&first, &[]).await;
    second.kill9();
    let report = expect_workload(&first, &["mailer", "is down", "without n2"]).await;
    let breakage = "the only node that can run a worker is killed";
    println!("{}", describe(breakage, &report, "workloads"));
    second.restart();
    expect_workload(&first, &[]).await;
}
