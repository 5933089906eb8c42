//! Backs a cluster up to a directory, and restores etcd from that backup.

use std::path::PathBuf;
use std::process::Output;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::node::hearth;
use cluster_tests::{Node, NodeOptions, Sandbox};
use reqwest::Method;
use serde_json::{Value, json};

/// A zip archive with one file, and its digest.
const ZIP: &str = "UEsDBBQAAAAAAAAAIQCWkhoOBQAAAAUAAAAGAAAAYXBwLnB5cGFzcwpQSwECFAMUAAAAAAAAACEAlpIaDgUAAAAFAAAABgAAAAAAAAAAAAAApIEAAAAAYXBwLnB5UEsFBgAAAAABAAEANAAAACkAAAAAAA==";
const ZIP_SHA256: &str = "0ed6747c942a14cd20e49b54eed164a358420d4ba804a47478a00dd287c91532";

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

/// Imports the function, since a registration needs a runtime to resolve its image.
async fn deploy(node: &Node, zip: Vec<u8>) {
    let url = node.config_url(&format!("/v1/spaces/default/archives/{ZIP_SHA256}"));
    let uploaded = node.request(Method::PUT, &url).body(zip).send().await;
    let archive: Value = uploaded.expect("it answers").json().await.expect("JSON");
    let package = json!({"runtime": "python3.12", "code": archive});
    let provider = json!({"image": "base", "contract": "lambda", "package": package});
    let function = json!({"space": "default", "functionId": "zipped", "type": "container", "provider": provider});
    let document = json!({"format": 1, "records": {"functions/default/zipped": function}});
    let imported = node.config(Method::POST, "/v1/import", Some(&document));
    let imported = imported.await;
    assert_eq!(imported.status, 200, "{imported:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_etcd_and_the_code_of_another_node() {
    let builder = Sandbox::builder().env("HEARTH_PACKAGES__SWEEP_INTERVAL", "1h");
    let mut sandbox = builder.nodes(1).start().await;
    let (first, zip) = (sandbox.node(0), STANDARD.decode(ZIP).unwrap());
    deploy(&first, zip.clone()).await;
    let second = sandbox.add_node(NodeOptions::default());
    sandbox.wait_settled().await;
    assert!(!second.data_dir().join("packages/archives").exists());

    let below_file = sandbox.dir().join("secret/backups").display().to_string();
    let refused = backup(&second, &["schedule", &below_file]);
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(stderr.contains("node n2 cannot use"), "{refused:?}");
    assert_eq!(status_after(&first, &[]), Value::Null);

    let destination = sandbox.dir().join("backups").display().to_string();
    status_after(&second, &["schedule", &destination, "--keep", "1"]);
    let status = status_after(&first, &["now", "--wait", "20s"]);
    assert_eq!(status["node"], "n2", "{status}");
    assert_eq!(status["warnings"], json!([]), "{status}");
    let location = PathBuf::from(status["location"].as_str().unwrap());
    let series = location.parent().unwrap();
    assert_eq!(series.read_dir().unwrap().count(), 2, "code and a backup");
    let code = series.join("code/default").join(ZIP_SHA256);
    assert_eq!(std::fs::read(code).unwrap(), zip);

    let exported = first.config(Method::GET, "/v1/export", None).await;
    assert!(exported.is_ok() && !exported.body.contains("backups/"));
    assert_eq!(status_after(&first, &["unschedule"]), Value::Null);

    first.kill9();
    second.kill9();
    let snapshot = location.join("etcd.db");
    sandbox.etcd_mut().replace(Some(snapshot.as_path())).await;
    let prefix = format!("hearth/{}/functions/default/zipped", sandbox.id());
    assert_eq!(sandbox.etcd().get_all(&prefix).await.len(), 1);
}
