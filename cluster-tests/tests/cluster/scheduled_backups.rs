//! Backs a cluster up to a directory, and restores etcd from that backup.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use cluster_tests::backups::{decrypt, set_key};
use cluster_tests::node::hearth;
use cluster_tests::{Node, NodeOptions, Sandbox, archive};
use reqwest::Method;
use serde_json::{Value, json};

fn backup(node: &Node, words: &[&str]) -> Output {
    let mut command = hearth();
    command.args(["--api", &node.config_url(""), "--json", "cluster", "backup"]);
    command.args(words).output().expect("run hearth")
}

fn status_after(node: &Node, words: &[&str]) -> Value {
    let output = backup(node, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    report["status"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_etcd_and_the_code_of_another_node() {
    let builder = Sandbox::builder().env("HEARTH_PACKAGES__SWEEP_INTERVAL", "1h");
    let mut sandbox = builder.nodes(1).start().await;
    let first = sandbox.node(0);
    archive::deploy(&first).await;
    let second = sandbox.add_node(NodeOptions::default());
    sandbox.wait_settled().await;
    assert!(!second.data_dir().join("packages/archives").exists());

    let below_file = sandbox.dir().join("secret/backups").display().to_string();
    let refused = backup(&second, &["schedule", &below_file]);
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(stderr.contains("node n2 cannot use"), "{refused:?}");
    assert_eq!(status_after(&first, &[]), Value::Null);

    let destination = sandbox.dir().join("backups").display().to_string();
    set_key(&first).await;
    status_after(&second, &["schedule", &destination, "--keep", "1"]);
    let status = status_after(&first, &["now", "--wait", "20s"]);
    assert_eq!(status["node"], "n2", "{status}");
    assert_eq!(status["warnings"], json!([]), "{status}");
    let location = PathBuf::from(status["location"].as_str().unwrap());
    let series = location.parent().unwrap();
    assert_eq!(series.read_dir().unwrap().count(), 2, "code and a backup");
    let key = fs::read(location.join("key.age")).unwrap();
    let mut code = series.join("code/default").read_dir().unwrap();
    let code = code.next().unwrap().unwrap().path();
    assert!(code.to_str().unwrap().contains(archive::SHA256));
    assert_eq!(decrypt(&key, &fs::read(code).unwrap()), archive::content());

    let exported = first.config(Method::GET, "/v1/export", None).await;
    assert!(exported.is_ok() && !exported.body.contains("backups/"));
    assert_eq!(status_after(&first, &["unschedule"]), Value::Null);

    first.kill9();
    second.kill9();
    let secret = fs::read(location.join("secret.age")).unwrap();
    assert_eq!(
        decrypt(&key, &secret),
        fs::read(sandbox.dir().join("secret")).unwrap()
    );
    let snapshot = sandbox.dir().join("etcd.db");
    let encrypted = fs::read(location.join("etcd.db.age")).unwrap();
    fs::write(&snapshot, decrypt(&key, &encrypted)).unwrap();
    sandbox.etcd_mut().replace(Some(snapshot.as_path())).await;
    let prefix = format!("hearth/{}/functions/default/zipped", sandbox.id());
    assert_eq!(sandbox.etcd().get_all(&prefix).await.len(), 1);
}
