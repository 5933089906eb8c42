//! The errors of callers whose function does not start.

use tokio::time::sleep;

use super::*;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// All callers get the start failure: those that arrive while a program that never listens is being started, and those that
/// arrive in the pause before the next start.
#[tokio::test(start_paused = true)]
async fn every_waiting_caller_learns_that_program_never_listened() {
    let node = TestNode::start_with(|settings| settings.node.start_timeout = START_TIMEOUT).await;
    node.register("silent", json!({})).await;
    node.provider.hang_starts();
    let invoker = &node.running.control.invoker;
    let calls = [0, 0, 5, 12, 28, 29, 31, 45, 58, 60, 75].map(|seconds| {
        let request = node.request("silent", "");
        async move {
            sleep(Duration::from_secs(seconds)).await;
            let begun = Instant::now();
            let error = failure(invoker.invoke(request).await);
            (seconds, error, begun.elapsed())
        }
    });
    for (seconds, error, took) in futures_util::future::join_all(calls).await {
        assert_eq!(
            (error.code, error.effect),
            (ErrorCode::StartFailed, Effect::Refused),
            "after {seconds} s: {error}"
        );
        assert!(error.message.contains("nothing listened"), "{error}");
        assert!(error.retry_after_ms.is_some());
        assert!(took <= START_TIMEOUT, "after {seconds} s: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_over_waiter_limit_get_start_failure() {
    let node = TestNode::start_with(|settings| {
        settings.node.start_timeout = START_TIMEOUT;
        settings.executor.waiters_max = Some(1);
    })
    .await;
    node.register("silent", json!({})).await;
    node.provider.hang_starts();
    let invoker = &node.running.control.invoker;
    let beside = || async {
        sleep(Duration::from_secs(1)).await;
        failure(invoker.invoke(node.request("silent", "")).await)
    };
    let (first, second) = tokio::join!(invoker.invoke(node.request("silent", "")), beside());
    assert_eq!(failure(first).code, ErrorCode::StartFailed);
    assert_eq!(second.code, ErrorCode::FunctionBusy, "no start failed yet");
    sleep(Duration::from_secs(2)).await;
    let (first, second) = tokio::join!(invoker.invoke(node.request("silent", "")), beside());
    assert_eq!(failure(first).code, ErrorCode::StartFailed);
    assert_eq!(second.code, ErrorCode::StartFailed);
}

/// The caller gets the error at once, and so do the next ones, without another pull.
#[tokio::test(start_paused = true)]
async fn image_that_can_not_be_pulled_is_not_retried() {
    let node = TestNode::start().await;
    node.register("f", json!({})).await;
    node.provider.fail_next_start(ProviderError::ImageNotFound {
        image: "registry.example.com/gone:1".into(),
        why: "manifest unknown".into(),
    });
    let invoker = &node.running.control.invoker;
    for _ in 0..2 {
        let error = failure(invoker.invoke(node.request("f", "")).await);
        assert_eq!(
            (error.code, error.effect),
            (ErrorCode::ImageNotFound, Effect::Refused)
        );
        assert!(error.message.contains("manifest unknown"), "{error}");
    }
    assert_eq!(node.provider.counts().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn failed_start_is_reported_immediately() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    node.provider.fail_next_start(ProviderError::StartFailed {
        why: "exit code 1".into(),
    });
    let begun = Instant::now();
    let invoker = &node.running.control.invoker;
    let error = failure(invoker.invoke(node.request("echo", "")).await);
    assert_eq!(
        (error.code, error.effect),
        (ErrorCode::StartFailed, Effect::Refused)
    );
    assert!(begun.elapsed() < Duration::from_secs(1));
}
