//! Versions and aliases on three nodes: weighted, changed and rolled back during calls.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::webhook::{Reaction, Webhook};
use cluster_tests::{Answer, Load, Node, Record, Sandbox, Targets, eventually, until};
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::{Value, json};

/// How long a change may take to reach all nodes on a busy machine.
const SPREAD: Duration = Duration::from_secs(10);

/// How long a few dozen calls may take on a busy machine.
const CALLS: Duration = Duration::from_mins(1);

fn path(function: &str, below: &str) -> String {
    format!("/v1/spaces/default/functions/{function}/{below}")
}

async fn publish(node: &Node, function: &str) -> u64 {
    let versions = path(function, "versions");
    let answer = node.config(Method::POST, &versions, None).await;
    assert!(matches!(answer.status, 200 | 201), "{answer:?}");
    answer.json()["version"]
        .as_u64()
        .expect("a version has a number")
}

async fn try_alias(node: &Node, function: &str, target: &Value) -> Answer {
    let alias = path(function, "aliases/prod");
    node.config(Method::PUT, &alias, Some(target)).await
}

async fn alias(node: &Node, function: &str, target: &Value) {
    let answer = try_alias(node, function, target).await;
    assert!(matches!(answer.status, 200 | 201), "{target}: {answer:?}");
}

