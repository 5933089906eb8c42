//! What a member may do with volumes, in a cluster that was set up by hand, with an engine and S3.

use cluster_tests::account::Person;
use cluster_tests::backups::set_key;
use cluster_tests::images::Image;
use cluster_tests::machines::WAIT_MAX;
use cluster_tests::node::hearth;
use cluster_tests::{Engine, Moto, Sandbox, eventually, program};
use reqwest::Method;
use serde_json::json;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn heavy_member_restores_from_s3_within_its_space_and_quota() {
    let dir = tempfile::tempdir().unwrap();
    let moto = Moto::start_empty(dir.path()).await;
    Image::Redis.load(&Engine::suite()).await;
    let builder = Sandbox::builder()
        .env("AWS_ENDPOINT_URL", moto.url())
        .env("AWS_ACCESS_KEY_ID", "test")
        .env("AWS_SECRET_ACCESS_KEY", "test");
    let sandbox = builder.containers().auth_required().nodes(1).start().await;
    let node = sandbox.node(0);
    let key = dir.path().join("key");
    sandbox
        .client()
        .put(format!("{}/backups", moto.url()))
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap();
    std::fs::write(
        &key,
        Person::sign_up(&sandbox)
            .await
            .api_key(&["read", "write"])
            .await,
    )
    .unwrap();
    // Redis itself would exit at once, because this record has no capabilities to switch users.
    let provider = json!({"image": Image::Redis.name(), "command": ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]});
    let function = json!({"functionId": "db", "type": "container", "worker": true, "provider": provider, "volumes": {"data": {"path": "/data", "sizeMb": 16}}});
    let mut earlier = function.clone();
    earlier["volumes"]["old"] = json!({"path": "/old", "sizeMb": 16});
    set_key(&node).await;
    for (method, path, body) in [
        (
            Method::PUT,
            "/v1/cluster/backups/schedule",
            json!({"destination": "s3://backups/daily"}),
        ),
        (
            Method::PATCH,
            "/v1/spaces/team",
            json!({"limits": {"volumesMb": 48}}),
        ),
        (Method::POST, "/v1/spaces/team/functions", earlier),
    ] {
        let answer = node.config(method, path, Some(&body)).await;
        assert!(answer.status < 300, "{answer:?}");
    }
    let check = async |line: &str, code, expected: &str| {
        let mut command = Command::from(hearth());
        command
            .env("HEARTH_SPACE", "team")
            .args(["--api", &node.config_url(""), "--token-file"])
            .arg(&key)
            .args(line.split(' '));
        let output = program::output("hearth", command, WAIT_MAX).await;
        let text = format!("{output:?}");
        if output.status.code() == Some(code) && text.contains(expected) {
            Ok(())
        } else {
            Err(format!("{line}: {text}"))
        }
    };
    eventually("the function runs", WAIT_MAX, || {
        check("volume list", 0, "mounted")
    })
    .await;
    check("volume backup data", 0, "of volume old")
        .await
        .unwrap();
    let dropped = node
        .config(Method::PUT, "/v1/spaces/team/functions/db", Some(&function))
        .await;
    assert!(dropped.is_ok(), "{dropped:?}");
    // The quota has room to keep one replaced volume, so the function's other volume is left alone.
    check("volume restore old", 0, "old-replaced-")
        .await
        .unwrap();
    for (line, code, expected) in [
        ("volume delete old --yes", 0, "deleted"),
        ("volume restore db", 1, "expected one of: data"),
        ("volume backups db", 1, "expected one of: data"),
        ("volume restore data --as copy", 0, "restored volume copy"),
        ("volume restore data", 1, "expected at most 48"),
        ("volume restore data --node-is-off n1", 77, "admin"),
        ("volume restore data --node n1", 77, "admin"),
        ("volume restore data --from /mnt", 77, "admin"),
        ("volume backups data --from /mnt", 77, "admin"),
        ("volume move data n1", 77, "admin"),
        ("volume delete copy --yes --force", 77, "admin"),
        ("volume password", 77, "admin"),
        ("volume list --all", 77, "admin"),
        ("volume backups data --space other", 77, "other"),
        ("volume delete copy --yes", 0, "deleted"),
        ("volume restore data", 0, "data-replaced-"),
        ("delete db", 0, "deleted"),
        ("volume delete data --yes", 0, "deleted"),
        ("volume restore data", 0, "restored volume data"),
    ] {
        check(line, code, expected).await.unwrap();
    }
    eventually("the failed restore is audited", WAIT_MAX, || {
        check("audit --json", 0, "expected at most 48")
    })
    .await;
}
