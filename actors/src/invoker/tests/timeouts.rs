//! What happens to an instance with several slots after a call on it has timed out.

use serde_json::Value;
use tokio::time::sleep;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(4);
const START_TIME: Duration = Duration::from_secs(20);

/// A node with an instance of `echo`, whose further starts take `start_time`.
async fn warm_node(mut limits: Value, start_time: Duration) -> TestNode {
    let node = TestNode::start().await;
    node.provider.report_listening();
    limits["timeoutMs"] = json!(4000);
    let scaling = json!({"max": 1, "idleSeconds": 3600});
    node.register("echo", json!({"limits": limits, "scaling": scaling}))
        .await;
    short_call(&node).await;
    node.provider.delay_starts(start_time);
    node
}

/// Returns how long a call that needs no time has waited.
async fn short_call(node: &TestNode) -> Duration {
    let begun = Instant::now();
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await.unwrap();
    begun.elapsed()
}

/// Lets one call time out. If the instance `has_traffic`, it responds to another call shortly before that.
async fn time_out(node: &TestNode, has_traffic: bool) {
    node.provider.delay_runs(Duration::from_hours(1));
    let hanging = node
        .running
        .control
        .invoker
        .invoke(node.request("echo", ""));
    let other = async {
        sleep(TIMEOUT * 3 / 4).await;
        node.provider.delay_runs(Duration::ZERO);
        if has_traffic {
            short_call(node).await;
        }
    };
    let (outcome, ()) = tokio::join!(hanging, other);
    assert_eq!(failure(outcome).code, ErrorCode::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn other_slots_serve_until_the_replacement_is_ready() {
    for (has_traffic, wait_max) in [(true, 100), (false, 2100)] {
        let node = warm_node(json!({"concurrency": 16}), START_TIME).await;
        let old = node.provider.up();
        time_out(&node, has_traffic).await;
        for _ in 0..25 {
            let waited = short_call(&node).await;
            assert!(waited < Duration::from_millis(wait_max), "{waited:?}");
            sleep(Duration::from_secs(1)).await;
        }
        let new = node.provider.up();
        assert!(new.len() == 1 && new != old, "{new:?}");
        assert_eq!(node.provider.counts().starts, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_instance_gets_no_call_if_its_replacement_starts_quickly() {
    let node = warm_node(json!({"concurrency": 16}), Duration::from_millis(300)).await;
    time_out(&node, false).await;
    let next = node
        .running
        .control
        .invoker
        .invoke(node.request("echo", ""));
    assert_eq!(next.await.unwrap().start, StartKind::Cold);
}

#[tokio::test(start_paused = true)]
async fn repeated_timeouts_start_one_replacement_and_use_up_the_slots() {
    let node = warm_node(json!({"concurrency": 3}), START_TIME).await;
    for (has_traffic, stops) in [(true, 0), (true, 0), (false, 1)] {
        time_out(&node, has_traffic).await;
        sleep(Duration::from_millis(100)).await;
        let counts = node.provider.counts();
        assert_eq!((counts.starts, counts.stops), (2, stops));
    }
    short_call(&node).await;
    assert_eq!(node.provider.counts().starts, 2);
}

#[tokio::test(start_paused = true)]
async fn stuck_call_ends_after_the_start_timeout_although_no_replacement_is_ready() {
    let node = warm_node(json!({"concurrency": 16}), START_TIME).await;
    node.provider.hang_starts();
    let old = node.provider.up().remove(0);
    time_out(&node, true).await;
    for (seconds, is_up) in [(29, true), (3, false)] {
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(node.provider.up().contains(&old), is_up);
    }
}

#[tokio::test(start_paused = true)]
async fn instance_stops_first_if_its_replacement_does_not_fit() {
    let limits = json!({"concurrency": 16, "memoryMb": 6000});
    let node = warm_node(limits, Duration::from_secs(1)).await;
    let old = node.provider.up();
    time_out(&node, true).await;
    sleep(Duration::from_secs(6)).await;
    let new = node.provider.up();
    assert!(new.len() == 1 && new != old, "{new:?}");
    assert!(short_call(&node).await < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn cancelled_job_stops_its_instance_at_once_only_if_nothing_else_uses_it() {
    for has_traffic in [false, true] {
        let node = warm_node(json!({"concurrency": 16}), START_TIME).await;
        sleep(Duration::from_secs(1)).await;
        node.provider.delay_runs(Duration::from_hours(1));
        let job = (node.running.control.invoker).invoke_job(node.request("echo", ""), &OpenGate);
        let cancel = async {
            sleep(TIMEOUT / 2).await;
            node.provider.delay_runs(Duration::ZERO);
            if has_traffic {
                short_call(&node).await;
            }
        };
        tokio::select! {
            outcome = job => panic!("the job has ended: {outcome:?}"),
            () = cancel => {}
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.provider.counts().stops, u32::from(!has_traffic));
        until("the job's instance stops", || {
            node.provider.counts().stops == 1
        })
        .await;
    }
}
