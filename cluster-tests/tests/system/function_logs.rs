//! What ends an instance or an invocation from outside is in the function's logs, as one line of the node.

use std::time::Duration;

use cluster_tests::record::image;
use cluster_tests::{Engine, Node, Record, Sandbox, eventually, until};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait.
const WAIT_MAX: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn exit_timeout_and_memory_limit_of_a_process_are_in_logs() {
    let sandbox = Sandbox::processes(1).await;
    let node = sandbox.node(0);
    let script = "echo the reason >&2; exit 3";
    for (record, text) in [
        (
            Record::process("exit", "crash"),
            "the instance ended with exit code 1",
        ),
        (
            Record::command("single-run", ["/bin/sh", "-c", script]).stdio(),
            "the instance ended with exit code 3",
        ),
        (
            Record::process("hang", "crash").timeout_ms(1_000),
            "the function ran longer than its limit of 1000 ms (limits.timeoutMs); its instance is stopped",
        ),
        (
            Record::process("oom", "crash").memory_mb(64),
            "the instance ended with exit code 137, resident memory over limits.memoryMb of 64 MiB",
        ),
    ] {
        sandbox.register(&record).await;
        check_ended_call(&node, record.id(), text).await;
    }
    let lines = lines(&node, "single-run").await;
    assert_eq!(lines[0]["text"], "the reason", "its own output comes first");
}

#[tokio::test(flavor = "multi_thread")]
async fn container_over_memory_limit_is_in_logs() {
    let sandbox = Sandbox::containers(1).await;
    let record = Record::container("oom", "crash").memory_mb(64);
    sandbox.register(&record).await;
    let text = "the instance was killed, out of memory: over limits.memoryMb of 64 MiB";
    check_ended_call(&sandbox.node(0), "oom", text).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn container_without_its_command_is_in_logs() {
    let sandbox = Sandbox::containers(1).await;
    let dir = sandbox.dir().join("missing");
    std::fs::create_dir(&dir).expect("make a directory");
    let dockerfile = format!(
        "FROM {}\nENTRYPOINT [\"/no/such/program\"]\n",
        image("hello")
    );
    std::fs::write(dir.join("Dockerfile"), dockerfile).expect("write a file");
    let name = "hearth-test-missing-command:latest";
    let dir = dir.to_str().expect("temporary directories are UTF-8");
    Engine::suite().docker(&["build", "--tag", name, dir]).await;
    let provider = json!({ "image": name });
    let record = Record::remote("missing", "container", &provider);
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    check_failed_start(&node, "missing", "exit code 127").await;
    let lines = lines(&node, "missing").await;
    let is_named = |line: &Value| line["text"].to_string().contains("/no/such/program");
    assert!(lines.iter().any(is_named), "{lines:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_start_is_in_logs() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_NODE__START_TIMEOUT", "3s")
        .start()
        .await;
    let node = sandbox.node(0);
    let quits = Record::process("quits", "crash").env("CRASH_AT_START", "1");
    for (record, cause) in [
        (
            Record::command("missing", ["/no/such/program"]),
            "running /no/such/program: No such file or directory",
        ),
        (
            Record::command("missing-run", ["/no/such/program"]).stdio(),
            "running /no/such/program: No such file or directory",
        ),
        (quits, "exit code 3"),
        (
            Record::command("silent", ["/bin/sleep", "600"]),
            "nothing listened on 127.0.0.1:$PORT",
        ),
    ] {
        sandbox.register(&record).await;
        check_failed_start(&node, record.id(), cause).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn regular_end_is_not_in_logs() {
    let sandbox = Sandbox::processes(1).await;
    let node = sandbox.node(0);
    let once = Record::command("once", ["/bin/sh", "-c", "echo done >&2"]).stdio();
    let idle = Record::process("idle", "hello").idle_seconds(1);
    for record in [&once, &idle] {
        sandbox.register(record).await;
        let answer = node.invoke(record.id(), json!({})).await;
        assert!(answer.is_ok(), "{answer:?}");
    }
    until("the idle instance is gone", WAIT_MAX, || async {
        node.instance_ids().await.is_ok_and(|ids| ids.is_empty())
            && !sandbox
                .processes_left()
                .iter()
                .any(|process| process.ends_with("/hello"))
    })
    .await;
    for record in [&once, &idle] {
        let notices = notices(&node, record.id()).await;
        assert!(notices.is_empty(), "{notices:?}");
    }
}

/// Makes a call of the function named `how` fail in that way, and checks that exactly one line of the node says why, for this invocation.
async fn check_ended_call(node: &Node, how: &str, text: &str) {
    let answer = node.invoke(how, json!({ "how": how })).await;
    assert!(!answer.is_ok(), "{how}: {answer:?}");
    let notice = only_notice(node, how).await;
    assert_eq!(notice["text"], text, "{how}");
    assert_eq!(notice["invocations"], json!([answer.invocation]), "{how}");
    assert_ne!(notice["instance"], "", "{notice}");
}

/// Calls a function that does not start, and checks that a line of the node says why.
async fn check_failed_start(node: &Node, id: &str, cause: &str) {
    let answer = node.invoke(id, json!({})).await;
    assert_eq!(answer.error.as_deref(), Some("start_failed"), "{answer:?}");
    let notice = only_notice(node, id).await;
    let text = notice["text"].as_str().expect("a line has a text");
    assert!(text.starts_with("the instance did not start: "), "{text}");
    assert!(text.contains(cause), "{text}");
    assert!(
        !text.contains("CRASH_AT_START"),
        "output is not repeated: {text}"
    );
}

/// Waits until the logs of a function have a line of the node, which must be the only one.
async fn only_notice(node: &Node, id: &str) -> Value {
    eventually("the logs have one line of the node", WAIT_MAX, || async {
        let mut notices = notices(node, id).await;
        match notices.len() {
            1 => Ok(notices.remove(0)),
            _ => Err(format!("{notices:?}")),
        }
    })
    .await
}

async fn notices(node: &Node, id: &str) -> Vec<Value> {
    let mut lines = lines(node, id).await;
    lines.retain(|line| line["stream"] == "hearth");
    lines
}

async fn lines(node: &Node, id: &str) -> Vec<Value> {
    let path = format!("/v1/spaces/default/functions/{id}/logs");
    let logs = node.config(Method::GET, &path, None).await;
    assert_eq!(logs.status, 200, "{logs:?}");
    let lines = logs.body.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().expect("each line is JSON")
}
