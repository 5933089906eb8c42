//! The notices that the node writes to a function's log.

use futures_util::StreamExt;
use protocol::{FunctionId, Space};
use providers::output::Line;

use super::*;

/// The node's notices about a function, each with its instance and invocations.
async fn notices(node: &TestNode, id: &str) -> Vec<(String, String, Vec<String>)> {
    let space = Space::default_space();
    let id: FunctionId = id.parse().unwrap();
    let output = node.running.control.output.read_here(&space, &id, false);
    let lines = output.map(|line| serde_json::from_slice::<Line>(&line.unwrap()).unwrap());
    let notices = lines.filter(|line| std::future::ready(line.stream == "hearth"));
    notices
        .map(|line| (line.text, line.instance, line.invocations))
        .collect()
        .await
}

#[tokio::test(start_paused = true)]
async fn failed_start_is_in_function_output() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    node.provider.fail_next_start(ProviderError::NotReady {
        why: "exit code 1: no module\nnamed words".into(),
        cause: "exit code 1".into(),
    });
    let invoker = &node.running.control.invoker;
    let error = failure(invoker.invoke(node.request("echo", "")).await);
    assert!(error.message.contains("no module"), "{error}");
    let text = "the instance did not start: exit code 1".to_owned();
    assert_eq!(
        notices(&node, "echo").await,
        [(text, String::new(), Vec::new())]
    );
}

#[tokio::test(start_paused = true)]
async fn timeout_is_in_function_output_with_fate_of_instance() {
    let node = TestNode::start().await;
    node.provider.delay_runs(Duration::from_mins(1));
    let begin = "the function ran longer than its limit of 1000 ms (limits.timeoutMs)";
    for (id, concurrency, end) in [
        ("one", 1, "; its instance is stopped"),
        (
            "many",
            2,
            "; its instance is replaced, and stopped when its other invocations have ended",
        ),
    ] {
        let limits = json!({"limits": {"timeoutMs": 1000, "concurrency": concurrency}});
        node.register(id, limits).await;
        let request = node.request(id, "");
        let invocation = request.id.to_string();
        let error = failure(node.running.control.invoker.invoke(request).await);
        assert_eq!(error.code, ErrorCode::DeadlineExceeded);
        let notices = notices(&node, id).await;
        let [(text, instance, invocations)] = notices.as_slice() else {
            panic!("expected one line: {notices:?}");
        };
        assert_eq!(*text, format!("{begin}{end}"));
        assert!(!instance.is_empty());
        assert_eq!(*invocations, [invocation]);
    }
}

#[tokio::test(start_paused = true)]
async fn answered_invocation_adds_no_line() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    assert!(invoker.invoke(node.request("echo", "")).await.is_ok());
    assert!(notices(&node, "echo").await.is_empty());
}
