//! Scheduled backups to S3, which moto simulates.

use cluster_tests::backups::{decrypt, key_option, set_key};
use cluster_tests::machines::{Machine, PRINT_SECRET, Site, assert_answers, deploy, wait_healthy};
use cluster_tests::node::hearth;
use cluster_tests::program::stdout_of;
use cluster_tests::{Moto, Record, Sandbox, archive, client};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;

const SCHEDULE: &str = "/v1/cluster/backups/schedule";

const DESTINATION: &str = "s3://backups/daily";

const CREDENTIALS: [&str; 4] = [
    "--set",
    "aws.access_key_id=test",
    "--set",
    "aws.secret_access_key=test",
];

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
    let node = sandbox.node(0);
    let client = sandbox.client().clone();
    let s3 = async |method: Method, path: &str| {
        let request = client.request(method, format!("{}/{path}", moto.url()));
        let response = request.header("authorization", AUTHORIZATION).send().await;
        let response = response.unwrap().error_for_status().unwrap();
        response.bytes().await.unwrap()
    };
    let records = (0..1000).map(|n| (format!("ballast/{n}"), "x".repeat(10_000)));
    sandbox.etcd().put_all(records).await;

    set_key(&node).await;
    let schedule = json!({"destination": DESTINATION, "keep": 1});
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
    assert!(listing.contains("<KeyCount>4<"), "{listing}");

    let location = report["status"]["location"].as_str().unwrap();
    let backup = location.strip_prefix("s3://").unwrap();
    let key = s3(Method::GET, &format!("{backup}/key.age")).await;
    let encrypted = s3(Method::GET, &format!("{backup}/etcd.db.age")).await;
    let snapshot = decrypt(&key, &encrypted);
    let file = dir.path().join("etcd.db");
    assert!(snapshot.len() > 8 << 20, "{} bytes", snapshot.len());
    std::fs::write(&file, snapshot).unwrap();
    node.kill9();
    sandbox.etcd_mut().replace(Some(file.as_path())).await;
    assert_eq!(sandbox.etcd().get_all("ballast/999").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_recover_from_s3_restores_records_secrets_and_code() {
    let dir = tempfile::tempdir().unwrap();
    let moto = Moto::start_empty(dir.path()).await;
    let site = lose_cluster_after_backup(&moto).await;
    let [new] = site.machines();

    let words = [&CREDENTIALS[..], &["--from", "s3://backups/weekly"]].concat();
    let refused = new.set_up("recover", &words).await;
    refused.assert_fails(64, "s3://backups/weekly");
    assert!(!new.file("node.toml").exists(), "{refused}");

    assert_recovers(&site, &new, &CREDENTIALS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_recover_from_s3_takes_credentials_from_aws_variables() {
    let dir = tempfile::tempdir().unwrap();
    let moto = Moto::start_empty(dir.path()).await;
    let site = lose_cluster_after_backup(&moto).await;
    let [new] = site.machines();
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
    new.set_env(Vec::from(
        names.map(|name| (name.to_owned(), "test".to_owned())),
    ));
    assert_recovers(&site, &new, &[]).await;
}

/// Sets up a machine with a secret and a zip function, backs it up to [`DESTINATION`], and destroys it.
async fn lose_cluster_after_backup(moto: &Moto) -> Site {
    let bucket = client().put(format!("{}/backups", moto.url()));
    let created = bucket.header("authorization", AUTHORIZATION).send().await;
    assert_eq!(created.expect("moto answers").status(), 200);
    // A site has no engine, so nothing pulls the base image of the zip function.
    let site = Site::loopback()
        .set("containers.runtime=engine")
        .set(&format!("aws.endpoint={}", moto.url()));
    let [first] = site.machines();
    first.init(&CREDENTIALS).await;
    first.start().await;
    archive::deploy(&first.node()).await;
    let function = Record::command("password", ["sh", "-c", PRINT_SECRET]).stdio();
    deploy(&site, &first, &function).await;
    set_key(&first.node()).await;
    first
        .cluster(&["backup", "schedule", DESTINATION])
        .await
        .assert_ok();
    first.cluster(&["backup", "now"]).await.assert_ok();
    first.destroy().await;
    site
}

async fn assert_recovers(site: &Site, machine: &Machine, options: &[&str]) {
    let key = key_option(site.dir());
    let words = [options, &["--from", DESTINATION, &key]].concat();
    let printed = machine.set_up("recover", &words).await.assert_ok();
    assert!(printed.contains("The backup was taken at"), "{printed}");
    machine.start().await;
    wait_healthy(&[machine]).await;
    assert_answers(&[machine]).await;
    let node = machine.node();
    assert!(node.knows("zipped").await);
    let download = node.request(Method::GET, &archive::url(&node)).send().await;
    let download = download.expect("the node answers");
    assert_eq!(download.status(), 200);
    let content = download.bytes().await.expect("the archive is whole");
    assert_eq!(content, archive::content());
}
