//! Event source mappings, with moto as SQS, boto3 as the client, and a handler on AWS's runtime for Python.

use std::time::Duration;

use cluster_tests::account::{Person, SPACE};
use cluster_tests::api::send;
use cluster_tests::ports::Ports;
use cluster_tests::program::{self, library, stdout_of};
use cluster_tests::{Builder, Node, Record, Sandbox, eventually, outage, until};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;

use super::boto3;

const BOUND: Duration = Duration::from_mins(1);

/// Nodes whose SQS is at this port.
fn with_sqs(port: u16) -> Builder {
    Sandbox::builder()
        .env("AWS_ENDPOINT_URL_SQS", &format!("http://127.0.0.1:{port}"))
        .env("AWS_ACCESS_KEY_ID", "node")
        .env("AWS_SECRET_ACCESS_KEY", "secret")
}

fn consumer(id: &str, sandbox: &Sandbox) -> Record {
    let python = library("venv/bin/python").display().to_string();
    Record::command(id, [&*python, "-m", "awslambdaric", "sqs_function.handler"])
        .lambda()
        .max(3)
        .env("PYTHONPATH", &program::path("").display().to_string())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("RECORDS", &sandbox.dir().display().to_string())
}

/// A program that uses `clients/sqs_support.py`.
fn script(name: &str, sandbox: &Sandbox, mut args: Value) -> Command {
    let describe = |node: &Node| json!({"name": node.name(), "pid": node.process_id(), "functions": node.functions_url(""), "config": node.config_url("")});
    args["nodes"] = sandbox.nodes().iter().map(describe).collect();
    args["records"] = json!(sandbox.dir());
    let mut command = boto3(name, &args.to_string());
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// The names of the running nodes that poll.
async fn pollers(sandbox: &Sandbox) -> Vec<String> {
    let mut names = Vec::new();
    for node in sandbox.nodes() {
        if node.is_running() && node.metric("hearth_event_source_pollers", "").await > 0.0 {
            names.push(node.name().to_owned());
        }
    }
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn mappings_deliver_batches_within_their_space() {
    let ports = Ports::reserve();
    let port = ports.take();
    let builder = with_sqs(port).env("HEARTH_AWS__SPACES", &json!([SPACE]).to_string());
    let sandbox = builder.nodes(1).embedded().auth_required().start().await;
    let node = sandbox.node(0);
    for (space, id) in [(SPACE, "consumer"), (SPACE, "other"), ("default", "other")] {
        let record = sandbox.record(&consumer(id, &sandbox).timeout_ms(60_000));
        let path = format!("/v1/spaces/{space}/functions");
        assert_eq!(
            node.config(Method::POST, &path, Some(&record)).await.status,
            201
        );
    }
    let key = Person::sign_up(&sandbox)
        .await
        .access_key(&["read", "write"])
        .await;
    let mut command = script("sqs_mappings.py", &sandbox, json!({"port": port}));
    command
        .env("AWS_ACCESS_KEY_ID", key.access_key_id)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_access_key);
    let output = stdout_of("sqs_mappings.py", command).await;
    let uuid = output.lines().last().expect("the id of a mapping");

    for (outcome, count) in [("succeeded", 51.0), ("failed", 7.0), ("filtered", 3.0)] {
        eventually(outcome, BOUND, || async {
            let counted = node
                .metric("hearth_event_source_messages_total", outcome)
                .await;
            (counted == count).ok_or(counted)
        })
        .await;
    }
    until("polling ends", BOUND, || async {
        pollers(&sandbox).await.is_empty()
    })
    .await;
    let export = node.config(Method::GET, "/v1/export", None).await;
    assert!(export.body.contains(uuid), "{}", export.summary());

    // The admin's token acts in the space `default`, which is not in `aws.spaces`.
    let all = node.functions_url("/2015-03-31/event-source-mappings");
    let one = format!("{all}/{uuid}");
    let body = json!({"FunctionName": "other", "EventSourceArn": "arn:aws:sqs:eu-west-1:123456789012:left"});
    for (method, url, status, text) in [
        (Method::POST, &all, 403, "(aws.spaces)"),
        (Method::GET, &all, 200, "[]"),
        // The path of older SDKs.
        (Method::GET, &format!("{all}/"), 200, "[]"),
        (Method::GET, &one, 404, "not found"),
        (Method::PUT, &one, 404, "not found"),
        (Method::DELETE, &one, 404, "not found"),
    ] {
        let answer = send(node.request(method, url).json(&body))
            .await
            .expect("an answer");
        assert!(
            answer.status == status && answer.body.contains(text),
            "{url}: {answer:?}"
        );
    }
}

/// Runs `sqs_failover.py` on three nodes, of which it kills one.
async fn fail_over(builder: Builder, args: Value) -> Sandbox {
    let sandbox = builder.nodes(3).start().await;
    sandbox
        .register(&consumer("consumer", &sandbox).timeout_ms(5000))
        .await;
    let command = script("sqs_failover.py", &sandbox, args);
    let output = program::output("sqs_failover.py", command, 20 * BOUND).await;
    let [report, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{report}{errors}");
    #[allow(clippy::print_stdout, reason = "shown with --no-capture")]
    {
        println!("{report}");
    }
    sandbox
}

#[tokio::test(flavor = "multi_thread")]
async fn long_mapping_moves_from_killed_or_drained_node_and_outlasts_the_store() {
    let ports = Ports::reserve();
    let port = ports.take();
    let builder = with_sqs(port).env("HEARTH_EVENT_SOURCES__LEASE_TIMEOUT", "2s");
    let args = json!({"port": port, "count": 200, "visibility": 5, "compares": false});
    let sandbox = fail_over(builder, args).await;

    let before = pollers(&sandbox).await;
    sandbox.etcd().stop();
    outage(Duration::from_millis(2500)).await;
    assert_eq!(pollers(&sandbox).await, before);
    sandbox.etcd().cont();

    let holder = sandbox.named(&before[0]);
    holder.term();
    assert!(holder.exited(BOUND).await.success());
    until("the last node polls", BOUND, || async {
        pollers(&sandbox).await.len() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_no_message_of_ten_thousand_is_lost_when_the_polling_node_is_killed() {
    let ports = Ports::reserve();
    let port = ports.take();
    let args = json!({"port": port, "count": 10_000, "visibility": 30, "compares": true});
    assert_eq!(
        pollers(&fail_over(with_sqs(port), args).await).await.len(),
        1
    );
}
