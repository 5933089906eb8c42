//! Domains on a real node: who may take a host, and what its clients reach, also after a downgrade.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::account::Person;
use cluster_tests::node::{NodeOptions, hearth};
use cluster_tests::{Answer, Record, Sandbox, api};
use reqwest::Method;
use serde_json::json;

const DOMAINS: &str = "/v1/spaces/team/domains";

/// The last release that ignores the `requires` of a record.
const RELEASE_WITHOUT_REQUIRES: &str = "ba30825d";

#[tokio::test(flavor = "multi_thread")]
async fn member_serves_an_allowed_host_that_no_other_space_can_take() {
    let builder = Sandbox::builder().nodes(1).embedded().auth_required();
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    let record = sandbox.record(&Record::process("web", "hello").event_format("raw"));
    for space in ["team", "default"] {
        let path = format!("/v1/spaces/{space}/functions");
        let created = node.config(Method::POST, &path, Some(&record)).await;
        assert_eq!(created.status, 201, "{created:?}");
    }
    let member = Person::sign_up(&sandbox).await;
    let key = member.api_key(&["write"]).await;
    let domain = json!({"name": "shop.example.com", "functionId": "web"});
    let add = || {
        let request = sandbox.client().post(node.config_url(DOMAINS));
        send(request.bearer_auth(&key).json(&domain))
    };
    let refused = add().await;
    assert_eq!(refused.status, 403, "{refused:?}");
    assert!(refused.body.contains("hearth space set"), "{refused:?}");
    let allowed = json!({"domains": ["*.example.com"]});
    let changed = node.config(Method::PATCH, "/v1/spaces/team", Some(&allowed));
    assert_eq!(changed.await.json()["domains"], allowed["domains"]);
    let added = add().await;
    assert_eq!(added.status, 201, "{added:?}");

    let path = json!({"name": "shop.example.com/api", "functionId": "web"});
    let taken = node.config(Method::POST, "/v1/spaces/default/domains", Some(&path));
    assert_eq!(taken.await.status, 409);

    let visit = |host: &str| {
        let request = sandbox.client().post(node.events_url("/any/path"));
        let request = request.header("host", host).header("space", "team");
        send(request.header("event", "a.b").json(&json!({"name": "Ada"})))
    };
    let served = visit("shop.example.com").await;
    assert_eq!(served.status, 200, "{served:?}");
    assert_eq!(served.json()["hello"], "Ada");
    assert_eq!(visit("other.example.com").await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_downgraded_node_denies_what_it_cannot_enforce() {
    let old = old_binary();
    let new = PathBuf::from(hearth().get_program());
    let dir = tempfile::tempdir().unwrap();
    let installed = dir.path().join("hearth");
    symlink(&new, &installed).unwrap();
    let options = NodeOptions {
        binary: Some(installed.clone()),
        ..NodeOptions::default()
    };
    let builder = Sandbox::builder().embedded().detect_processors();
    let sandbox = builder.node(options).start().await;
    let node = sandbox.node(0);
    sandbox
        .register(&Record::process("web", "hello").event_format("raw"))
        .await;
    let secret = json!({"value": "hunter2"});
    let set = node
        .config(
            Method::PUT,
            "/v1/spaces/default/secrets/password",
            Some(&secret),
        )
        .await;
    assert_eq!(set.status, 201, "{set:?}");
    let password = json!({"user": "team", "secret": "password"});
    let jwt = json!({"issuer": "http://127.0.0.1:1", "audience": "shop", "claims": {"hd": "example.com"}});
    for (kind, mut record) in [
        ("domains", json!({"name": "shop.example", "compress": true})),
        (
            "domains",
            json!({"name": "shop.example/staging", "basicAuth": password}),
        ),
        ("domains", json!({"name": "shop.example/api", "jwt": jwt})),
        (
            "domains",
            json!({"name": "www.shop.example", "redirectTo": "shop.example"}),
        ),
        (
            "subscriptions",
            json!({"event": "http", "method": "POST", "path": "/open"}),
        ),
        (
            "subscriptions",
            json!({"event": "http", "method": "POST", "path": "/orders", "jwt": jwt}),
        ),
    ] {
        record["functionId"] = "web".into();
        let path = format!("/v1/spaces/default/{kind}");
        let created = node.config(Method::POST, &path, Some(&record)).await;
        assert_eq!(created.status, 201, "{created:?}");
    }

    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none());
    let client = client.build().unwrap();
    let targets = [
        ("shop.example", "/"),
        ("shop.example", "/staging"),
        ("shop.example", "/api"),
        ("www.shop.example", "/"),
        ("localhost", "/open"),
        ("localhost", "/orders"),
    ];
    for (binary, expected) in [
        (&old, [200, 401, 401, 401, 200, 401]),
        (&new, [200, 200, 401, 308, 200, 401]),
    ] {
        std::fs::remove_file(&installed).unwrap();
        symlink(binary, &installed).unwrap();
        node.restart();
        node.wait_ready(Duration::from_mins(1)).await;
        for ((host, path), status) in targets.into_iter().zip(expected) {
            let request = client.post(node.events_url(path)).header("host", host);
            let answer = send(request.basic_auth("team", Some("hunter2")).json(&json!({}))).await;
            assert_eq!(answer.status, status, "{binary:?} {host}{path}: {answer:?}");
        }
    }
}

/// The binary in `OLD_BINARY`, or else a new build of [`RELEASE_WITHOUT_REQUIRES`].
fn old_binary() -> PathBuf {
    if let Some(path) = std::env::var_os("OLD_BINARY") {
        return path.into();
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/old-binary.sh");
    let mut build = Command::new(script);
    let built = build
        .arg(RELEASE_WITHOUT_REQUIRES)
        .stderr(Stdio::inherit())
        .output();
    let built = built.expect("the script starts");
    assert!(built.status.success(), "{built:?}");
    String::from_utf8_lossy(&built.stdout).trim().into()
}

async fn send(request: reqwest::RequestBuilder) -> Answer {
    api::send(request).await.expect("the node answers")
}
