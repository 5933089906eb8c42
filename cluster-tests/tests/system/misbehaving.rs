//! A failing container: the error of its call, and no effect on other functions.

use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::{Load, Record, Sandbox, Targets};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn container_over_memory_limit_fails_without_affecting_others() {
    let sandbox = Sandbox::containers(1).await;
    sandbox
        .register(&Record::container("crash", "crash").memory_mb(64))
        .await;
    sandbox
        .register_warm(
            &Record::container("hello", "hello").concurrency(8),
            json!({}),
        )
        .await;
    let node = sandbox.node(0);

    let load = Load::start(Targets::Each(vec![node.clone()]), 2, "hello", |_| json!({})).paced();
    load.more_successes(20, Duration::from_secs(20)).await;
    let answer = node.invoke("crash", json!({ "how": "oom" })).await;
    load.more(20, Duration::from_secs(20)).await;

    answer.assert_died("memory");
    assert_all_ok(&load.stop().await);
    assert!(
        node.invoke("crash", json!({})).await.is_ok(),
        "a new container serves"
    );
}
