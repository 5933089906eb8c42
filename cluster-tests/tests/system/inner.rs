//! Functions call functions, through the listener that each node has for its own instances.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::HashMap;
use std::time::Duration;

use cluster_tests::record::example;
use cluster_tests::{Answer, Node, NodeOptions, Record, Sandbox, api, until};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(20);

/// The payload with which `chain` calls `hello`.
fn call_hello() -> Value {
    json!({ "function_name": "hello", "payload": { "name": "Ada" } })
}

/// The result of the function that `chain` called.
fn called(answer: &Answer) -> Value {
    answer.result()["result"].clone()
}

/// Registers `chain` under different names until one runs on another node than `home`; returns its name and node.
async fn register_chain_on_other_node(
    sandbox: &Sandbox,
    home: &Node,
    record: impl Fn(&str) -> Record,
) -> (String, Node) {
    for number in 0..20 {
        let name = format!("chain-{number}");
        sandbox.register(&record(&name)).await;
        let answer = sandbox.node(0).invoke(&name, call_hello()).await;
        assert_eq!(called(&answer)["hello"], "Ada", "{answer:?}");
        let node = sandbox.named(answer.node.as_deref().unwrap());
        if node.name() != home.name() {
            return (name, node);
        }
        sandbox.node(0).delete(&name).await;
    }
    panic!("all twenty functions run on {}", home.name())
}

/// Registers a command that writes the events with this name to a file, one per line.
async fn note_events(sandbox: &Sandbox, event: &str) -> std::path::PathBuf {
    let file = sandbox.dir().join("events");
    let script = format!("cat >> {0}; echo >> {0}", file.display());
    let noter = Record::command("noter", ["sh", "-c", &script]).stdio();
    sandbox.register(&noter.event_format("raw")).await;
    let subscription = json!({ "event": event, "functionId": "noter" });
    let path = "/v1/spaces/default/subscriptions";
    let made = sandbox
        .node(0)
        .config(Method::POST, path, Some(&subscription))
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    let id = format!("{path}/{event},noter,%2F");
    join_all(sandbox.nodes().iter().map(|node| async {
        let what = format!("{} knows the subscription", node.name());
        until(&what, WAIT_MAX, || async {
            node.config(Method::GET, &id, None).await.status == 200
        })
        .await;
    }))
    .await;
    file
}

/// The URL and token for calls to its node, from a function's environment.
struct CallerEnvironment {
    url: String,
    token: String,
}

