//! etcd is unreachable, silent or compacted: known functions continue to run, and changes arrive afterwards.

use std::cell::Cell;
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::{
    Link, Load, Node, NodeOptions, Reaction, Record, Sandbox, Targets, Webhook, eventually,
    full_length, outage, until,
};
use reqwest::Method;
use serde_json::{Value, json};

/// How soon a write fails without the store: its operation timeout of 3 s, and as much again for a busy machine.
const FAILS: Duration = Duration::from_secs(6);

/// How soon changes arrive after an outage.
const ARRIVES: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn calls_succeed_while_store_is_down() {
    let mut sandbox = Sandbox::processes(3).await;
    let record = Record::process("hello", "hello").concurrency(8);
    let (_, home) = sandbox.register_warm(&record, json!({})).await;
    let others = sandbox.others(home.name());
    let caller = others[0].clone();
    let restarted = others[1].clone();

    let load = Load::start(
        Targets::Each(vec![home.clone(), caller.clone()]),
        4,
        "hello",
        |_| json!({}),
    )
    .paced();
    load.more_successes(20, Duration::from_secs(20)).await;
    sandbox.etcd().kill9();

    assert_write_fails(&sandbox, &caller).await;
    restarted.kill9();
    restarted.restart();
    restarted.wait_ready(Duration::from_secs(20)).await;
    let answer = restarted.invoke("hello", json!({})).await;
    assert!(
        answer.is_ok(),
        "it knows the function from its disk: {answer:?}"
    );
    outage(if full_length() {
        Duration::from_mins(1)
    } else {
        Duration::from_secs(4)
    })
    .await;
    load.more_successes(50, Duration::from_secs(20)).await;

    sandbox.etcd_mut().restart().await;
    let later = sandbox.record(&Record::process("later", "hello"));
    eventually("writes to the store work again", ARRIVES, || {
        write(&caller, &later)
    })
    .await;
    for node in sandbox.nodes() {
        until(
            &format!("the change has reached {}", node.name()),
            ARRIVES,
            || node.knows("later"),
        )
        .await;
    }
    assert_all_ok(&load.stop().await);
    for line in [
        "the config store is unreachable;",
        "the config store is reachable again",
    ] {
        // Once for all watches, and again for each minute of the outage.
        until(line, ARRIVES, || async { caller.log().contains(line) }).await;
        let log = caller.log();
        let times = log.matches(line).count();
        let minutes = usize::from(full_length());
        assert!(times <= 1 + minutes, "{times} times: {log}");
    }
}