async fn roll_back(node: &Node, function: &str) -> Value {
    let alias = path(function, "aliases/prod/rollback");
    let answer = node.config(Method::POST, &alias, None).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

/// Waits until each of these nodes runs this version for the name.
async fn wait_for(nodes: &[Node], function: &str, version: &str) {
    for node in nodes {
        let what = format!("{function} on {} is version {version}", node.name());
        eventually(&what, SPREAD, || async {
            match node.try_invoke(function, json!({})).await {
                Ok(answer) if answer.is_ok() && answer.version.as_deref() == Some(version) => {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

/// Starts two webhooks that return their version, and publishes each as a version of one function.
async fn two_hooks(sandbox: &Sandbox) -> (Webhook, Webhook) {
    let one = Webhook::start(Reaction::Answer("1")).await;
    let two = Webhook::start(Reaction::Answer("2")).await;
    let nodes = sandbox.nodes();
    sandbox.register(&Record::http("hook", one.url())).await;
    assert_eq!(publish(&nodes[1], "hook").await, 1);
    nodes[2]
        .update(&sandbox.record(&Record::http("hook", two.url())))
        .await;
    assert_eq!(publish(&nodes[0], "hook").await, 2);
    (one, two)
}

/// Publishes two versions of a process function, which have separate instances.
async fn two_processes(sandbox: &Sandbox, name: &str) {
    let record = |text: &str| {
        Record::process(name, name)
            .env("RELEASE", text)
            .concurrency(16)
    };
    let nodes = sandbox.nodes();
    sandbox.register(&record("one")).await;
    assert_eq!(publish(&nodes[1], name).await, 1);
    nodes[2].update(&sandbox.record(&record("two"))).await;
    assert_eq!(publish(&nodes[0], name).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_and_aliases_work_through_any_node() {
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    let _hooks = two_hooks(&sandbox).await;
    alias(&nodes[1], "hook", &json!({"version": 1})).await;
    for (function, version, result) in [
        ("hook:1", "1", "1"),
        ("hook:2", "2", "2"),
        ("hook:prod", "1", "1"),
        ("hook:$LATEST", "$LATEST", "2"),
    ] {
        wait_for(&nodes, function, version).await;
        for node in &nodes {
            let answer = node.invoke(function, json!({})).await;
            assert_eq!(answer.result(), result, "{function} {answer:?}");
        }
    }
    let plain = nodes[2].invoke("hook", json!({})).await;
    assert_eq!((plain.result(), plain.version), (json!("2"), None));
    for (function, expected) in [
        (
            "none:3",
            "404 function_not_found;gateway Function not found",
        ),
        (
            "hook:3",
            "404 not_found;gateway function hook in space default has no version 3",
        ),
        (
            "hook:test",
            "404 not_found;gateway function hook in space default has no alias test",
        ),
    ] {
        let answer = nodes[2].invoke(function, json!({})).await;
        let message = answer.json()["error"].as_str().expect("a text").to_owned();
        let outcome = format!("{} {message}", answer.summary());
        assert_eq!(outcome, expected, "{function} {answer:?}");
    }
    let malformed = nodes[2].invoke("hook:a.b", json!({})).await;
    assert_eq!(malformed.summary(), "400 invalid_request;gateway");

    let first = path("hook", "versions/1");
    let kept = nodes[2].config(Method::DELETE, &first, None).await;
    assert_eq!(kept.status, 409, "{kept:?}");
    assert!(kept.body.contains("used by aliases: prod"), "{kept:?}");
    let unknown = try_alias(
        &nodes[0],
        "hook",
        &json!({"version": 1, "weights": {"9": 0.1}}),
    )
    .await;
    assert_eq!(unknown.status, 400, "{unknown:?}");
    assert!(
        unknown.body.contains("a key of weights is 9"),
        "{unknown:?}"
    );
    alias(&nodes[0], "hook", &json!({"version": 2})).await;
    let gone = nodes[2].config(Method::DELETE, &first, None).await;
    assert_eq!(gone.status, 204, "{gone:?}");
    until("no node knows version 1", SPREAD, || async {
        let calls = nodes.iter().map(|node| node.invoke("hook:1", json!({})));
        let answers = futures_util::future::join_all(calls).await;
        answers.iter().all(|answer| answer.status == 404)
    })
    .await;

    // An `invoke` event can also name the alias.
    let subscription = nodes[0]
        .subscribe(&json!({"event": "invoke", "functionId": "hook", "path": "/"}))
        .await;
    let by_event = eventually("an event calls the alias", SPREAD, || async {
        let request = nodes[1].request(Method::POST, &nodes[1].events_url("/"));
        let request = request
            .header("event", "invoke")
            .header("function-id", "hook:prod");
        match cluster_tests::api::send(request.json(&json!({}))).await {
            Ok(answer) if answer.is_ok() => Ok(answer),
            other => Err(format!("{other:?}")),
        }
    });
    let by_event = by_event.await;
    assert_eq!(
        (by_event.body.as_str(), by_event.version.as_deref()),
        ("2", Some("2"))
    );

    nodes[1].unsubscribe(&subscription).await;
    nodes[0].delete("hook").await;
    sandbox
        .register(&Record::http("hook", "http://127.0.0.1:9/"))
        .await;
    let versions = nodes[1]
        .config(Method::GET, &path("hook", "versions"), None)
        .await;
    assert_eq!(
        versions.json(),
        json!({"versions": []}),
        "they were deleted with the function"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn execution_resolves_alias_at_delivery() {
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    let _hooks = two_hooks(&sandbox).await;
    alias(&nodes[0], "hook", &json!({"version": 1})).await;
    wait_for(&nodes, "hook:prod", "1").await;
    let body = json!({"function_name": "hook:prod", "async": true, "delay_seconds": 3});
    let accepted = nodes[1].invoke_raw(body.to_string()).await;
    assert_eq!(accepted.status, 202, "{accepted:?}");
    alias(&nodes[2], "hook", &json!({"version": 2})).await;
    wait_for(&nodes, "hook:prod", "2").await;
    let id = accepted.json()["execution"].as_str().unwrap().to_owned();
    let path = format!("/v1/spaces/default/executions/{id}");
    let ended = eventually("it has ended", CALLS, || async {
        let read = nodes[0].config(Method::GET, &path, None).await.json();
        match read["status"].as_str() {
            Some("succeeded") => Ok(read),
            _ => Err(read),
        }
    });
    let ended = ended.await;
    assert_eq!(ended["attempts"][0]["version"], 2, "{ended}");
    let nothing = json!({"function_name": "hook:test", "async": true});
    let refused = nodes[1].invoke_raw(nothing.to_string()).await;
    assert_eq!(refused.status, 404, "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_alias_weights_hold_over_thousands_of_calls() {
    // Each tolerance is about five standard deviations.
    let (count, tolerance) = if cluster_tests::full_length() {
        (10_000, 0.02)
    } else {
        (2_000, 0.05)
    };
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    let _hooks = two_hooks(&sandbox).await;
    let canary = json!({"header": "x-canary", "value": "yes", "version": 2});
    let target = json!({"version": 1, "weights": {"2": 0.25}, "canary": canary});
    alias(&nodes[1], "hook", &target).await;
    for node in &nodes {
        until("the alias is known", SPREAD, || async {
            node.invoke("hook:prod", json!({})).await.is_ok()
        })
        .await;
    }
    let calls = stream::iter(0..count).map(|number| {
        let node = &nodes[number % nodes.len()];
        async move {
            let answer = node.invoke("hook:prod", json!({})).await;
            let version = answer.version.clone().expect("it says which version ran");
            assert_eq!(answer.result(), version, "{answer:?}");
            version
        }
    });
    let versions: Vec<String> = calls.buffer_unordered(24).collect().await;
    let second = versions.iter().filter(|version| *version == "2").count();
    let share = second as f64 / count as f64;
    assert!(
        (share - 0.25).abs() < tolerance,
        "{second} of {count} calls went to version 2"
    );
    // Calls with the canary's header ignore the weights.
    for node in nodes.iter().cycle().take(60) {
        let request = node.request(Method::POST, &node.functions_url("/invoke"));
        let request = request.header("x-canary", "yes");
        let sent = request.json(&json!({"function_name": "hook:prod"}));
        let answer = cluster_tests::api::send(sent).await.expect("an answer");
        assert_eq!(answer.version.as_deref(), Some("2"), "{answer:?}");
    }
}

/// The number of calls by version.
fn counts(calls: &[cluster_tests::load::Call]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for call in calls {
        let version = call
            .outcome
            .as_ref()
            .ok()
            .and_then(|answer| answer.version.clone());
        *counts.entry(version.unwrap_or_default()).or_default() += 1;
    }
    counts
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_canary_rollout_and_rollback_fail_no_call() {
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    two_processes(&sandbox, "hello").await;
    alias(&nodes[0], "hello", &json!({"version": 1})).await;
    wait_for(&nodes, "hello:prod", "1").await;
    let load = Load::start(Targets::Each(nodes.clone()), 6, "hello:prod", |_| json!({}));
    load.more(60, CALLS).await;
    let mut turns = nodes.iter().cycle();
    let mut next = || turns.next().expect("there is a node");
    for share in [0.1, 0.25, 0.5, 0.75, 0.9] {
        let target = json!({"version": 1, "weights": {"2": share}});
        alias(next(), "hello", &target).await;
        load.more(60, CALLS).await;
    }
    alias(next(), "hello", &json!({"version": 2})).await;
    wait_for(&nodes, "hello:prod", "2").await;
    load.more(60, CALLS).await;
    let back = roll_back(next(), "hello").await;
    assert_eq!(
        (&back["version"], back.get("weights")),
        (&json!(1), None),
        "{back}"
    );
    wait_for(&nodes, "hello:prod", "1").await;
    let before = load.ended();
    load.more(60, CALLS).await;
    let calls = load.stop().await;
    assert_all_ok(&calls);
    let all = counts(&calls);
    assert!(all["1"] > 60 && all["2"] > 60, "{all:?}");
    let last: Vec<_> = calls[before..]
        .iter()
        .filter(|call| call.begun > calls[before].ended)
        .cloned()
        .collect();
    assert_eq!(
        counts(&last).keys().collect::<Vec<_>>(),
        ["1"],
        "all are back"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn alias_changes_survive_kill_of_node() {
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    two_processes(&sandbox, "hello").await;
    alias(&nodes[0], "hello", &json!({"version": 1})).await;
    wait_for(&nodes, "hello:prod", "1").await;
    let killed = &nodes[0];
    let left = &nodes[1..];
    let load = Load::start(Targets::Each(left.to_vec()), 4, "hello:prod", |_| json!({}));
    load.more_successes(40, CALLS).await;
    alias(
        killed,
        "hello",
        &json!({"version": 1, "weights": {"2": 0.5}}),
    )
    .await;
    killed.kill9();
    alias(&left[0], "hello", &json!({"version": 2})).await;
    wait_for(left, "hello:prod", "2").await;
    load.more_successes(40, CALLS).await;
    let calls = load.stop().await;
    for call in calls.iter().filter(|call| !call.is_ok()) {
        // Calls that were sent to the killed node may have run there; no others fail.
        assert_eq!(call.summary(), "502 interrupted;peer", "{call:?}");
    }
    killed.restart();
    killed.wait_ready(CALLS).await;
    wait_for(&nodes[..1], "hello:prod", "2").await;
    let back = roll_back(killed, "hello").await;
    assert_eq!(
        back["version"], 1,
        "the change through the killed node is known: {back}"
    );
    wait_for(&nodes, "hello:prod", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_publishes_on_two_nodes_lose_no_version() {
    let sandbox = Sandbox::processes(3).await;
    let nodes = sandbox.nodes();
    let record = |number: u64| {
        let record = Record::http("hook", "http://127.0.0.1:9/");
        record.timeout_ms(1000 + u32::try_from(number).unwrap())
    };
    sandbox.register(&record(0)).await;
    for number in 1..=8 {
        nodes[2].update(&sandbox.record(&record(number))).await;
        let both = join(publish(&nodes[0], "hook"), publish(&nodes[1], "hook")).await;
        assert_eq!(
            both,
            (number, number),
            "both nodes must return the same version"
        );
    }
    // Two different records, published concurrently: each gets a number, unless one node saw the other's record.
    let change = |node: Node, number: u64| {
        let record = sandbox.record(&record(number));
        async move {
            node.update(&record).await;
            publish(&node, "hook").await
        }
    };
    let (one, two) = join(change(nodes[0].clone(), 20), change(nodes[1].clone(), 21)).await;
    let all = nodes[2]
        .config(Method::GET, &path("hook", "versions"), None)
        .await
        .json();
    let numbers = all["versions"].as_array().unwrap().iter();
    let numbers: Vec<u64> = numbers
        .map(|one| one["version"].as_u64().unwrap())
        .collect();
    let newest = *numbers.last().unwrap();
    assert_eq!(numbers, (1..=newest).collect::<Vec<_>>());
    assert_eq!(newest, one.max(two));
}
