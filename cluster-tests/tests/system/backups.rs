//! Scheduled backups to S3, which moto simulates.

use cluster_tests::node::hearth;
use cluster_tests::program::stdout_of;
use cluster_tests::{Moto, Sandbox};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;

const SCHEDULE: &str = "/v1/cluster/backups/schedule";

/// moto checks no signature here, but sends objects only to requests that have one.
const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0";

#[tokio::test(flavor = "multi_thread")]
async fn long_backup_in_s3_is_uploaded_in_parts_and_restores_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let moto = Moto::start_empty(dir.path()).await;
    let builder = Sandbox::builder()
        .env("AWS_ENDPOINT_URL", moto.url())
        .env("AWS_ACCESS_KEY_ID", "test")
        .env("AWS_SECRET_ACCESS_KEY", "test");
    let mut sandbox = builder.nodes(1).start().await;
    let (node, client) = (sandbox.node(0), sandbox.client().clone());
    let s3 = async |method: Method, path: &str| {
        let request = client.request(method, format!("{}/{path}", moto.url()));
        let response = request.header("authorization", AUTHORIZATION).send().await;
        let response = response.unwrap().error_for_status().unwrap();
        response.bytes().await.unwrap()
    };
    let records = (0..1000).map(|n| (format!("ballast/{n}"), "x".repeat(10_000)));
    sandbox.etcd().put_all(records).await;

    let schedule = json!({"destination": "s3://backups/daily", "keep": 1});
    let refused = node.config(Method::PUT, SCHEDULE, Some(&schedule)).await;
    assert!(refused.body.contains("NoSuchBucket"), "{refused:?}");
    s3(Method::PUT, "backups").await;
    let scheduled = node.config(Method::PUT, SCHEDULE, Some(&schedule)).await;
    assert_eq!(scheduled.status, 200, "{scheduled:?}");
    let mut report = Value::Null;
    for _ in 0..2 {
        let mut command = Command::from(hearth());
        command.args(["--api", &node.config_url(""), "--json"]);
        command.args(["cluster", "backup", "now"]);
        report = serde_json::from_str(&stdout_of("hearth", command).await).unwrap();
    }
    assert_eq!(report["status"]["warnings"], json!([]), "{report}");
    let listing = s3(Method::GET, "backups?list-type=2").await;
    let listing = String::from_utf8_lossy(&listing);
    assert!(listing.contains("<KeyCount>2<"), "{listing}");

    let location = report["status"]["location"].as_str().unwrap();
    let key = format!("{}/etcd.db", location.strip_prefix("s3://").unwrap());
    let (snapshot, file) = (s3(Method::GET, &key).await, dir.path().join("etcd.db"));
    assert!(snapshot.len() > 8 << 20, "{} bytes", snapshot.len());
    std::fs::write(&file, snapshot).unwrap();
    node.kill9();
    sandbox.etcd_mut().replace(Some(file.as_path())).await;
    assert_eq!(sandbox.etcd().get_all("ballast/999").await.len(), 1);
}
