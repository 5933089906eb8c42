//! AWS's clients with the address of a node as their endpoint: boto3 without authentication, the SDK for JavaScript with
//! signatures.

mod credentials;
mod http;
mod recovery;
mod sqs;
mod takeover;
mod zip;

use std::time::Duration;

use cluster_tests::account::{AccessKey, Person, SPACE};
use cluster_tests::program::{self, library, nodes, stdout_of};
use cluster_tests::{Node, Record, Sandbox, until};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;

/// How long a call may take to start on a busy machine.
const STARTED: Duration = Duration::from_secs(30);

/// The function that the programs call.
fn worker(id: &str) -> Record {
    let python = library("venv/bin/python");
    let script = program::path("aws_function.py");
    let [python, script] = [python, script].map(|path| path.display().to_string());
    Record::command(id, [&*python, &*script]).env("PYTHONDONTWRITEBYTECODE", "1")
}

/// A function with the `lambda` contract, which runs on AWS's runtime for Python.
fn raw() -> Record {
    let python = library("venv/bin/python").display().to_string();
    let script = program::path("aws_lambda_function.py");
    let clients = script.parent().expect("a program is in a directory");
    let command = [
        &*python,
        "-m",
        "awslambdaric",
        "aws_lambda_function.handler",
    ];
    Record::command("raw", command)
        .lambda()
        .env("PYTHONPATH", &clients.display().to_string())
        .env("PYTHONDONTWRITEBYTECODE", "1")
}

fn boto3(name: &str, argument: &str) -> Command {
    let mut command = Command::new(library("venv/bin/python"));
    command
        .arg(program::path(name))
        .arg(argument)
        // Any credentials: the signature is not checked.
        .env("AWS_ACCESS_KEY_ID", "AKIAIOSFODNN7EXAMPLE")
        .env(
            "AWS_SECRET_ACCESS_KEY",
            "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
        );
    command
}

/// Alternates between the nodes: calls of all types, changes, limits, tags, lists and errors.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_calls_and_changes_functions_on_three_nodes() {
    let sandbox = Sandbox::processes(3).await;
    for id in ["worker", "second"] {
        sandbox.register(&worker(id)).await;
    }
    sandbox.register(&raw()).await;
    let output = stdout_of("aws_api.py", boto3("aws_api.py", &nodes(&sandbox))).await;
    assert!(output.contains("ok: it is removed"), "{output}");
}

/// A function from an image whose entry point is a minimal runtime.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_deploys_an_image_on_three_nodes_with_containers() {
    let sandbox = Sandbox::containers(3).await;
    let image = sandbox.engine().shell_image(sandbox.dir()).await;
    let mut deploy = boto3("aws_deploy.py", &nodes(&sandbox));
    deploy.arg(image);
    let output = stdout_of("aws_deploy.py", deploy).await;
    assert!(output.contains("ok: it is removed"), "{output}");
}

/// Requests signed with access keys to a cluster that requires them, and refused ones.
#[tokio::test(flavor = "multi_thread")]
async fn javascript_sdk_signs_with_access_keys() {
    let sandbox = Sandbox::builder().nodes(3).auth_required().start().await;
    let person = Person::sign_up(&sandbox).await;
    let path = format!("/v1/spaces/{SPACE}/functions");
    let hook = Record::http("hook", "https://example.com/");
    let node = sandbox.node(1);
    for record in [worker("worker"), hook] {
        let registered = node.config(Method::POST, &path, Some(record.json()));
        let registered = registered.await;
        assert_eq!(registered.status, 201, "{}", registered.summary());
    }
    let good = person.access_key(&["invoke", "read", "write"]).await;
    let reader = person.access_key(&["read"]).await;
    let revoked = person.access_key(&["invoke"]).await;
    person.revoke(&revoked).await;
    let keys = json!({"good": good.json(), "reader": reader.json(), "revoked": revoked.json()});
    let mut program = program::node(&program::path("aws_api.js"));
    program
        .env("HEARTH_TEST_KEYS", keys.to_string())
        .arg(nodes(&sandbox));
    let output = stdout_of("aws_api.js", program).await;
    assert!(output.contains("ok: a request that is altered"), "{output}");
}

/// Makes one call through a node with boto3, with or without its retries, and returns the result.
async fn invoked(entry: &Node, payload: &Value, retries: &str) -> Value {
    let mut invoke = boto3("aws_invoke.py", &entry.functions_url(""));
    invoke.args(["raw", &payload.to_string(), retries]);
    let output = stdout_of("aws_invoke.py", invoke).await;
    serde_json::from_str(&output).expect("it is JSON")
}

/// Kills the node that runs the call as soon as it runs, and returns boto3's result.
async fn interrupted(entry: &Node, home: &Node, payload: &Value, retries: &str) -> Value {
    let killing = async {
        until("it runs", STARTED, || async { home.in_flight().await == 1 }).await;
        home.kill9();
    };
    let (output, ()) = tokio::join!(invoked(entry, payload, retries), killing);
    output
}

