//! Which calls continue and which instances survive when a caller disconnects.

use protocol::invocation::Chain;
use serde_json::Value;
use tokio::time::timeout;

use super::serving::head;
use super::*;

const PATIENCE: Duration = Duration::from_millis(500);

fn web_server(concurrency: u32) -> Value {
    json!({"limits": {"concurrency": concurrency, "timeoutMs": 60_000}})
}

fn lambda() -> Value {
    let provider = json!({"command": ["x"], "contract": "lambda"});
    json!({"type": "process", "provider": provider, "limits": {"concurrency": 4}})
}

/// A node with a warm instance of `echo`, whose calls are held.
async fn holding(record: Value) -> (TestNode, Invoker, InstanceKey) {
    let node = TestNode::start().await;
    let key = node.register("echo", record).await;
    let invoker = node.running.control.invoker.clone();
    invoker.invoke(node.request("echo", "")).await.unwrap();
    node.provider.hold_runs();
    (node, invoker, key)
}

async fn leave<T>(call: impl Future<Output = T>) {
    assert!(timeout(PATIENCE, call).await.is_err());
}

async fn assert_instance_is_kept(node: &TestNode, invoker: &Invoker) {
    node.provider.release_runs();
    until("the call has ended", || {
        invoker.parts.in_flight.count() == 0
    })
    .await;
    let next = invoker.invoke(node.request("echo", "")).await.unwrap();
    assert_eq!(next.start, StartKind::Warm);
    assert_eq!(node.provider.counts().stops, 0);
}

async fn wait_until_recycled(node: &TestNode) {
    until("it is recycled", || node.provider.counts().stops == 1).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_call_goes_on_only_where_its_slot_stays_busy() {
    for (record, running) in [(web_server(4), 0), (web_server(1), 1), (lambda(), 1)] {
        for is_forwarded in [false, true] {
            let (node, invoker, key) = holding(record.clone()).await;
            if is_forwarded {
                leave(invoker.serve(head(&node, key, true), Bytes::new())).await;
            } else {
                leave(invoker.invoke(node.request("echo", ""))).await;
            }
            tokio::time::sleep(PATIENCE).await;
            assert_eq!(node.provider.counts().in_flight, running, "{record}");
            assert_eq!(invoker.parts.in_flight.count(), running, "{record}");
            assert_instance_is_kept(&node, &invoker).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn caller_that_leaves_during_the_start_runs_nothing() {
    let node = TestNode::start().await;
    node.provider.delay_starts(2 * PATIENCE);
    node.register("echo", web_server(1)).await;
    let invoker = &node.running.control.invoker;
    leave(invoker.invoke(node.request("echo", ""))).await;
    until("it is up all the same", || !node.provider.up().is_empty()).await;
    assert_instance_is_kept(&node, invoker).await;
    assert_eq!(node.provider.counts().invocations, 1);
}

#[tokio::test(start_paused = true)]
async fn dropped_stream_is_read_to_its_end_only_for_lambda() {
    for (record, is_read) in [
        (web_server(4), false),
        (web_server(1), false),
        (lambda(), true),
    ] {
        let (node, invoker, _) = holding(record).await;
        node.provider.release_runs();
        let pieces = node.provider.stream_next_run();
        drop(invoker.invoke(node.request("echo", "")).await.unwrap());
        tokio::time::sleep(PATIENCE).await;
        assert_eq!(pieces.send(Ok(Bytes::from("more"))).is_ok(), is_read);
        assert_eq!(invoker.parts.in_flight.count(), u32::from(is_read));
        drop(pieces);
        assert_instance_is_kept(&node, &invoker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_call_is_stopped_at_its_timeout() {
    let (node, invoker, _) = holding(json!({"limits": {"timeoutMs": 2_000}})).await;
    leave(invoker.invoke(node.request("echo", ""))).await;
    wait_until_recycled(&node).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_nested_call_is_stopped_at_the_deadline_of_its_caller() {
    let (node, invoker, _) = holding(web_server(1)).await;
    let mut request = node.request("echo", "");
    let mut chain = Chain::default();
    let until = Instant::now() + 4 * PATIENCE;
    chain.caller_deadline = Some(Deadline::at(until.into_std()));
    request.trace.chain = Some(Arc::new(chain));
    leave(invoker.invoke(request)).await;
    wait_until_recycled(&node).await;
    assert!((until..until + 4 * PATIENCE).contains(&Instant::now()));
}

#[tokio::test(start_paused = true)]
async fn cancelled_job_is_stopped() {
    for record in [web_server(4), web_server(1), lambda()] {
        let (node, invoker, _) = holding(record).await;
        let begun = Instant::now();
        leave(invoker.invoke_job(node.request("echo", ""), &OpenGate)).await;
        wait_until_recycled(&node).await;
        assert!(begun.elapsed() < 2 * PATIENCE);
    }
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_an_abandoned_call() {
    let (node, invoker, _) = holding(lambda()).await;
    leave(invoker.invoke(node.request("echo", ""))).await;
    let until = Instant::now() + 10 * PATIENCE;
    assert!(
        timeout(PATIENCE, invoker.finish_detached(until))
            .await
            .is_err()
    );
    node.provider.release_runs();
    timeout(PATIENCE, invoker.finish_detached(until))
        .await
        .unwrap();
}
