//! Exports the whole configuration of a cluster, imports it into another one, and recovers an admin.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use cluster_tests::node::{NodeOptions, hearth};
use cluster_tests::{Node, Reaction, Sandbox, Webhook, until};
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(20);

/// Runs a command of the command line against a node.
fn run(sandbox: &Sandbox, node: &Node, words: &[&str]) -> Output {
    let mut command = hearth();
    command.args(["--api", &node.config_url("")]);
    command.arg("--token-file").arg(sandbox.dir().join("token"));
    command.args(words).output().expect("run hearth")
}

fn done(sandbox: &Sandbox, node: &Node, words: &[&str]) -> String {
    let output = run(sandbox, node, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of text")
}

/// Sends a request with a credential, or without one if it is empty.
async fn call(
    sandbox: &Sandbox,
    method: Method,
    url: String,
    token: &str,
    body: Value,
) -> (u16, Value) {
    let request = sandbox.client().request(method, url).json(&body);
    let request = if token.is_empty() {
        request
    } else {
        request.bearer_auth(token)
    };
    let answer = request.send().await.expect("it answers");
    (
        answer.status().as_u16(),
        answer.json().await.unwrap_or(Value::Null),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_is_exported_and_imported_into_empty_cluster() {
    let from = Sandbox::builder().nodes(1).auth_required().start().await;
    let node = from.node(0);
    let hook = Webhook::start(Reaction::Answer("answered")).await;
    let record = json!({"functionId": "hook", "type": "http", "provider": {"url": hook.url()}});
    let made = node
        .config(Method::POST, "/v1/spaces/default/functions", Some(&record))
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    let subscription = json!({"event": "user.created", "functionId": "hook"});
    let made = node
        .config(
            Method::POST,
            "/v1/spaces/default/subscriptions",
            Some(&subscription),
        )
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    let user = json!({"email": "ada@example.com", "password": "password123"});
    let users = node.functions_url("/api/v1/users");
    assert_eq!(
        call(&from, Method::POST, users, "", user.clone()).await.0,
        201
    );
    let login = node.functions_url("/api/v1/users/login");
    let (_, session) = call(&from, Method::POST, login, "", user.clone()).await;
    let token = session["token"].as_str().expect("a token");
    let request = json!({"name": "all", "scopes": ["read"]});
    let (status, key) = call(
        &from,
        Method::POST,
        node.functions_url("/api/v1/keys"),
        token,
        request,
    )
    .await;
    assert_eq!(status, 201, "{key}");
    let key = key["key"].as_str().expect("a key");

    let file = from.dir().join("export.json");
    done(&from, &node, &["export", "--out", text(&file)]);
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&file.metadata().expect("a file").permissions());
    assert_eq!(mode & 0o777, 0o600);
    let document = std::fs::read_to_string(&file).expect("read the file");
    for secret in [
        "password123",
        token,
        key,
        session["refreshToken"].as_str().expect("a token"),
    ] {
        assert!(!document.contains(secret), "{secret}");
    }
    assert!(!document.contains("sessions/") && !document.contains("signing/"));
    // In the original cluster, all records already exist.
    assert_eq!(
        done(&from, &node, &["import", text(&file)]),
        "imported 0 records\n"
    );
    let again = run(&from, &node, &["export", "--out", text(&file)]);
    assert_eq!(
        again.status.code(),
        Some(1),
        "an export must not replace a file: {again:?}"
    );

    // With authentication, webhooks on this machine must be allowed.
    let into = Sandbox::builder()
        .nodes(3)
        .auth_required()
        .env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]")
        .start()
        .await;
    let first = into.node(0);
    let last = into.node(2);
    let imported = done(&into, &first, &["import", text(&file)]);
    assert_eq!(imported, "imported 5 records\n");
    until("the last node has it all", WAIT_MAX, || async {
        let login = last.functions_url("/api/v1/users/login");
        let (status, session) = call(&into, Method::POST, login, "", user.clone()).await;
        let me = last.functions_url("/api/v1/users/me");
        let with_key = call(&into, Method::GET, me, key, Value::Null).await;
        let invoked = last.invoke("hook", json!({})).await;
        status == 201 && session["token"].is_string() && with_key.0 == 200 && invoked.is_ok()
    })
    .await;
    // Sessions of the original cluster are not valid here.
    let me = last.functions_url("/api/v1/users/me");
    assert_eq!(
        call(&into, Method::GET, me, token, Value::Null).await.0,
        401
    );

    // A subscribed function cannot be deleted, as in the original cluster.
    let hooked = "/v1/spaces/default/functions/hook";
    let deleted = last.config(Method::DELETE, hooked, None).await;
    assert_eq!(deleted.status, 400, "{deleted:?}");
    assert!(deleted.body.contains("subscribed"), "{deleted:?}");

    let other = json!({"functionId": "other", "type": "http", "provider": {"url": hook.url()}});
    let made = first
        .config(Method::POST, "/v1/spaces/default/functions", Some(&other))
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    let refused = run(&into, &last, &["import", text(&file)]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        stderr.contains("the cluster is not empty: it has 1 records")
            && stderr.contains("functions/default/other"),
        "{stderr}"
    );
    let broken = from.dir().join("broken.json");
    std::fs::write(
        &broken,
        document.replace("\"type\":\"http\"", "\"type\":\"none\""),
    )
    .expect("write a file");
    let refused = run(&into, &first, &["import", text(&broken)]);
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(stderr.contains("functions/default/hook"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_fails_if_its_access_keys_do_not_work() {
    let from = Sandbox::builder().nodes(1).auth_required().start().await;
    let node = from.node(0);
    let post = async |path: &str, token: &str, body: Value| {
        let (status, body) = call(&from, Method::POST, node.functions_url(path), token, body).await;
        assert_eq!(status, 201, "{body}");
        body
    };
    let user = json!({"email": "ada@example.com", "password": "password123"});
    post("/api/v1/users", "", user.clone()).await;
    let session = post("/api/v1/users/login", "", user).await;
    let key = json!({"name": "sdk", "scopes": ["read"], "aws": true});
    post(
        "/api/v1/keys",
        session["token"].as_str().expect("a token"),
        key,
    )
    .await;
    let file = from.dir().join("export.json");
    done(&from, &node, &["export", "--out", text(&file)]);
    done(&from, &node, &["import", text(&file)]);

    let into = Sandbox::builder().nodes(1).auth_required().start().await;
    let imported = run(&into, &into.node(0), &["import", text(&file)]);
    assert_eq!(imported.status.code(), Some(1), "{imported:?}");
    let stderr = String::from_utf8_lossy(&imported.stderr);
    assert!(stderr.contains("some access keys do not work"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_is_recovered_on_a_running_node_with_either_store() {
    for builder in [Sandbox::builder(), Sandbox::builder().embedded()] {
        let sandbox = builder.auth_required().start().await;
        let data_dir = sandbox.dir().join("data");
        let file = sandbox.dir().join("password");
        let node = sandbox.add_node(NodeOptions {
            data_dir: Some(data_dir.clone()),
            ..NodeOptions::default()
        });
        sandbox.wait_settled().await;
        for password in ["forgotten", "remembered"] {
            std::fs::write(&file, password).expect("write a file");
            let mut command = hearth();
            command.args(["admin", "recover", "ada@example.com"]);
            command.args(["--functions-api", &node.functions_url("")]);
            command.args([
                "--data-dir",
                text(&data_dir),
                "--password-file",
                text(&file),
            ]);
            let output = command.output().expect("run hearth");
            assert!(output.status.success(), "{output:?}");
        }
        let user = json!({"email": "ada@example.com", "password": "remembered"});
        until("she logs in and lists the users", WAIT_MAX, || async {
            let login = node.functions_url("/api/v1/users/login");
            let (_, session) = call(&sandbox, Method::POST, login, "", user.clone()).await;
            let token = session["token"].as_str();
            let users = node.config_url("/v1/users");
            let token = token.unwrap_or_default();
            call(&sandbox, Method::GET, users, token, Value::Null)
                .await
                .0
                == 200
        })
        .await;
    }
}