/// A call that was forwarded to a killed node: without retries the client gets the error that it may have run, and with its
/// defaults boto3 repeats it.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_reports_or_retries_call_of_lost_node() {
    let sandbox = Sandbox::processes(3).await;
    let record = raw().timeout_ms(60_000);
    let (_, home) = sandbox.register_warm(&record, json!({})).await;
    let entry = sandbox.others(home.name()).remove(0);
    let output = interrupted(&entry, &home, &json!({"sleep": 40}), "once").await;
    assert_eq!(
        (&output["error"], &output["status"]),
        (&json!("ServiceException"), &json!(502)),
        "{output}"
    );
    let message = output["message"].as_str().expect("a message");
    let lost = format!("peer {} was lost during the call: ", home.name());
    assert!(message.starts_with(&lost), "{output}");
    assert!(message.ends_with("; the function may have run"), "{output}");
    assert!(!message.contains("docs.rs"), "not short: {output}");
    let next = invoked(&entry, &json!({"n": 2}), "once").await;
    assert_eq!(next["result"]["got"], json!({"n": 2}), "{next}");

    let home = sandbox.named(next["node"].as_str().expect("a node"));
    let entry = sandbox.others(home.name());
    let entry = entry.iter().find(|node| node.is_running());
    let entry = entry.expect("one of three was killed");
    let payload = json!({"sleep": 5});
    let output = interrupted(entry, &home, &payload, "defaults").await;
    assert_eq!(output["result"]["got"], payload, "{output}");
    assert_eq!(output["node"], entry.name(), "{output}");
    assert!(output["retries"].as_u64() >= Some(1), "{output}");
}

/// Calls a function of another cluster by all forms of its name, with signatures; also refused calls.
#[tokio::test(flavor = "multi_thread")]
async fn function_of_other_cluster_is_called_as_lambda() {
    let remote = Sandbox::builder().nodes(2).auth_required().start();
    let (local, remote) = tokio::join!(Sandbox::processes(2), remote);
    let person = Person::sign_up(&remote).await;
    let path = format!("/v1/spaces/{SPACE}/functions");
    let record = raw();
    let versions = format!("{path}/raw/versions");
    let alias = format!("{path}/raw/aliases/prod");
    let version = json!({"version": 1});
    for (method, path, body) in [
        (Method::POST, &path, Some(record.json())),
        (Method::POST, &versions, None),
        (Method::PUT, &alias, Some(&version)),
    ] {
        let answer = remote.node(0).config(method, path, body).await;
        assert_eq!(answer.status, 201, "{path}: {}", answer.summary());
    }
    let key = person.access_key(&["invoke"]).await;
    let reader = person.access_key(&["read"]).await;
    let mut forger = key.clone();
    forger.secret_access_key = reader.secret_access_key.clone();
    let record_of = |id: &str, arn: &str, key: &AccessKey| {
        let provider = json!({
            "arn": arn, "region": "eu-west-1", "endpoint": remote.node(1).functions_url(""),
            "awsAccessKeyId": key.access_key_id, "awsSecretAccessKey": key.secret_access_key,
        });
        Record::remote(id, "awslambda", &provider).timeout_ms(30_000)
    };
    for (id, name, qualifier) in [
        ("name", "raw", ""),
        ("latest", "raw:$LATEST", ":$LATEST"),
        ("version", "raw:1", ":1"),
        ("alias", "raw:prod", ":prod"),
        (
            "arn",
            "arn:aws:lambda:eu-west-1:123456789012:function:raw",
            "",
        ),
        (
            "arn-alias",
            "arn:aws:lambda:eu-west-1:123456789012:function:raw:prod",
            ":prod",
        ),
    ] {
        local.register(&record_of(id, name, &key)).await;
        for node in local.nodes() {
            let payload = json!({"by": node.name()});
            let answer = node.invoke(id, payload.clone()).await;
            assert_eq!(answer.result()["got"], payload, "{id}: {answer:?}");
            let arn = format!("arn:aws:lambda:us-east-1:000000000000:function:raw{qualifier}");
            assert_eq!(answer.result()["arn"], arn, "{id}");
        }
    }
    let failed = local.node(0).invoke("alias", json!({"fail": true})).await;
    assert_eq!(
        failed.summary(),
        "502 function_failed;function",
        "{failed:?}"
    );
    assert!(failed.body.contains("asked to fail"), "{failed:?}");
    for (id, name, key, expected) in [
        ("forged", "raw", &forger, "InvalidSignatureException"),
        ("powerless", "raw", &reader, "AccessDeniedException"),
        ("none", "none", &key, "ResourceNotFoundException"),
        ("gone", "raw:9", &key, "ResourceNotFoundException"),
    ] {
        local.register(&record_of(id, name, key)).await;
        let answer = local.node(1).invoke(id, json!({})).await;
        assert_eq!(
            answer.summary(),
            "502 unreachable;provider",
            "{id}: {answer:?}"
        );
        assert!(answer.body.contains(expected), "{id}: {answer:?}");
    }
}
