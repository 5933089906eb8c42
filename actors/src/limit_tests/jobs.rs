//! Jobs that crash their instance, or whose start is not confirmed.

use boxed_async::boxed_async;
use bytes::Bytes;
use cluster::peer::scripted::Step;
use protocol::peer::{InvokeHead, JobHead, ReplyOutcome};

use super::*;
use crate::invoker::{OpenGate, Request, StartGate};

/// The gate of a job that may run again after a crash.
struct RepeatingGate;

#[boxed_async]
impl StartGate for RepeatingGate {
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

/// A node that must send all jobs of `echo` to its peer, which follows the `steps`.
async fn forwarding_node(steps: impl IntoIterator<Item = Step>) -> TestNode {
    let node = TestNode::start().await;
    node.provider.make_unavailable();
    let key = node.register("echo", json!({})).await;
    node.peers.script(&node_id("n2"), steps);
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    node
}

fn shared_crash() -> Step {
    let mut failure = Failure::new(
        ErrorCode::Interrupted,
        Component::Function,
        Effect::Interrupted,
        "the instance crashed",
    );
    failure.is_shared_crash = true;
    Step::fail(failure)
}

#[tokio::test(start_paused = true)]
async fn crash_counts_as_the_attempt_if_no_instance_is_free_for_fifteen_minutes() {
    let busy = Failure::new(
        ErrorCode::FunctionBusy,
        Component::Function,
        Effect::Refused,
        "all instances are busy",
    );
    let busy = Step::After(seconds(10), Box::new(Step::fail(busy)));
    let node = forwarding_node([shared_crash(), busy]).await;
    let invoker = &node.running.control.invoker;

    let begun = Instant::now();
    let job = invoker.invoke_job(node.request("echo", ""), &RepeatingGate);
    let failure = Box::pin(job).await.unwrap_err().failure;
    assert_eq!(begun.elapsed().as_secs() / 60, 15, "{failure}");
    assert_eq!(failure.effect, Effect::Interrupted);
    assert_eq!(failure.message, "the instance crashed");
}

#[tokio::test(start_paused = true)]
async fn oldest_of_257_crashed_jobs_shares_an_instance_again() {
    let node = forwarding_node([shared_crash()]).await;
    let invoker = &node.running.control.invoker;
    let run = |number: u32| {
        let request = Request {
            payload: number.to_string().into(),
            ..node.request("echo", "")
        };
        Box::pin(invoker.invoke_job(request, &OpenGate))
    };
    for number in 0..257 {
        run(number).await.unwrap_err();
    }

    node.peers.script(&node_id("n2"), [Step::reply("done")]);
    for (number, is_isolated) in [(0, false), (1, true), (256, true)] {
        run(number).await.unwrap();
        let job = node.peers.calls().pop().unwrap().head.job.unwrap();
        assert_eq!(job.is_isolated, is_isolated, "job {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_job_is_rejected_if_its_sender_does_not_confirm_the_start() {
    let node = TestNode::start().await;
    let key = warm(&node, "echo", json!({})).await;
    add_peer(&node).await;
    node.peers.hang_queries();
    let request = node.request("echo", "");
    let head = InvokeHead {
        invocation: request.id,
        space: request.space,
        function_id: request.function_id,
        version: None,
        instance_key: key,
        from: node_id("n2"),
        remaining_ms: 60_000,
        content_type: String::new(),
        call: None,
        may_start: true,
        may_return: false,
        waited_ms: None,
        may_decline: false,
        trace: request.trace,
        caller_remaining_ms: None,
        job: Some(JobHead {
            ticket: Some(1),
            is_isolated: false,
            awaits_end: false,
        }),
    };

    let begun = Instant::now();
    let (reply, _) = Box::pin(node.running.control.invoker.serve(head, Bytes::new())).await;
    assert_took(begun, seconds(15));
    let ReplyOutcome::Failed(failure) = reply.outcome else {
        panic!("the job ran");
    };
    assert_eq!(
        (failure.code, failure.effect),
        (ErrorCode::Unreachable, Effect::Refused)
    );
    let counts = node.provider.counts();
    assert_eq!((counts.invocations, counts.stops), (1, 0));
}
