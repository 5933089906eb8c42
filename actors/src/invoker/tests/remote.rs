//! Calls of remote functions that may have run.

use std::sync::Arc;

use catalog::registry::RegisteredFunction;

use super::*;
use crate::fixtures::registry;

/// An invoker with one remote function, which `cloud` serves.
fn invoker_of(node: &TestNode, cloud: &FakeProvider, record: &serde_json::Value) -> Invoker {
    let registered = crate::fixtures::registered("f", record);
    let registry: Registry = registry(&[&registered as &Arc<RegisteredFunction>]);
    let registry = catalog::snapshot::Publisher::new(registry);
    let parts = parts_with(&node.running.control.invoker, registry.reader());
    Invoker::new(InvokerArgs {
        remotes: RemoteProviders {
            http: Some(Arc::new(cloud.clone())),
            aws: Some(Arc::new(cloud.clone())),
            ..RemoteProviders::default()
        },
        ..parts
    })
}

fn lambda(more: &serde_json::Value) -> serde_json::Value {
    let arn = "arn:aws:lambda:eu-west-1:123456789012:function:f";
    let mut record = json!({"type": "awslambda", "provider": {"arn": arn, "region": "eu-west-1"}});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    record
}

fn webhook() -> serde_json::Value {
    json!({"type": "http", "provider": {"url": "http://a.example/"}})
}

fn idempotent() -> serde_json::Value {
    json!({"delivery": {"idempotent": true}})
}

#[tokio::test(start_paused = true)]
async fn lambda_call_waits_up_to_aws_limit() {
    let node = TestNode::start().await;
    let cloud = FakeProvider::new(Generation(2));
    let invoker = invoker_of(&node, &cloud, &lambda(&json!({})));
    cloud.delay_runs(Duration::from_secs(899));
    assert!(invoker.invoke(node.request("f", "1")).await.is_ok());
}

/// The function continues at its provider, so a queue must not call it again unless it is idempotent.
#[tokio::test(start_paused = true)]
async fn timed_out_lambda_call_is_not_retried() {
    let node = TestNode::start().await;
    let cloud = FakeProvider::new(Generation(2));
    cloud.delay_runs(Duration::from_secs(1000));
    for (record, is_last) in [
        (lambda(&json!({})), true),
        (lambda(&idempotent()), false),
        (webhook(), false),
    ] {
        let invoker = invoker_of(&node, &cloud, &record);
        let calls = cloud.counts().invocations;
        let error = failure(invoker.invoke(node.request("f", "1")).await);
        assert_eq!(
            (error.code, error.effect, error.is_last),
            (ErrorCode::DeadlineExceeded, Effect::Interrupted, is_last),
            "{record}"
        );
        assert_eq!(cloud.counts().invocations, calls + 1, "{record}");
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_remote_call_is_retried_if_function_is_idempotent() {
    let node = TestNode::start().await;
    let cloud = FakeProvider::new(Generation(2));
    let cut = || ProviderError::Interrupted {
        why: "connection reset".into(),
    };
    cloud.fail_next_run(cut());
    let invoker = invoker_of(&node, &cloud, &lambda(&json!({})));
    let error = failure(invoker.invoke(node.request("f", "1")).await);
    assert_eq!((error.code, error.is_last), (ErrorCode::Interrupted, false));
    assert_eq!(cloud.counts().invocations, 1);

    cloud.fail_next_run(cut());
    let invoker = invoker_of(&node, &cloud, &lambda(&idempotent()));
    assert!(invoker.invoke(node.request("f", "1")).await.is_ok());
    assert_eq!(cloud.counts().invocations, 3);
    for _ in 0..9 {
        cloud.fail_next_run(cut());
    }
    let error = failure(invoker.invoke(node.request("f", "1")).await);
    assert_eq!(error.code, ErrorCode::Interrupted);
    let refusals_max = config::Settings::default().limits.refusals_max;
    assert_eq!(cloud.counts().invocations, 3 + refusals_max + 1);
}

#[tokio::test(start_paused = true)]
async fn call_without_provider_for_cloud_function_names_the_type() {
    let node = TestNode::start().await;
    let lambda = json!({"type": "awslambda", "provider": {"arn": "a", "region": "eu"}});
    node.register("l", lambda).await;
    let failed = node
        .running
        .control
        .invoker
        .invoke(node.request("l", "x"))
        .await;
    let failure = failed.expect_err("no such provider").failure;
    assert_eq!(
        (failure.code, failure.component),
        (ErrorCode::Internal, Component::Provider)
    );
    assert_eq!(failure.effect, Effect::Refused);
    assert_eq!(
        failure.message,
        "this node cannot call functions of type awslambda"
    );
}
