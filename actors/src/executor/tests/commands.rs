//! Tests health commands and `hearth exec`, which both run inside an instance.

use std::sync::Arc;

use futures_util::TryStreamExt;
use protocol::Failure;
use protocol::invocation::{Body, BodyStream, Call};
use protocol::one_off::{ExecCommand, OneOff};
use providers::fake::CommandScript;
use tokio::time::{Instant, sleep};

use super::freeze::{report, wait_for_states};
use super::*;

const HOUR: Duration = Duration::from_hours(1);

fn exits(code: i64, output: &str) -> CommandScript {
    CommandScript {
        output: output.to_owned().into(),
        delay: Duration::ZERO,
        code,
    }
}

fn hangs() -> CommandScript {
    CommandScript {
        delay: HOUR,
        ..exits(0, "connecting")
    }
}

fn states(node: &TestNode) -> Vec<String> {
    let instances = report(node, "echo").instances.into_iter();
    instances.map(|instance| instance.state).collect()
}

async fn exec(node: &TestNode) -> Result<BodyStream, Failure> {
    let mut request = node.request("echo", "");
    request.call = Some(Arc::new(Call {
        one_off: Some(Box::new(OneOff::Exec(ExecCommand::default()))),
        ..Call::default()
    }));
    match node
        .running
        .control
        .invoker
        .run_one_off(request)
        .await?
        .body
    {
        Body::Stream(stream) => Ok(stream),
        Body::Whole(_) => panic!("a command's output is a stream"),
    }
}

async fn text(output: BodyStream) -> String {
    let pieces: Vec<_> = output.try_collect().await.unwrap();
    String::from_utf8(pieces.concat()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn failed_start_shows_the_output_of_the_health_command() {
    let long = format!("{}\nno response\n", "é".repeat(5000));
    for (command, expected, seconds_max) in [
        (exits(2, &long), "éé no response", 30),
        (
            exits(2, ""),
            "the health command check exited with code 2",
            30,
        ),
        (
            exits(127, "check: not found"),
            "code 127: check: not found",
            3,
        ),
        (
            exits(0, &"y".repeat(2 << 20)),
            "printed more than 1 MiB: yy",
            30,
        ),
        (hangs(), "did not exit in time: connecting", 30),
    ] {
        let node = TestNode::start().await;
        node.provider.set_command(command);
        let fields = json!({"healthCommand": ["check"], "limits": {"startTimeoutSeconds": 30}});
        node.register("echo", fields).await;
        let begun = Instant::now();
        let invoker = &node.running.control.invoker;
        let failed = invoker.invoke(node.request("echo", "")).await.unwrap_err();
        let message = failed.failure.message;
        assert!(
            message.contains(expected) && message.len() < 1000,
            "{message}"
        );
        assert!(
            begun.elapsed() <= Duration::from_secs(seconds_max),
            "{message}"
        );
        assert_eq!(node.provider.counts().invocations, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn single_worker_is_ready_once_it_passes_and_restarts_when_it_hangs() {
    let node = TestNode::start().await;
    node.provider.set_command(CommandScript {
        delay: Duration::from_secs(20),
        ..exits(0, "")
    });
    let fields = json!({"worker": true, "healthCommand": ["check"], "scaling": {"max": 1}});
    node.register("echo", fields).await;
    // A node that has just started may wait 30 s for peers that run the worker.
    sleep(Duration::from_secs(5)).await;
    until("the worker starts", || node.provider.up().len() == 1).await;
    let first = node.provider.up();
    sleep(Duration::from_secs(5)).await;
    assert!(states(&node).is_empty());
    node.provider.set_command(exits(0, ""));
    wait_for_states(&node, "echo", &["idle"]).await;

    node.provider.set_command(hangs());
    sleep(Duration::from_mins(2)).await;
    assert_eq!(states(&node), ["unhealthy"]);
    assert_eq!(node.provider.up(), first);
    sleep(Duration::from_mins(1)).await;
    node.provider.set_command(exits(0, ""));
    sleep(Duration::from_mins(2)).await;
    assert_eq!(states(&node), ["idle"]);
    assert_ne!(node.provider.up(), first);
}

#[tokio::test(start_paused = true)]
async fn outage_of_the_engine_makes_no_instance_unhealthy() {
    let node = TestNode::start().await;
    let fields = json!({"worker": true, "healthCommand": ["check"]});
    node.register("echo", fields).await;
    wait_for_states(&node, "echo", &["idle"]).await;
    node.provider.make_unavailable();
    sleep(Duration::from_mins(1)).await;
    assert_eq!(states(&node), ["idle"]);
}

#[tokio::test(start_paused = true)]
async fn command_thaws_its_instance_and_keeps_it_without_taking_a_slot() {
    let node = TestNode::start().await;
    let scaling = json!({"freeze": true, "idleSeconds": 60, "max": 1});
    node.register("echo", json!({"scaling": scaling})).await;
    let failure = exec(&node).await.unwrap_err();
    assert!(
        failure.message.contains("has no running instance"),
        "{failure}"
    );

    assert!(call(&node).await);
    wait_for_states(&node, "echo", &["frozen"]).await;
    node.provider.set_command(CommandScript {
        delay: Duration::from_mins(2),
        ..exits(3, "")
    });
    let output = exec(&node).await.unwrap();
    let (output, is_served) = tokio::join!(text(output), call(&node));
    assert!(is_served && output.contains(r#"{"code":3}"#), "{output}");
    assert_eq!(node.provider.counts().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn command_does_not_delay_the_replacement_of_its_instance() {
    let node = TestNode::start().await;
    node.register("echo", json!({"worker": true})).await;
    wait_for_states(&node, "echo", &["idle"]).await;
    node.provider.set_command(hangs());
    let output = exec(&node).await.unwrap();
    let begun = Instant::now();
    let changed = json!({"worker": true, "limits": {"memoryMb": 64}});
    let (output, _) = tokio::join!(text(output), node.register("echo", changed));
    assert!(output.contains(r#"{"code":137}"#), "{output}");
    assert!(begun.elapsed() < Duration::from_secs(10));
}
