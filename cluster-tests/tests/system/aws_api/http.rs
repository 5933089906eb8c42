//! Function URLs and the event formats of AWS, with the frameworks that are written for them. The checks are in
//! `clients/lambda_http/`.

use cluster_tests::account::{Person, SPACE};
use cluster_tests::program::{self, library, nodes, stdout_of};
use cluster_tests::{NodeOptions, Record, Sandbox};
use reqwest::Method;
use serde_json::json;
use tokio::process::Command;

/// Leaves room for a busy machine.
const TIMEOUT_MS: u32 = 60_000;

fn javascript(id: &str, handler: &str) -> Record {
    let paths = [
        library("node_modules/aws-lambda-ric/index.mjs"),
        program::path("lambda_http").join(handler),
        library("node_modules"),
    ];
    let [runtime, handler, modules] = paths.map(|path| path.display().to_string());
    Record::command(id, ["node", &runtime])
        .lambda()
        .env("_HANDLER", &handler)
        .timeout_ms(TIMEOUT_MS)
        .env("NODE_PATH", &modules)
}

fn python(id: &str, handler: &str) -> Record {
    let paths = [library("venv/bin/python"), program::path("lambda_http")];
    let [python, folder] = paths.map(|path| path.display().to_string());
    Record::command(id, [&python, "-B", "-m", "awslambdaric", handler])
        .lambda()
        .timeout_ms(TIMEOUT_MS)
        .env("PYTHONPATH", &folder)
}

fn client(name: &str, sandbox: &Sandbox) -> Command {
    let mut command = super::boto3(&format!("lambda_http/{name}"), &nodes(sandbox));
    command
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn function_urls_serve_cors_aliases_and_streams() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_LAMBDA__PAYLOAD_MAX", "100KiB")
        .env("HEARTH_LAMBDA__ANSWER_MAX", "100KiB")
        .start()
        .await;
    sandbox.register(&javascript("echo", "probe.echo")).await;
    sandbox
        .register(&javascript("stream", "probe.stream").max(1))
        .await;
    let output = stdout_of("urls.py", client("urls.py", &sandbox)).await;
    assert!(output.contains("ok: BUFFERED sends it"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn function_urls_check_signatures_under_own_domain() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .node(NodeOptions {
            env: vec![("HEARTH_LAMBDA__PUBLIC_URLS".into(), "false".into())],
            ..NodeOptions::default()
        })
        .env("HEARTH_LAMBDA__URL_DOMAIN", "fn.example")
        .env("HEARTH_LAMBDA__URL_SCHEME", "https")
        .env("HEARTH_LAMBDA__URL_PORT", "443")
        .auth_required()
        .start()
        .await;
    let person = Person::sign_up(&sandbox).await;
    let node = sandbox.node(0);
    let record = javascript("echo", "probe.echo");
    let path = format!("/v1/spaces/{SPACE}/functions");
    let registered = node.config(Method::POST, &path, Some(record.json())).await;
    assert_eq!(registered.status, 201, "{}", registered.summary());
    let good = person.access_key(&["invoke", "write"]).await;
    let reader = person.access_key(&["read"]).await;
    let keys = json!({"good": good.json(), "reader": reader.json()});
    let mut program = client("signed_urls.py", &sandbox);
    program
        .env("AWS_ACCESS_KEY_ID", &good.access_key_id)
        .env("AWS_SECRET_ACCESS_KEY", &good.secret_access_key)
        .env("HEARTH_TEST_KEYS", keys.to_string());
    let output = stdout_of("signed_urls.py", program).await;
    assert!(output.contains("ok: NONE is refused"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_frameworks_answer_in_each_http_format() {
    let sandbox = Sandbox::processes(1).await;
    sandbox.register(&python("python", "apps.handler")).await;
    sandbox
        .register(&javascript("javascript", "apps.handler"))
        .await;
    let output = stdout_of("frameworks.py", client("frameworks.py", &sandbox)).await;
    assert!(output.contains("ok: failures, alb-multi-value"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn powertools_parse_s3_eventbridge_and_sns_events() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_LAMBDA__REGION", "eu-west-1")
        .start()
        .await;
    let received = sandbox.dir().join("received.json").display().to_string();
    let parser = javascript("parser", "parsers.handler").env("RECEIVED", &received);
    sandbox.register(&parser).await;
    let mut program = client("service_events.py", &sandbox);
    program.env("RECEIVED", received);
    let output = stdout_of("service_events.py", program).await;
    assert!(output.contains("is a dead letter"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn zip_function_keeps_url_and_format_when_deployed_again() {
    let sandbox = Sandbox::containers(1).await;
    let output = stdout_of("redeploy.py", client("redeploy.py", &sandbox)).await;
    assert!(output.contains("ok: the format stays"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_admins_subscribe_to_system_events() {
    let sandbox = Sandbox::builder().nodes(1).auth_required().start().await;
    sandbox.register(&javascript("log", "probe.echo")).await;
    let node = sandbox.node(0);
    let request = node
        .request(Method::GET, &node.config_url("/"))
        .build()
        .unwrap();
    let admin = request.headers()["authorization"].to_str().unwrap();
    let mut program = client("system_events.py", &sandbox);
    program.env("ADMIN_AUTHORIZATION", admin);
    let output = stdout_of("system_events.py", program).await;
    assert!(output.contains("ok: members may subscribe"), "{output}");
}