impl CallerEnvironment {
    fn parse<'a>(variables: impl Iterator<Item = &'a str>) -> Self {
        let pairs = variables.filter_map(|variable| variable.split_once('='));
        let variables: HashMap<_, _> = pairs.collect();
        Self {
            url: variables["HEARTH_URL"].to_owned(),
            token: variables["HEARTH_TOKEN"].to_owned(),
        }
    }

    /// Calls `hello` like the function, but from the test process.
    async fn call_hello(&self, sandbox: &Sandbox, token: Option<&str>) -> Answer {
        let url = format!("{}/invoke", self.url);
        let mut request = sandbox.client().post(url).json(&call_hello());
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        api::send(request).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn process_function_calls_function_on_another_node() {
    for builder in [Sandbox::builder(), Sandbox::builder().auth_required()] {
        let sandbox = builder.nodes(3).start().await;
        let events = note_events(&sandbox, "chain.called").await;
        let hello = Record::process("hello", "hello");
        let (first, home) = sandbox.register_warm(&hello, json!({})).await;
        let record = |name: &str| Record::process(name, "chain");
        let (chain, _) = register_chain_on_other_node(&sandbox, &home, record).await;
        for node in sandbox.nodes() {
            let answer = node.invoke(&chain, call_hello()).await;
            let expected = json!({ "hello": "Ada", "instance": first.instance() });
            assert_eq!(
                called(&answer),
                expected,
                "the warm one answers: {answer:?}"
            );
        }
        until("the events were delivered", WAIT_MAX, || async {
            let noted = std::fs::read_to_string(&events).unwrap_or_default();
            noted.matches(r#""hello":"Ada""#).count() >= 3
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adopted_container_can_still_call_its_node() {
    let sandbox = Sandbox::containers(3).await;
    // An adopted instance may be busy with an old call until its timeout has passed.
    let hello = Record::container("hello", "hello").timeout_ms(1_000);
    let (first, home) = sandbox.register_warm(&hello, json!({})).await;
    let record = |name: &str| Record::container(name, "chain").timeout_ms(1_000);
    let (chain, chain_home) = register_chain_on_other_node(&sandbox, &home, record).await;
    let before = sandbox.containers_of(&chain).await;
    assert_eq!(before.len(), 1, "{before:?}");

    for node in sandbox.nodes() {
        node.kill9();
    }
    for node in sandbox.nodes() {
        node.restart();
    }
    sandbox.wait_settled().await;
    sandbox.wait_warm("hello", &home).await;
    sandbox.wait_warm(&chain, &chain_home).await;

    for node in sandbox.nodes() {
        let answer = node.invoke(&chain, call_hello()).await;
        assert_eq!(answer.start.as_deref(), Some("warm"), "{answer:?}");
        assert_eq!(called(&answer)["instance"], first.instance(), "{answer:?}");
    }
    assert_eq!(sandbox.containers_of(&chain).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_token_is_refused_from_other_addresses() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .containers()
        .start()
        .await;
    sandbox.register(&Record::container("hello", "hello")).await;
    let greeted = sandbox.node(0).invoke("hello", json!({})).await;
    assert!(greeted.is_ok(), "{greeted:?}");
    let id = sandbox.containers_of("hello").await[0].id.clone();
    let format = "{{range .Config.Env}}{{println .}}{{end}}";
    let env = sandbox
        .engine()
        .docker(&["inspect", "--format", format, &id])
        .await;
    let container = CallerEnvironment::parse(env.lines());
    // A process that writes its environment to a file, and runs until the file `end` exists.
    let dump = sandbox.dir().join("dump");
    let end = sandbox.dir().join("end");
    let script = format!(
        "env > {0}.new; mv {0}.new {0}; while [ ! -e {1} ]; do sleep 0.05; done",
        dump.display(),
        end.display()
    );
    sandbox
        .register(&Record::command("dumps", ["sh", "-c", &script]).stdio())
        .await;
    let node = sandbox.node(0);
    let dumping = node.invoke("dumps", json!({}));
    let trying = async {
        until("the dump exists", WAIT_MAX, || async { dump.exists() }).await;
        let text = std::fs::read_to_string(&dump).unwrap();
        let process = CallerEnvironment::parse(text.lines());
        assert!(
            process.url.starts_with("http://127.0.0.1:"),
            "{}",
            process.url
        );
        for (at, token, status, why) in [
            (
                &process,
                Some(&process.token),
                200,
                "this process has the same address",
            ),
            (&process, None, 401, "no token"),
            (&process, Some(&"0".repeat(64)), 401, "an unknown token"),
            (
                &process,
                Some(&container.token),
                403,
                "a container's, from the machine",
            ),
            (
                &container,
                Some(&container.token),
                403,
                "a container's, from the machine",
            ),
            (
                &container,
                Some(&process.token),
                403,
                "a process's, on the containers' network",
            ),
            (&container, None, 401, "no token"),
        ] {
            let token = token.map(String::as_str);
            let answer = at.call_hello(&sandbox, token).await;
            assert_eq!(answer.status, status, "{why}: {answer:?}");
        }
        let records = format!("{}/v1/spaces/default/functions", process.url);
        let request = sandbox.client().get(records).bearer_auth(&process.token);
        let answer = api::send(request).await.unwrap();
        assert_eq!(
            answer.status, 404,
            "the listener has no config API: {answer:?}"
        );
        std::fs::write(&end, "").unwrap();
        process
    };
    let (ran, process) = futures_util::future::join(dumping, trying).await;
    assert!(ran.is_ok(), "{ran:?}");
    let late = process.call_hello(&sandbox, Some(&process.token)).await;
    assert_eq!(late.status, 401, "its run is over: {late:?}");
    let logged = node.log();
    assert!(!logged.contains(&container.token) && !logged.contains(&process.token));
}

#[tokio::test(flavor = "multi_thread")]
async fn function_waiting_for_itself_times_out() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let chain = Record::process("chain", "chain").timeout_ms(1_500);
    sandbox.register(&chain.max(2)).await;
    sandbox.register(&Record::process("hello", "hello")).await;
    let node = sandbox.node(0);
    let nested = |inside: Value| json!({ "function_name": "chain", "payload": inside });
    let twice = node.invoke("chain", nested(call_hello())).await;
    assert_eq!(called(&twice)["result"]["hello"], "Ada", "{twice:?}");
    // The third call waits for a slot that only the first two can release.
    let thrice = node.invoke("chain", nested(nested(call_hello()))).await;
    assert!(matches!(thrice.status, 502 | 504), "{thrice:?}");
    until("nothing is in flight any more", WAIT_MAX, || async {
        node.in_flight().await == 0
    })
    .await;
    let again = node.invoke("chain", call_hello()).await;
    assert_eq!(called(&again)["hello"], "Ada", "{again:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_function_can_call_while_node_drains() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        // Without a peer, the node would accept clients until the calls have finished.
        .node(NodeOptions {
            is_process_denied: true,
            ..NodeOptions::default()
        })
        .env("HEARTH_NODE__DRAIN_DELAY", "100ms")
        // A queue on disk would keep events of the drain for the next start; this one delivers them.
        .env("HEARTH_QUEUE__BACKEND", "memory")
        .start()
        .await;
    let events = note_events(&sandbox, "chain.called").await;
    sandbox.register(&Record::process("chain", "chain")).await;
    sandbox.register(&Record::process("sleep", "sleep")).await;
    let node = sandbox.node(0);
    let drain = async {
        until("both calls are in flight", WAIT_MAX, || async {
            node.in_flight().await == 2
        })
        .await;
        node.term();
        until("clients are refused", WAIT_MAX, || async {
            let lost = node.try_invoke("sleep", json!({ "ms": 0 })).await;
            lost.is_err_and(|lost| lost.is_refused)
        })
        .await;
        assert!(!events.exists(), "the event must not exist yet");
    };
    // The event is emitted after the call, when the node has been draining for a while.
    let payload = json!({ "function_name": "sleep", "payload": { "ms": 3_000 } });
    let (answer, ()) = futures_util::future::join(node.invoke("chain", payload), drain).await;
    assert_eq!(called(&answer)["slept_ms"], 3_000, "{answer:?}");
    assert!(node.exited(WAIT_MAX).await.success());
    let noted = std::fs::read_to_string(&events).unwrap();
    assert!(noted.contains(r#""slept_ms":3000"#), "{noted}");
}

/// Two nodes with `hello`, and a `chain` on each of them; returns their names.
async fn chains_on_two_nodes(sandbox: &Sandbox, record: impl Fn(&str) -> Record) -> [String; 2] {
    sandbox.register(&Record::process("hello", "hello")).await;
    let (_, home) = sandbox.register_warm(&record("first"), call_hello()).await;
    let (second, other) = register_chain_on_other_node(sandbox, &home, record).await;
    sandbox.wait_warm(&second, &other).await;
    ["first".to_owned(), second]
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_a_timed_out_call_end_on_every_node() {
    // Instances outlive their calls, so their end cancels nothing.
    let builder = Sandbox::builder().env("HEARTH_EXECUTOR__STOP_GRACE", "1m");
    let sandbox = builder.nodes(2).start().await;
    let script = format!("trap '' TERM; exec {}", example("chain"));
    let record = |name: &str| Record::command(name, ["sh", "-c", &script]).concurrency(8);
    let [first, second] =
        chains_on_two_nodes(&sandbox, |name| record(name).timeout_ms(90_000)).await;
    sandbox.register(&record("outer").timeout_ms(3_000)).await;
    let reached = sandbox.dir().join("reached");
    let script = format!("touch {}; sleep 90", reached.display());
    let hangs = Record::command("hangs", ["sh", "-c", &script]).stdio();
    sandbox.register(&hangs.timeout_ms(90_000)).await;
    let calls = ["hangs", &second, &first].into_iter();
    let payload = calls.fold(
        json!({}),
        |payload, name| json!({ "function_name": name, "payload": payload }),
    );

    let answer = sandbox.node(0).invoke("outer", payload).await;
    assert_eq!(answer.status, 504, "{answer:?}");
    assert!(reached.exists(), "the innermost call was made");
    for node in sandbox.nodes() {
        until("the nested calls have ended", WAIT_MAX, || async {
            node.in_flight().await == 0
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn loop_of_events_across_nodes_ends_as_dead_letters() {
    let builder = Sandbox::builder().env("HEARTH_QUEUE__BACKEND", "etcd");
    let sandbox = builder.nodes(2).start().await;
    // One call at a time, so that each request is attributed exactly.
    let record = |name: &str| Record::process(name, "chain").max(1);
    let [first, second] = chains_on_two_nodes(&sandbox, record).await;
    assert_eq!(sandbox.stored(&first).await["delivery"]["hopsMax"], 1_000);
    // Each run calls `first`, which calls `second` on the other node, and both emit the event again.
    let call = json!({ "function_name": first, "payload": { "function_name": second, "payload": call_hello() } });
    let runs = sandbox.dir().join("runs");
    let script = format!(
        r#"echo >> {}; curl -sSf "$HEARTH_URL/invoke" -H "authorization: Bearer $HEARTH_TOKEN" -d '{call}'"#,
        runs.display()
    );
    let again = Record::command("again", ["sh", "-c", &script]).stdio();
    sandbox.register(&again.delivery("hopsMax", json!(3))).await;
    sandbox
        .subscribe(&json!({ "event": "chain.called", "functionId": "again" }))
        .await;

    let node = sandbox.node(0);
    assert_eq!(node.emit("chain.called", &json!({})).await.status, 202);
    until("the loop has ended", 3 * WAIT_MAX, || async {
        node.dead_letters().await.len() == 8
    })
    .await;
    assert_eq!(std::fs::read(&runs).unwrap().len(), 1 + 2 + 4);
    let letters = json!(node.dead_letters().await).to_string();
    let path = format!("again -> first -> {second} -> again; function again allows 3");
    assert!(letters.contains(&path), "{letters}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recursion_config_of_lambda_is_the_hop_limit() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    sandbox.register(&Record::process("hello", "hello")).await;
    let url = sandbox
        .node(0)
        .functions_url("/2024-08-31/functions/hello/recursion-config");
    let read = async || api::send(sandbox.client().get(&url)).await.unwrap().json();
    assert_eq!(read().await["RecursiveLoop"], "Terminate");
    for (value, hops_max) in [("Allow", 0), ("Terminate", 16)] {
        let put = sandbox
            .client()
            .put(&url)
            .json(&json!({ "RecursiveLoop": value }));
        assert_eq!(api::send(put).await.unwrap().status, 200);
        assert_eq!(read().await["RecursiveLoop"], value);
        assert_eq!(
            sandbox.stored("hello").await["delivery"]["hopsMax"],
            hops_max
        );
    }
}
