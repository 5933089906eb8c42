//! Functions and jobs that share a node or an instance with a busy or buggy neighbour.

use boxed_async::boxed_async;
use futures_util::future::join_all;
use protocol::FailureResponse;
use protocol::invocation::{Chain, WaitingCall};
use tokio::time::sleep;

use super::*;

/// Four instances of this size fill the node's 10,000 MiB.
const LARGE_MB: u32 = 2500;

/// The gate of a job with several attempts.
struct Repeatable;

#[boxed_async]
impl StartGate for Repeatable {
    async fn start(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }

    fn may_repeat(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct Parent;

impl WaitingCall for Parent {
    fn timed_out(&self) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending())
    }
}

fn server_error() -> ProviderError {
    ProviderError::Failed {
        why: "status 500".into(),
        answered: Some(FailureResponse {
            status: 500,
            said: String::new(),
            retry_after_ms: None,
        }),
    }
}

async fn call(node: &TestNode, id: &str) -> Outcome {
    node.running
        .control
        .invoker
        .invoke(node.request(id, ""))
        .await
}

async fn job(node: &TestNode, payload: &'static str, gate: &dyn StartGate) -> Outcome {
    node.running
        .control
        .invoker
        .invoke_job(node.request("jobs", payload), gate)
        .await
}

/// Keeps this many calls running or waiting until `work` has finished.
async fn during_backlog<T>(
    node: &TestNode,
    id: &str,
    calls: usize,
    work: impl Future<Output = T>,
) -> T {
    let client = |_| async {
        loop {
            call(node, id).await.unwrap();
        }
    };
    tokio::select! {
        _ = join_all((0..calls).map(client)) => unreachable!(),
        result = work => result,
    }
}

fn status(node: &TestNode, key: InstanceKey) -> crate::instances::pool::PoolStatus {
    node.running
        .control
        .invoker
        .parts
        .pools
        .load()
        .get(key)
        .unwrap()
        .status()
}

/// Kills the only instance once it runs this many calls.
async fn crash_under(node: &TestNode, key: InstanceKey, calls: u32) {
    until("the calls are running", || status(node, key).busy == calls).await;
    sleep(Duration::from_millis(10)).await;
    node.provider.kill(&node.provider.up()[0]);
}