/// Every node serves `http` events and delivers emitted ones, including a node that restarts during the outage.
#[tokio::test(flavor = "multi_thread")]
async fn events_are_delivered_while_store_is_down() {
    // A queue in etcd would be unreachable as well.
    let builder = Sandbox::builder()
        .nodes(3)
        .env("HEARTH_QUEUE__BACKEND", "memory");
    let mut sandbox = builder.start().await;
    let hook = Webhook::start(Reaction::Answer(r#"{"body": "ran"}"#)).await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    let hello = Record::process("hello", "hello").concurrency(8);
    let (_, home) = sandbox.register_warm(&hello, json!({})).await;
    let page = |function: &str, path: &str| json!({"event": "http", "functionId": function, "method": "GET", "path": path});
    sandbox.subscribe(&page("hello", "/hello/:name")).await;
    let hook_page = sandbox.subscribe(&page("hook", "/hook")).await;
    let tick = json!({"event": "tick", "functionId": "hook"});
    sandbox.subscribe(&tick).await;
    let others = sandbox.others(home.name());
    let steady = [home, others[0].clone()];
    let restarted = others[1].clone();

    let is_over = Cell::new(false);
    let flow = async |node: &Node| {
        while !is_over.get() {
            assert_events_flow(node, &hook).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let scenario = async {
        sandbox.etcd().kill9();
        let all = "/v1/spaces/default/subscriptions";
        let same = page("hook", "/hook");
        for (method, path, body) in [
            (Method::POST, all, Some(&tick)),
            (Method::PUT, hook_page.as_str(), Some(&same)),
            (Method::DELETE, hook_page.as_str(), None),
        ] {
            let answer = steady[1].config(method, path, body).await;
            let outcome = (answer.status, answer.error.as_deref());
            assert_eq!(outcome, (503, Some("store_unavailable")), "{answer:?}");
            assert!(answer.elapsed < FAILS, "{answer:?}");
        }
        restarted.kill9();
        restarted.restart();
        restarted.wait_ready(Duration::from_secs(20)).await;
        assert_events_flow(&restarted, &hook).await;
        outage(if full_length() {
            Duration::from_mins(1)
        } else {
            Duration::from_secs(4)
        })
        .await;
        assert_events_flow(&restarted, &hook).await;

        sandbox.etcd_mut().restart().await;
        let later = page("hook", "/later");
        eventually("subscriptions can be created again", ARRIVES, || async {
            let answer = steady[1].config(Method::POST, all, Some(&later)).await;
            // An earlier attempt may have succeeded although its response was lost.
            let exists = answer.status == 400 && answer.body.contains("already exists");
            if answer.status == 201 || exists {
                Ok(())
            } else {
                Err(format!("{answer:?}"))
            }
        })
        .await;
        for node in sandbox.nodes() {
            let what = format!("{} serves the new subscription", node.name());
            until(&what, ARRIVES, || async {
                node.http_event(Method::GET, "/later").await.body == "ran"
            })
            .await;
            assert_events_flow(&node, &hook).await;
        }
        is_over.set(true);
    };
    tokio::join!(flow(&steady[0]), flow(&steady[1]), scenario);
    assert!(hook.ids().values().all(|times| *times == 1), "once each");
}

/// Sends one event of each kind through a node: to a webhook, to a function that is warm on any node, and an emitted one.
async fn assert_events_flow(node: &Node, hook: &Webhook) {
    let page = node.http_event(Method::GET, "/hook").await;
    assert_eq!((page.status, page.body.as_str()), (200, "ran"), "{page:?}");
    let hello = node.http_event(Method::GET, "/hello/Ada").await;
    assert_eq!(hello.status, 200, "{hello:?}");
    assert_eq!(hello.json()["hello"], "Ada");
    let emitted = node.emit("tick", &json!(node.name())).await;
    assert_eq!(emitted.status, 202, "{emitted:?}");
    let id = emitted.invocation.expect("an answer has an id");
    let what = format!("the event from {} is delivered", node.name());
    until(&what, Duration::from_secs(10), || async { hook.has(&id) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_succeed_while_store_is_silent() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_STORE__ETCD__WATCH_PROGRESS_INTERVAL", "500ms")
        .env("HEARTH_STORE__ETCD__WATCH_SILENCE_MAX", "2s")
        .start()
        .await;
    sandbox
        .register_warm(&Record::process("hello", "hello").concurrency(8), json!({}))
        .await;
    let caller = sandbox.node(0);

    let load = Load::start(Targets::Each(sandbox.nodes()), 4, "hello", |_| json!({})).paced();
    load.more_successes(20, Duration::from_secs(20)).await;
    sandbox.etcd().stop();
    assert_write_fails(&sandbox, &caller).await;
    until("the staleness shows", Duration::from_secs(10), || async {
        caller
            .cluster()
            .await
            .is_ok_and(|cluster| cluster.store_staleness_seconds >= 2.0)
    })
    .await;
    load.more_successes(20, Duration::from_secs(20)).await;
    sandbox.etcd().cont();

    let later = sandbox.record(&Record::process("later", "hello"));
    eventually("writes to the store work again", ARRIVES, || {
        write(&caller, &later)
    })
    .await;
    for node in sandbox.nodes() {
        until(
            &format!("the change has reached {}", node.name()),
            ARRIVES,
            || node.knows("later"),
        )
        .await;
    }
    until("nothing is stale", ARRIVES, || async {
        caller
            .cluster()
            .await
            .is_ok_and(|cluster| cluster.store_staleness_seconds < 2.0)
    })
    .await;
    assert_all_ok(&load.stop().await);
}

/// Reads do not wait for a stopped etcd, and each node applies its share of limits that were not used before.
#[tokio::test(flavor = "multi_thread")]
async fn reads_and_limits_do_not_wait_for_silent_store() {
    let operation_timeout = Duration::from_secs(10);
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_STORE__ETCD__OPERATION_TIMEOUT", "10s")
        .start()
        .await;
    let hook = Webhook::start(Reaction::Answer("{}")).await;
    let rate = json!({ "perSecond": 10, "burst": 10 });
    let record = |id| Record::http(id, hook.url());
    sandbox.register(&record("rate").limit("rate", rate)).await;
    let concurrent = record("concurrent").limit("concurrent", json!(4));
    sandbox.register(&concurrent).await;
    let page = json!({"event": "http", "functionId": "rate", "method": "GET", "path": "/"});
    let page = sandbox.subscribe(&page).await;
    let node = sandbox.node(1);
    until("it knows the subscription", ARRIVES, || async {
        node.http_event(Method::GET, "/none").await.status == 404
            && node.config(Method::GET, &page, None).await.status == 200
    })
    .await;

    sandbox.etcd().stop();
    // The first call detects the outage, so that the others do not wait.
    let first = node.invoke("concurrent", json!({})).await;
    assert_eq!(first.status, 200, "{first:?}");
    for (times, function) in [(5, "rate"), (5, "concurrent")] {
        for _ in 0..times {
            let answer = node.invoke(function, json!({})).await;
            assert_eq!(answer.status, 200, "{answer:?}");
        }
    }
    for path in [
        "/v1/spaces/default",
        "/v1/spaces/default/functions",
        "/v1/spaces/default/functions/rate",
        "/v1/spaces/default/functions/rate/aliases",
        "/v1/spaces/default/subscriptions",
        page.as_str(),
        "/v1/spaces/default/eventtypes",
        "/v1/spaces/default/cors",
        "/v1/spaces/default/schedules",
        "/v1/spaces/default/secrets",
    ] {
        let answer = node.config(Method::GET, path, None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        assert!(answer.elapsed < operation_timeout, "{path}: {answer:?}");
    }
    sandbox.etcd().cont();
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_job_in_a_group_is_accepted_after_a_short_stall() {
    const STALL: Duration = Duration::from_millis(800);
    let sandbox = Sandbox::processes(1).await;
    let hook = Webhook::start(Reaction::Answer("{}")).await;
    let ordered = Record::http("ordered", hook.url()).delivery("concurrentPerGroup", json!(1));
    sandbox.register(&ordered).await;
    let node = sandbox.node(0);
    let submit = async || {
        let body = json!({"function_name": "ordered", "async": true, "payload": {}, "group": "a"});
        let request = node.request(Method::POST, &node.functions_url("/invoke"));
        let response = request.json(&body).send().await.expect("the node responds");
        assert_eq!(response.status(), 202, "{:?}", response.text().await);
    };
    submit().await;

    sandbox.etcd().stop();
    let stall = async {
        tokio::time::sleep(STALL).await;
        sandbox.etcd().cont();
    };
    tokio::join!(submit(), stall);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_refused_by_etcd_exits_with_advice() {
    let sandbox = Sandbox::processes(1).await;
    for command in [
        "user add root:password",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        let words: Vec<_> = command.split(' ').collect();
        sandbox.etcd().etcdctl(&words).await;
    }
    let set = |name: &str, value: &str| (format!("HEARTH_STORE__ETCD__{name}"), value.to_owned());
    let wrong = vec![set("USER", "root"), set("PASSWORD", "wrong")];
    for (env, expected) in [
        (Vec::new(), "etcd asks for a user: set store.etcd.user"),
        (
            wrong,
            "set store.etcd.user and store.etcd.password to a user that etcd knows",
        ),
    ] {
        let node = sandbox.add_node(NodeOptions {
            env,
            ..NodeOptions::default()
        });
        let ended = node.exited(Duration::from_secs(20)).await;
        let log = node.log();
        assert!(!ended.success() && log.contains(expected), "{ended}: {log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_recovers_from_etcd_compaction() {
    let sandbox = Sandbox::processes(1).await;
    let link = Link::to(sandbox.etcd().address()).await;
    let cut_off = sandbox.add_node(NodeOptions {
        store_url: Some(link.url()),
        ..NodeOptions::default()
    });
    sandbox.wait_settled().await;
    let writer = sandbox.node(0);
    sandbox.register(&Record::process("kept", "hello")).await;
    sandbox.register(&Record::process("deleted", "hello")).await;
    sandbox.register(&Record::process("changed", "hello")).await;

    link.cut();
    writer.delete("deleted").await;
    writer
        .update(&sandbox.record(&Record::process("changed", "hello").env("VERSION", "2")))
        .await;
    for id in ["new0", "new1", "new2", "new3", "new4"] {
        let record = sandbox.record(&Record::process(id, "hello"));
        write(&writer, &record)
            .await
            .expect("the writer is connected");
    }
    sandbox.etcd().compact().await;
    assert!(
        cut_off.knows("deleted").await && !cut_off.knows("new0").await,
        "the cut had no effect"
    );
    link.heal();

    for id in ["new0", "new1", "new2", "new3", "new4"] {
        until(&format!("{id} arrives"), ARRIVES, || cut_off.knows(id)).await;
    }
    until("the deletion arrives", ARRIVES, || async {
        !cut_off.knows("deleted").await
    })
    .await;
    until("the change arrives", ARRIVES, || async {
        let answer = cut_off
            .config(Method::GET, "/v1/spaces/default/functions/changed", None)
            .await;
        answer.json()["provider"]["env"]["VERSION"] == "2"
    })
    .await;
    assert!(cut_off.knows("kept").await);
    // The watch continues after the compaction.
    sandbox.register(&Record::process("after", "hello")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_not_ready_before_registry_is_loaded() {
    let mut sandbox = Sandbox::processes(1).await;
    sandbox.register(&Record::process("hello", "hello")).await;
    sandbox.etcd().kill9();

    let node = sandbox.add_node(NodeOptions::default());
    until("the node answers", Duration::from_secs(20), || async {
        node.try_config(Method::GET, "/v1/status", None)
            .await
            .is_ok_and(|answer| answer.status == 200)
    })
    .await;
    let ready = node.config(Method::GET, "/v1/ready", None).await;
    assert_eq!(
        ready.status, 503,
        "it has neither a store nor a snapshot: {ready:?}"
    );

    sandbox.etcd_mut().restart().await;
    node.wait_ready(ARRIVES).await;
    assert!(
        node.knows("hello").await,
        "ready means that the registry is loaded"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_store_survives_kill() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    sandbox.register(&Record::process("hello", "hello")).await;
    let node = sandbox.node(0);

    node.kill9();
    node.restart();
    node.wait_ready(Duration::from_secs(20)).await;

    assert!(node.invoke("hello", json!({})).await.is_ok());
}

async fn write(node: &Node, record: &Value) -> Result<(), String> {
    let answer = node
        .config(Method::POST, "/v1/spaces/default/functions", Some(record))
        .await;
    // An earlier attempt may have succeeded although its response was lost.
    let exists = answer.status == 400 && answer.body.contains("already registered");
    if answer.status == 201 || exists {
        Ok(())
    } else {
        Err(format!("{answer:?}"))
    }
}

async fn assert_write_fails(sandbox: &Sandbox, node: &Node) {
    let refused = sandbox.record(&Record::process("refused", "hello"));
    let answer = node
        .config(Method::POST, "/v1/spaces/default/functions", Some(&refused))
        .await;
    assert_eq!(answer.status, 503, "{answer:?}");
    assert!(
        answer.json()["errors"][0]["message"].is_string(),
        "{answer:?}"
    );
    assert_eq!(
        answer.error.as_deref(),
        Some("store_unavailable"),
        "{answer:?}"
    );
    assert!(answer.elapsed < FAILS, "{answer:?}");
}
