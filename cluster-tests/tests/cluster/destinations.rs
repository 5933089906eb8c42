//! Callbacks and destinations: each accepted execution or delivery sends its notification at least once, even if nodes are
//! killed.
//!
//! Webhooks in the test process receive the notifications, as it outlives all nodes.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::{Node, Reaction, Record, Sandbox, Webhook, eventually, full_length, until};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};

/// How long notifications may take to reach their destinations on a busy machine.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// Invokes a function asynchronously, retrying through these nodes until it is accepted, and returns the execution's id.
async fn submit(nodes: &[Node], number: usize, body: &Value) -> String {
    let mut turns = nodes.iter().cycle().skip(number % nodes.len());
    eventually("a node accepts it", WAIT_MAX, || {
        let node = turns.next().unwrap();
        let request = node.request(Method::POST, &node.functions_url("/invoke"));
        let request = request
            .header("prefer", "respond-async")
            .header("idempotency-key", format!("k{number}"));
        async move {
            match send(request.json(body)).await {
                Ok(answer) if answer.status == 202 => {
                    Ok(answer.json()["execution"].as_str().unwrap().to_owned())
                }
                other => Err(format!("{other:?}")),
            }
        }
    })
    .await
}

/// The notified statuses in their order, grouped by the field `name` of the data.
fn notified_statuses(hook: &Webhook, name: &str) -> BTreeMap<String, Vec<String>> {
    let mut statuses: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for envelope in hook.envelopes() {
        // A function of type `http` gets the whole envelope, a URL only the data.
        let data = envelope.get("data").unwrap_or(&envelope);
        let of = data.pointer(name).and_then(Value::as_str).unwrap();
        let status = data["status"].as_str().unwrap();
        statuses
            .entry(of.to_owned())
            .or_default()
            .push(status.to_owned());
    }
    statuses
}