#[tokio::test(start_paused = true)]
async fn function_without_an_instance_gets_memory_from_a_backlog_in_its_space() {
    for concurrency in [1, 8] {
        let node = TestNode::start().await;
        let limits = json!({"memoryMb": LARGE_MB, "concurrency": concurrency});
        let busy = node.register("busy", json!({"limits": limits})).await;
        node.register("small", json!({})).await;
        node.provider.delay_runs(Duration::from_secs(2));

        let waited = during_backlog(&node, "busy", 6 * concurrency, async {
            until("the memory is full", || status(&node, busy).open == 4).await;
            let began = Instant::now();
            call(&node, "small").await.unwrap();
            assert_eq!(status(&node, busy).open, 3);
            began.elapsed()
        });

        assert!(waited.await < Duration::from_secs(5), "{concurrency}");
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_takes_its_memory_back_only_after_a_minute() {
    let node = TestNode::start().await;
    let record = json!({"limits": {"memoryMb": 4000}, "scaling": {"idleSeconds": 600}});
    let busy = node.register("busy", record.clone()).await;
    let other = node.register("other", record).await;
    node.provider.delay_runs(Duration::from_secs(2));

    during_backlog(&node, "busy", 6, async {
        until("the memory is full", || status(&node, busy).open == 2).await;
        call(&node, "other").await.unwrap();

        sleep(Duration::from_secs(50)).await;
        assert_eq!(status(&node, other).open, 1);
        until("the backlog grows again", || status(&node, busy).open == 2).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn busy_function_keeps_its_only_instance() {
    let node = TestNode::start().await;
    let busy = node
        .register("busy", json!({"limits": {"memoryMb": 10_000}}))
        .await;
    node.register("small", json!({})).await;
    node.provider.delay_runs(Duration::from_secs(2));

    let outcome = during_backlog(&node, "busy", 4, async {
        until("the memory is full", || status(&node, busy).open == 1).await;
        call(&node, "small").await
    });

    assert_eq!(failure(outcome.await).code, ErrorCode::Overloaded);
    assert_eq!(node.provider.counts().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn function_leaves_memory_for_its_children_once_it_has_made_a_nested_call() {
    let node = TestNode::start().await;
    let parent = node
        .register("parent", json!({"limits": {"memoryMb": LARGE_MB}}))
        .await;
    let child = node
        .register("child", json!({"scaling": {"idleSeconds": 1}}))
        .await;
    node.provider.delay_runs(Duration::from_secs(2));

    during_backlog(&node, "parent", 12, async {
        until("the memory is full", || status(&node, parent).open == 4).await;
        let mut chain = Chain::made_by(None, &"parent".parse().unwrap());
        chain.caller = Some(Arc::new(Parent));
        let mut nested = node.request("child", "");
        nested.trace.chain = Some(Arc::new(chain));
        node.running.control.invoker.invoke(nested).await.unwrap();

        until("the child has stopped", || status(&node, child).up == 0).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(status(&node, parent).open, 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn jobs_beside_a_crashing_one_finish_on_instances_of_their_own() {
    for max in [1, 10] {
        let node = TestNode::start().await;
        let record = json!({"limits": {"concurrency": 16}, "scaling": {"max": max}});
        let key = node.register("jobs", record).await;
        node.provider.delay_runs(Duration::from_secs(20));
        let jobs = join_all(["a", "b", "c"].map(|payload| job(&node, payload, &Repeatable)));
        let is_shared = || {
            let status = status(&node, key);
            status.busy > status.working
        };

        let outcomes = tokio::select! {
            outcomes = jobs => outcomes,
            () = async {
                crash_under(&node, key, 3).await;
                loop {
                    sleep(Duration::from_secs(1)).await;
                    assert!(!is_shared(), "{max}");
                }
            } => unreachable!(),
        };

        assert!(outcomes.iter().all(Result::is_ok), "{max}: {outcomes:?}");
        assert_eq!(node.provider.counts().invocations, 6, "{max}");
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_jobs_get_an_instance_although_a_backlog_leaves_none_idle() {
    let node = TestNode::start().await;
    let record = json!({"limits": {"concurrency": 4}, "scaling": {"max": 1}});
    let key = node.register("jobs", record).await;
    node.provider.delay_runs(Duration::from_secs(2));
    let jobs = join_all(["a", "b"].map(|payload| job(&node, payload, &Repeatable)));
    let backlog = async {
        crash_under(&node, key, 2).await;
        // Calls that begin at different times never finish together.
        let client = async |index| {
            sleep(Duration::from_millis(300) * index).await;
            loop {
                call(&node, "jobs").await.unwrap();
            }
        };
        join_all((0..8).map(client)).await
    };
    let began = Instant::now();

    let outcomes = tokio::select! {
        outcomes = jobs => outcomes,
        _ = backlog => unreachable!(),
    };

    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert!(began.elapsed() < Duration::from_secs(20));
}

#[tokio::test(start_paused = true)]
async fn job_with_one_attempt_is_repeated_only_if_its_function_is_idempotent() {
    for (is_idempotent, runs) in [(false, 2), (true, 4)] {
        let node = TestNode::start().await;
        let record =
            json!({"limits": {"concurrency": 16}, "delivery": {"idempotent": is_idempotent}});
        let key = node.register("jobs", record).await;
        node.provider.delay_runs(Duration::from_secs(5));
        let jobs = join_all(["a", "b"].map(|payload| job(&node, payload, &OpenGate)));

        let (outcomes, ()) = tokio::join!(jobs, crash_under(&node, key, 2));

        assert!(
            outcomes
                .iter()
                .all(|outcome| outcome.is_ok() == is_idempotent)
        );
        assert_eq!(node.provider.counts().invocations, runs);
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_crashes_alone_fails_and_its_next_attempt_runs_alone() {
    let node = TestNode::start().await;
    let key = node
        .register("jobs", json!({"limits": {"concurrency": 16}}))
        .await;
    node.provider.delay_runs(Duration::from_secs(5));
    let crashes = async {
        crash_under(&node, key, 2).await;
        until("the job is repeated", || {
            node.provider.counts().invocations == 3
        })
        .await;
        crash_under(&node, key, 1).await;
    };

    let (bad, neighbour, ()) =
        tokio::join!(job(&node, "bad", &Repeatable), call(&node, "jobs"), crashes);

    assert_eq!(failure(bad).code, ErrorCode::Interrupted);
    assert_eq!(failure(neighbour).code, ErrorCode::Interrupted);
    assert_eq!(node.provider.counts().invocations, 3);

    let beside = async {
        until("the job is running", || status(&node, key).busy == 1).await;
        job(&node, "good", &Repeatable).await
    };
    let (bad, good) = tokio::join!(job(&node, "bad", &Repeatable), beside);
    assert!(bad.is_ok() && good.is_ok());
    assert_eq!(node.provider.up().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn crash_of_a_worker_process_does_not_excuse_later_crashes_of_its_server() {
    let node = TestNode::start().await;
    let record = json!({"limits": {"concurrency": 4}, "scaling": {"max": 1}});
    node.register("jobs", record).await;
    node.provider.report_listening();
    node.provider.delay_runs(Duration::from_secs(2));
    let crash_next_run = || {
        let why = "the connection was closed".into();
        node.provider
            .fail_next_run(ProviderError::Interrupted { why });
    };
    crash_next_run();
    let outcomes = join_all(["a", "b"].map(|payload| job(&node, payload, &Repeatable))).await;
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");

    crash_next_run();
    let alone = job(&node, "c", &Repeatable).await;

    assert_eq!(failure(alone).code, ErrorCode::Interrupted);
    assert_eq!(node.provider.counts().invocations, 4);
}

/// Keeps the first instance busy for ten seconds, and returns how many of the other calls fail meanwhile. Each is answered with 500.
async fn failures_of_new_instance(is_first_proven: bool) -> usize {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({"scaling": {"max": 2}})).await;
    if is_first_proven {
        call(&node, "echo").await.unwrap();
    }
    node.provider.delay_runs(Duration::from_secs(10));
    let others = async {
        until("the first instance is busy", || {
            status(&node, key).busy == 1
        })
        .await;
        sleep(Duration::from_millis(10)).await;
        node.provider.delay_runs(Duration::ZERO);
        for _ in 0..50 {
            node.provider.fail_next_run(server_error());
        }
        let limited = |_| tokio::time::timeout(Duration::from_secs(9), call(&node, "echo"));
        let outcomes = join_all((0..50).map(limited)).await;
        outcomes.iter().filter(|outcome| outcome.is_ok()).count()
    };
    tokio::join!(call(&node, "echo"), others).1
}

#[tokio::test(start_paused = true)]
async fn instance_that_only_fails_gets_few_calls_while_another_one_works() {
    assert!((2..=4).contains(&failures_of_new_instance(true).await));
    assert_eq!(failures_of_new_instance(false).await, 50);
}

#[tokio::test(start_paused = true)]
async fn explicit_start_timeout_covers_a_health_check_that_responds_with_500() {
    for (limits, starts) in [
        (json!({}), false),
        (json!({"startTimeoutSeconds": 60}), true),
    ] {
        let node = TestNode::start().await;
        node.register("echo", json!({"health": "/ready", "limits": limits}))
            .await;
        node.provider.report_listening();

        for _ in 0..20 {
            node.provider.respond_next_with(500);
        }

        let outcome = call(&node, "echo").await;
        assert_eq!(outcome.is_ok(), starts, "{limits}: {outcome:?}");
    }
}
