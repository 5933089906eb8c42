//! Failing functions and disconnecting clients: the errors of their calls, and no effect on other functions.

use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::process::resident_bytes;
use cluster_tests::{Answer, Load, Reaction, Record, Sandbox, Targets, Webhook, until};
use reqwest::Method;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_fail_has_its_error_and_the_next_call_succeeds() {
    let sandbox = Sandbox::processes(2).await;

    for (how, expected) in [
        ("garbage", "502 malformed_answer;function"),
        ("status500", "502 function_failed;function"),
    ] {
        let answer = crash(&sandbox, how).await;
        assert_eq!(answer.summary(), expected, "{how}: {answer:?}");
    }

    crash(&sandbox, "exit").await.assert_died("exit code 1");
    crash(&sandbox, "abort").await.assert_died("exit code 134");
    assert_broke_off(&crash(&sandbox, "panic").await);
    assert_broke_off(&crash(&sandbox, "half").await);

    let answer = crash(&sandbox, "hang").await;
    assert_eq!(
        answer.summary(),
        "504 deadline_exceeded;function",
        "{answer:?}"
    );
    assert!(
        answer.elapsed >= Duration::from_millis(1_000),
        "it failed before its timeout: {answer:?}"
    );
    assert!(answer.elapsed < Duration::from_secs(10), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_answer_is_cut_off_with_bounded_memory() {
    let sandbox = Sandbox::processes(1).await;
    sandbox
        .register(&Record::process("crash", "crash").timeout_ms(20_000))
        .await;
    let node = sandbox.node(0);

    let answer = node.invoke("crash", json!({ "how": "flood-body" })).await;

    assert_eq!(answer.status, 502, "{answer:?}");
    assert_eq!(answer.component.as_deref(), Some("function"), "{answer:?}");
    assert_small(node.process_id());
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_output_flood_is_limited_and_does_not_affect_others() {
    let sandbox = Sandbox::processes(1).await;
    sandbox
        .register(&Record::process("crash", "crash").timeout_ms(60_000))
        .await;
    sandbox
        .register_warm(&Record::process("hello", "hello").concurrency(8), json!({}))
        .await;
    let node = sandbox.node(0);

    let load = Load::start(Targets::Each(vec![node.clone()]), 2, "hello", |_| json!({})).paced();
    load.more_successes(20, Duration::from_secs(20)).await;
    let flood = node.invoke("crash", json!({ "how": "flood" })).await;
    load.more(20, Duration::from_secs(20)).await;

    assert!(flood.is_ok(), "writing much is allowed: {flood:?}");
    assert_all_ok(&load.stop().await);
    assert_small(node.process_id());
    let logs = node
        .config(Method::GET, "/v1/spaces/default/functions/crash/logs", None)
        .await;
    assert_eq!(logs.status, 200, "{:?}", logs.error);
    // The node keeps 1 MiB of each function's output, and adds less than that again to its lines.
    assert!(logs.body.len() < 2 << 20, "{} bytes", logs.body.len());
    assert!(
        logs.body.contains("again and again"),
        "the last lines are kept"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn process_over_memory_limit_fails_without_affecting_others() {
    let sandbox = Sandbox::processes(1).await;
    sandbox
        .register(&Record::process("crash", "crash").memory_mb(64))
        .await;
    let node = sandbox.node(0);

    let answer = node.invoke("crash", json!({ "how": "oom" })).await;

    answer.assert_died("memory");
    assert!(
        node.invoke("crash", json!({})).await.is_ok(),
        "a new process serves"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_start_is_reported_promptly() {
    let sandbox = Sandbox::processes(1).await;
    sandbox
        .register(&Record::command("missing", ["/nonexistent/program"]))
        .await;
    sandbox
        .register(&Record::process("quits", "crash").env("CRASH_AT_START", "1"))
        .await;
    let node = sandbox.node(0);

    for function in ["missing", "quits"] {
        let answer = node.invoke(function, json!({})).await;
        assert!(matches!(answer.status, 502 | 503), "{answer:?}");
        assert_eq!(answer.error.as_deref(), Some("start_failed"), "{answer:?}");
        assert!(
            answer.elapsed < Duration::from_secs(10),
            "the error is not delayed: {answer:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stdio_function_that_fails_is_a_502() {
    let sandbox = Sandbox::processes(1).await;
    let script = "echo half an answer; echo the reason >&2; exit 3";
    sandbox
        .register(&Record::command("fails", ["/bin/sh", "-c", script]).stdio())
        .await;
    let node = sandbox.node(0);

    let answer = node.invoke("fails", json!({})).await;

    assert_eq!(
        answer.summary(),
        "502 function_failed;function",
        "{answer:?}"
    );
    until(
        "its log contains what it wrote to stderr",
        Duration::from_secs(5),
        || async {
            let logs = node
                .config(Method::GET, "/v1/spaces/default/functions/fails/logs", None)
                .await;
            logs.body.contains("the reason")
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_call_keeps_its_slot_and_its_instance() {
    let sandbox = Sandbox::processes(2).await;
    let (first, home) = sandbox
        .register_warm(
            &Record::process("sleep", "sleep").max(1),
            json!({ "ms": 1 }),
        )
        .await;

    // Once on the node with the slot, and once forwarded.
    for caller in [home.clone(), sandbox.others(home.name()).remove(0)] {
        sandbox.wait_warm("sleep", &home).await;
        let call = caller.try_invoke("sleep", json!({ "ms": 2_000 }));
        let in_flight = until("the slot is taken", Duration::from_secs(10), || async {
            home.in_flight().await > 0
        });
        tokio::select! {
            answer = call => panic!("the call should have outlasted its caller: {answer:?}"),
            () = in_flight => {}
        }
        // `select!` has dropped the call, and with it the connection.
        until("the call has ended", Duration::from_secs(10), || async {
            home.in_flight().await == 0
        })
        .await;
        let next = home.invoke("sleep", json!({ "ms": 1 })).await;
        assert_eq!(next.result()["pid"], first.result()["pid"], "{next:?}");
        assert_eq!(next.result()["in_flight_max"], 1, "{next:?}");
    }
}

/// Following the redirect would send a GET without the event, and any page there would count as a success.
#[tokio::test(flavor = "multi_thread")]
async fn redirected_event_delivery_becomes_dead_letter() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let hook = Webhook::start(Reaction::AnswerWith("302 Found\r\nlocation: /page", "")).await;
    sandbox.register(&Record::http("orders", hook.url())).await;
    let subscription = json!({ "event": "paid", "functionId": "orders" });
    sandbox.subscribe(&subscription).await;
    let node = sandbox.node(0);
    assert_eq!(node.emit("paid", &json!({ "order": 7 })).await.status, 202);

    until("it is a dead letter", Duration::from_secs(20), || async {
        !node.dead_letters().await.is_empty()
    })
    .await;
    let letters = node.dead_letters().await;
    let letter = letters[0].to_string();
    assert!(
        letter.contains("302, a redirect") && !letter.contains("/page"),
        "the reason names the redirect, but no path, which may be a credential: {letter}"
    );
    assert_eq!(hook.envelopes().len(), 1, "it was called once");
}

/// Registers a function named `how`, makes it fail in that way, and checks that its next call is served.
async fn crash(sandbox: &Sandbox, how: &str) -> Answer {
    // No other failure may become a timeout on a busy machine.
    let timeout_ms = if how == "hang" { 1_000 } else { 20_000 };
    let record = Record::process(how, "crash").timeout_ms(timeout_ms);
    sandbox.register_warm(&record, json!({})).await;
    let node = sandbox.node(0);
    let answer = node.invoke(how, json!({ "how": how })).await;
    let next = node.invoke(how, json!({})).await;
    assert!(next.is_ok(), "the next call after {how}: {next:?}");
    answer
}

/// Checks the error of a call that the function aborted without ending its instance: the call may have run.
#[track_caller]
fn assert_broke_off(answer: &Answer) {
    assert_eq!(answer.summary(), "502 interrupted;function", "{answer:?}");
    let message = "the function closed the connection without a complete response";
    assert!(
        answer.body.contains(message) && answer.body.contains("may have run"),
        "{answer:?}"
    );
    assert!(answer.elapsed < Duration::from_secs(10), "{answer:?}");
}

#[track_caller]
fn assert_small(node: i32) {
    let bytes = resident_bytes(node).expect("the node runs");
    // A response may have 6 MiB, and the stored output 64 MiB in total; an idle debug build uses about 60 MiB.
    assert!(bytes < 200 << 20, "{} MiB", bytes >> 20);
}