/// Waits for a dead letter with this code.
async fn dead_letter(node: &Node, code: &str) -> Value {
    eventually(&format!("a dead letter says {code}"), WAIT_MAX, || async {
        let dead = node.dead_letters().await;
        let found = dead.iter().find(|letter| letter["code"] == code).cloned();
        found.ok_or_else(|| format!("{dead:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_every_execution_calls_back_while_nodes_are_killed() {
    kill_nodes_during_callbacks(Sandbox::processes(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_executions_in_nats_call_back_while_nodes_are_killed() {
    let sandbox = Sandbox::builder().nodes(3).nats().start().await;
    kill_nodes_during_callbacks(sandbox).await;
}

/// Each node is killed once while executions end on it, so some kills hit between an end and its notification.
#[expect(
    clippy::print_stdout,
    reason = "the result belongs in the output of the test"
)]
async fn kill_nodes_during_callbacks(sandbox: Sandbox) {
    let [work, back, inbox] = [
        Reaction::Answer("{}"),
        Reaction::Answer(""),
        Reaction::FailFirst(1),
    ];
    let (work, back, inbox) = tokio::join!(
        Webhook::start(work),
        Webhook::start(back),
        Webhook::start(inbox)
    );
    sandbox.register(&Record::http("inbox", inbox.url())).await;
    let to_function = json!({ "function": "inbox" });
    let record = Record::http("work", work.url()).delivery("onSuccess", to_function);
    sandbox.register(&record).await;
    let nodes = sandbox.nodes();
    let accepted = Mutex::new(Vec::new());
    let body = json!({ "function_name": "work", "payload": 1, "callback": back.url() });
    let step = if full_length() { 100 } else { 40 };
    let submitting = stream::iter(0..step * 9 / 2)
        .map(|number| {
            let nodes = &nodes;
            let body = &body;
            let accepted = &accepted;
            async move {
                let id = submit(nodes, number, body).await;
                accepted.lock().push(id);
            }
        })
        .buffer_unordered(16)
        .collect::<()>();
    let killing = async {
        for (place, node) in nodes.iter().enumerate() {
            let count = step * (place + 1);
            let what = format!("{count} are accepted");
            until(&what, WAIT_MAX, || async { accepted.lock().len() >= count }).await;
            node.kill9();
            node.restart();
            node.wait_ready(WAIT_MAX).await;
        }
    };
    tokio::join!(submitting, killing);
    let accepted = accepted.into_inner();
    // The function fails the first notification of each execution.
    for (what, hook, times) in [("called back", &back, 1), ("sent to function", &inbox, 2)] {
        let what = format!("all {} were {what}", accepted.len());
        eventually(&what, WAIT_MAX, || async {
            let sent = notified_statuses(hook, "/execution");
            let missing: Vec<_> = accepted
                .iter()
                .filter(|id| sent.get(*id).is_none_or(|sent| sent.len() < times))
                .collect();
            if missing.is_empty() {
                Ok(())
            } else {
                Err(format!("{} are missing: {missing:?}", missing.len()))
            }
        })
        .await;
    }
    let ends = notified_statuses(&back, "/execution");
    assert_eq!(
        ends.len(),
        accepted.len(),
        "an execution that was not accepted sent a notification"
    );
    let is_one = |statuses: &Vec<String>| statuses.iter().all(|status| status == "succeeded");
    assert!(ends.values().all(is_one), "{ends:?}");
    let twice = ends.values().filter(|statuses| statuses.len() > 1).count();
    println!(
        "{} executions sent notifications, {twice} of them more than once",
        ends.len()
    );
}

/// On one node with its queue on disk: every dead letter sends a notification, although the node is killed repeatedly.
#[tokio::test(flavor = "multi_thread")]
async fn heavy_every_dead_letter_reaches_destination_while_nodes_are_killed() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let node = sandbox.node(0);
    let refuses = Reaction::AnswerWith("404 Not Found", "no such order");
    let (refuses, inbox) = tokio::join!(
        Webhook::start(refuses),
        Webhook::start(Reaction::Answer(""))
    );
    let to_url = json!({ "url": inbox.url() });
    let record = Record::http("refuses", refuses.url()).delivery("onFailure", to_url);
    sandbox.register(&record).await;
    let subscription = json!({ "event": "tick", "functionId": "refuses" });
    sandbox.subscribe(&subscription).await;
    let accepted = Mutex::new(Vec::new());
    let emitting = stream::iter(0..300)
        .map(|number| {
            let node = &node;
            let accepted = &accepted;
            async move {
                let id = eventually("the node accepts it", WAIT_MAX, || async {
                    match node.try_emit("tick", &json!(number)).await {
                        Ok(answer) if answer.status == 202 => Ok(answer.invocation.unwrap()),
                        other => Err(format!("{other:?}")),
                    }
                })
                .await;
                accepted.lock().push(id);
            }
        })
        .buffer_unordered(8)
        .collect::<()>();
    let killing = async {
        for kills in 1..=3 {
            let what = format!("{} are accepted", kills * 70);
            until(&what, WAIT_MAX, || async {
                accepted.lock().len() >= kills * 70
            })
            .await;
            node.kill9();
            node.restart();
            node.wait_ready(WAIT_MAX).await;
        }
    };
    tokio::join!(emitting, killing);
    let accepted = accepted.into_inner();
    eventually(
        "each was notified and is a dead letter",
        WAIT_MAX,
        || async {
            let sent = notified_statuses(&inbox, "/event/id");
            let dead = node.dead_letters().await;
            let is_dead = |id: &String| dead.iter().any(|letter| letter["eventId"] == **id);
            let missing: Vec<_> = accepted
                .iter()
                .filter(|id| !sent.contains_key(*id) || !is_dead(id))
                .collect();
            if missing.is_empty() {
                Ok(())
            } else {
                Err(format!("{} are missing: {missing:?}", missing.len()))
            }
        },
    )
    .await;
    let first = inbox.envelopes().remove(0);
    assert_eq!(first["status"], "failed", "{first}");
    assert_eq!(first["attempts"], 1, "{first}");
    assert_eq!(first["error"]["status"], 404, "{first}");
    assert_eq!(first["error"]["answer"], "no such order", "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn undeliverable_callback_becomes_dead_letter_with_reason() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_QUEUE__ATTEMPTS_MAX", "1")
        .env("HEARTH_DESTINATIONS__DEPTH_MAX", "3")
        .start()
        .await;
    let node = sandbox.node(0);
    let (work, back) = tokio::join!(
        Webhook::start(Reaction::Answer("{}")),
        Webhook::start(Reaction::AnswerWith("410 Gone", "moved out"))
    );
    // The URL refuses the callback: the execution stays successful, and its record names the delivery of the notification.
    sandbox.register(&Record::http("plain", work.url())).await;
    let body = json!({ "function_name": "plain", "callback": back.url() });
    let id = submit(std::slice::from_ref(&node), 0, &body).await;
    let dead = dead_letter(&node, "function_failed").await;
    assert_eq!(dead["destination"], json!({ "url": back.url() }), "{dead}");
    assert_eq!(
        (&dead["status"], &dead["answer"]),
        (&json!(410), &json!("moved out"))
    );
    let path = format!("/v1/spaces/default/executions/{id}");
    let execution = node.config(Method::GET, &path, None).await.json();
    assert_eq!(execution["status"], "succeeded", "{execution}");
    assert_eq!(execution["told"][0]["delivery"], dead["id"], "{execution}");
    // Redriving the dead letter sends the callback once the URL accepts it.
    back.now(Reaction::Answer(""));
    let path = format!("/v1/dead-letters/{}/redrive", dead["id"].as_str().unwrap());
    let redriven = node.config(Method::POST, &path, None).await;
    assert_eq!(redriven.status, 204, "{redriven:?}");
    until("the callback arrived", WAIT_MAX, || async {
        back.envelopes().len() == 2
    })
    .await;
    // The destination was deleted meanwhile.
    sandbox.register(&Record::http("gone", work.url())).await;
    let to_gone = json!({ "function": "gone" });
    let record = Record::http("leads", work.url()).delivery("onSuccess", to_gone);
    sandbox.register(&record).await;
    node.delete("gone").await;
    submit(
        std::slice::from_ref(&node),
        1,
        &json!({ "function_name": "leads" }),
    )
    .await;
    let dead = dead_letter(&node, "function_not_found").await;
    assert_eq!(dead["destination"], json!({ "function": "gone" }), "{dead}");
    // A function that leads to itself.
    let to_itself = json!({ "function": "itself" });
    let record = Record::http("itself", work.url()).delivery("onSuccess", to_itself);
    sandbox.register(&record).await;
    submit(
        std::slice::from_ref(&node),
        2,
        &json!({ "function_name": "itself" }),
    )
    .await;
    let dead = dead_letter(&node, "invalid_request").await;
    let why = dead["message"].as_str().unwrap();
    assert!(why.contains("destinations.depth_max"), "{dead}");
}

/// With authentication, callbacks to the node's own machine are refused unless the settings allow them.
#[tokio::test(flavor = "multi_thread")]
async fn with_auth_callbacks_to_unlisted_internal_addresses_are_refused() {
    let back = Webhook::start(Reaction::Answer("")).await;
    for allow in ["[]", r#"["127.0.0.1"]"#] {
        let sandbox = Sandbox::builder()
            .nodes(1)
            .embedded()
            .auth_required()
            .env("HEARTH_OUTBOUND__ALLOW", allow)
            .start()
            .await;
        let node = sandbox.node(0);
        let record = Record::command("cat", ["cat"]).stdio();
        sandbox.register(&record).await;
        let body = json!({ "function_name": "cat", "payload": 1, "callback": back.url() });
        submit(std::slice::from_ref(&node), 0, &body).await;
        if allow == "[]" {
            let dead = dead_letter(&node, "forbidden").await;
            let why = dead["message"].as_str().unwrap();
            assert!(why.contains("127.0.0.1 is at 127.0.0.1"), "{dead}");
            assert!(why.contains("outbound.allow"), "{dead}");
            assert!(back.envelopes().is_empty());
        } else {
            until("the callback arrived", WAIT_MAX, || async {
                back.envelopes().len() == 1
            })
            .await;
        }
    }
}
