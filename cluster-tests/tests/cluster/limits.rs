//! Limits of rates, concurrent calls and quotas, measured by clients: across three nodes, through any of them, and with killed
//! nodes.

#![expect(clippy::print_stdout, reason = "it prints the measurements")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cluster_tests::{Answer, Node, Reaction, Record, Sandbox, Webhook, eventually, until};
use futures_util::future::join_all;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// The timeout of every wait in these tests.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a rate is measured.
const MEASURED: Duration = Duration::from_secs(6);

/// Concurrent clients of a function with a rate limit: so many that they still exceed it if each call takes half a second.
const CALLERS: u32 = 24;

/// The interval between the calls of each client. Together they make three times the calls that the limit allows.
const CALL_INTERVAL: Duration = Duration::from_millis(267);

const PER_SECOND: usize = 30;
/// The bucket overflows, and the calls miss the rate, only if the machine stalls for two seconds.
const BURST: usize = 2 * PER_SECOND;

fn webhook(url: &str, limit: &str, value: Value) -> Record {
    Record::http("limited", url).limit(limit, value)
}

/// Three nodes, and a function with a rate limit that calls the returned webhook.
async fn with_rate() -> (Sandbox, Webhook) {
    let sandbox = Sandbox::processes(3).await;
    // The first call of a webhook is slow, and the full bucket would overflow meanwhile.
    let other = Webhook::start(Reaction::Answer("{}")).await;
    sandbox.register(&Record::http("other", other.url())).await;
    for node in sandbox.nodes() {
        assert_eq!(node.invoke("other", json!({})).await.status, 200);
    }
    let hook = Webhook::start(Reaction::Answer("{}")).await;
    let rate = json!({ "perSecond": PER_SECOND, "burst": BURST });
    sandbox.register(&webhook(hook.url(), "rate", rate)).await;
    (sandbox, hook)
}

/// The results of many calls.
#[derive(Debug, Default)]
struct Tally {
    served: usize,
    refused: usize,
}

/// Calls the nodes in turn, and checks that only the limit refuses calls.
async fn call_for(how_long: Duration, nodes: &[Node]) -> Tally {
    let begun = Instant::now();
    let callers = (0..CALLERS).map(|caller| async move {
        let mut tally = (0, 0);
        let first = begun + CALL_INTERVAL * caller / CALLERS;
        let mut ticks = tokio::time::interval_at(first, CALL_INTERVAL);
        for node in nodes.iter().cycle().skip(caller as usize) {
            let end = begun + how_long;
            let is_due = timeout_at(end, ticks.tick()).await.is_ok();
            if !is_due || Instant::now() >= end {
                break;
            }
            let answer = node.invoke("limited", json!({})).await;
            match answer.status {
                200 => tally.0 += 1,
                _ => {
                    assert_limited(&answer);
                    tally.1 += 1;
                }
            }
        }
        tally
    });
    let tallies = join_all(callers).await;
    Tally {
        served: tallies.iter().map(|(served, _)| served).sum(),
        refused: tallies.iter().map(|(_, refused)| refused).sum(),
    }
}

fn assert_limited(answer: &Answer) {
    assert_eq!(answer.summary(), "429 rate_limited;gateway", "{answer:?}");
    assert!(
        answer.retry_after.is_some_and(|after| after > 0),
        "{answer:?}"
    );
}

/// Checks that the nodes serve `burst` calls and the rate, within a tenth. Returns how many they served.
///
/// On a busy machine, some tokens are unused when the clients begin or stop. So the calls go on until these no longer matter. A
/// limit with a wrong rate never gets closer.
async fn assert_rate(nodes: &[Node], burst: usize, what: &str) -> usize {
    let begun = Instant::now();
    let mut tally = call_for(MEASURED, nodes).await;
    assert!(tally.refused > 0, "{what}: nothing was refused: {tally:?}");
    loop {
        let took = begun.elapsed();
        let millis = usize::try_from(took.as_millis()).expect("a short duration");
        let added = PER_SECOND * millis / 1000;
        let allowed = burst + added;
        let report = format!("{what}: {tally:?} in {took:?}, {allowed} allowed");
        println!("{report}");
        assert!(tally.served * 10 <= (BURST + added) * 11, "{report}");
        if tally.served.abs_diff(allowed) * 10 <= allowed {
            return tally.served;
        }
        assert!(took < WAIT_MAX, "{report}");
        let more = call_for(MEASURED / 2, nodes).await;
        tally.served += more.served;
        tally.refused += more.refused;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_rate_limit_holds_across_nodes_and_during_store_outage() {
    let (sandbox, hook) = with_rate().await;
    let all = sandbox.nodes();
    let by_one = assert_rate(&all[..1], BURST, "through one node").await;
    let by_all = assert_rate(&all, 0, "through all nodes, with the burst used up").await;
    let served = by_one + by_all;
    assert_eq!(hook.envelopes().len(), served, "refused calls did not run");

    sandbox.etcd().kill9();
    // Until each node has detected the outage, and used up the permits that it had.
    call_for(MEASURED, &all).await;
    assert_rate(&all, 0, "without the store").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_rate_limit_holds_after_node_is_killed() {
    let (sandbox, _hook) = with_rate().await;
    let all = sandbox.nodes();
    assert_rate(&all, BURST, "before").await;
    all[0].kill9();
    assert_rate(&all[1..], 0, "after one was killed").await;
}

/// A slow function that counts its concurrent calls.
struct Busy {
    url: String,
    now: Arc<AtomicUsize>,
    most: Arc<AtomicUsize>,
    _serving: AbortOnDropHandle<()>,
}

impl Busy {
    async fn start(takes: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        let now = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let counts = (Arc::clone(&now), Arc::clone(&most));
        let tasks = TaskTracker::new();
        let serving = tasks.clone().spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let now = Arc::clone(&counts.0);
                let most = Arc::clone(&counts.1);
                tasks.spawn(async move {
                    let mut head = [0; 4096];
                    let read = stream.read(&mut head).await;
                    if read.is_ok_and(|read| read > 0) {
                        most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                        tokio::time::sleep(takes).await;
                        now.fetch_sub(1, Ordering::SeqCst);
                        let answer =
                            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
                        let _ = stream.write_all(answer.as_bytes()).await;
                    }
                });
            }
        });
        Self {
            url,
            now,
            most,
            _serving: AbortOnDropHandle::new(serving),
        }
    }
}

/// Makes `count` concurrent calls through the nodes in turn, and returns how many were served.
async fn call_at_once(count: usize, nodes: &[Node]) -> usize {
    let calls = nodes.iter().cycle().take(count);
    let answers = join_all(calls.map(|node| node.invoke("limited", json!({})))).await;
    let is_served = |answer: &&Answer| match answer.status {
        200 => true,
        _ => {
            assert_limited(answer);
            false
        }
    };
    answers.iter().filter(is_served).count()
}

/// Three nodes whose calls wait so long for a permit. Passing one to another node takes three reads and three writes of the store,
/// which can exceed the default on a busy machine. The crate `limits` checks with a paused clock that no timer adds to them.
async fn with_permit_wait(wait: &str) -> Sandbox {
    let builder = Sandbox::builder().nodes(3);
    builder.env("HEARTH_QUOTAS__WAIT", wait).start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_concurrency_limit_holds_across_nodes() {
    let sandbox = with_permit_wait("2s").await;
    // Longer than a call waits for a permit, so that surplus calls are refused.
    let busy = Busy::start(Duration::from_secs(4)).await;
    sandbox
        .register(&webhook(&busy.url, "concurrent", json!(10)))
        .await;
    let all = sandbox.nodes();
    for (what, nodes) in [
        ("one", &all[..1]),
        ("another", &all[2..]),
        ("all", &all[..]),
    ] {
        busy.most.store(0, Ordering::SeqCst);
        let served = call_at_once(40, nodes).await;
        let most = busy.most.load(Ordering::SeqCst);
        println!("by {what}: {served} served, {most} at once");
        assert!(most <= 10, "by {what}: {most} at once");
        assert!((9..=10).contains(&served), "by {what}: {served} served");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_sequential_calls_pass_concurrency_limit_of_one() {
    let sandbox = with_permit_wait("10s").await;
    let busy = Busy::start(Duration::from_millis(1)).await;
    sandbox
        .register(&webhook(&busy.url, "concurrent", json!(1)))
        .await;
    let all = sandbox.nodes();
    for node in all.iter().cycle().take(30) {
        let answer = node.invoke("limited", json!({})).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    assert_eq!(busy.most.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn light_concurrency_permits_of_killed_node_are_released() {
    let sandbox = Sandbox::processes(3).await;
    let busy = Busy::start(Duration::from_mins(1)).await;
    sandbox
        .register(&webhook(&busy.url, "concurrent", json!(4)))
        .await;
    let first = sandbox.node(0);
    let last = sandbox.node(2);
    let calls: Vec<_> = (0..4)
        .map(|_| {
            let first = first.clone();
            AbortOnDropHandle::new(TaskTracker::new().spawn(async move {
                let _ = first.try_invoke("limited", json!({})).await;
            }))
        })
        .collect();
    until("all four run", WAIT_MAX, || async {
        busy.now.load(Ordering::SeqCst) == 4
    })
    .await;
    assert_limited(&last.invoke("limited", json!({})).await);
    first.kill9();
    drop(calls);
    let quick = Busy::start(Duration::from_millis(1)).await;
    let moved = sandbox.record(&webhook(&quick.url, "concurrent", json!(4)));
    let path = "/v1/spaces/default/functions/limited";
    let updated = last.config(Method::PUT, path, Some(&moved)).await;
    assert_eq!(updated.status, 200, "{updated:?}");
    eventually("the others have all permits", WAIT_MAX, || async {
        let answer = last.invoke("limited", json!({})).await;
        (answer.status == 200).ok_or_else(|| answer.summary())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscription_quota_applies_to_each_kind() {
    let builder = Sandbox::builder().env("HEARTH_QUOTAS__SPACE_SUBSCRIPTIONS", "1");
    let sandbox = builder.nodes(1).embedded().start().await;
    sandbox
        .register(&Record::command("f", ["cat"]).stdio())
        .await;
    for (name, status) in [("one", 201), ("two", 409)] {
        for (kind, record) in [
            ("subscriptions", json!({ "event": name, "functionId": "f" })),
            ("eventtypes", json!({ "name": name })),
            (
                "cors",
                json!({ "method": "GET", "path": format!("/{name}") }),
            ),
        ] {
            let node = sandbox.node(0);
            let path = format!("/v1/spaces/default/{kind}");
            let answer = node.config(Method::POST, &path, Some(&record)).await;
            assert_eq!(answer.status, status, "{answer:?}");
            let names_setting = answer.body.contains("quotas.space_subscriptions");
            assert_eq!(names_setting, status == 409, "{answer:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn default_function_quota_names_its_setting() {
    let builder = Sandbox::builder().nodes(1);
    let sandbox = builder
        .env("HEARTH_QUOTAS__SPACE_FUNCTIONS", "1")
        .start()
        .await;
    sandbox
        .register(&Record::command("first", ["cat"]).stdio())
        .await;
    let second = Record::command("second", ["cat"]).stdio();
    let node = sandbox.node(0);
    let path = "/v1/spaces/default/functions";
    let refused = node.config(Method::POST, path, Some(second.json())).await;
    assert!(
        refused.body.contains("(quotas.space_functions)"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn function_quota_of_space_holds_across_nodes() {
    let sandbox = Sandbox::processes(3).await;
    let all = sandbox.nodes();
    let set = json!({ "limits": { "functions": 4 } });
    let answer = all[0]
        .config(Method::PATCH, "/v1/spaces/team", Some(&set))
        .await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let made = join_all(
        all.iter()
            .cycle()
            .take(12)
            .enumerate()
            .map(|(place, node)| async move {
                let record = Record::command(&format!("f{place}"), ["cat"]).stdio();
                let path = "/v1/spaces/team/functions";
                node.config(Method::POST, path, Some(record.json())).await
            }),
    )
    .await;
    let with = |status| made.iter().filter(|answer| answer.status == status).count();
    assert_eq!((with(201), with(409)), (4, 8), "{made:#?}");
    let refused = made.iter().find(|answer| answer.status == 409);
    let message = &refused.expect("there are eight").body;
    assert!(message.contains("space team has 4 functions"), "{message}");
    // Deleting a function allows a new one, and replacing one is always allowed.
    let created = made
        .iter()
        .position(|answer| answer.status == 201)
        .expect("four");
    let path = format!("/v1/spaces/team/functions/f{created}");
    let record = Record::command(&format!("f{created}"), ["wc"]).stdio();
    let replaced = all[1].config(Method::PUT, &path, Some(record.json())).await;
    assert_eq!(replaced.status, 200, "{replaced:?}");
    assert_eq!(all[2].config(Method::DELETE, &path, None).await.status, 204);
    let again = all[0].config(
        Method::POST,
        "/v1/spaces/team/functions",
        Some(record.json()),
    );
    assert_eq!(again.await.status, 201);
}

/// Submits asynchronous invocations through the nodes in turn, and returns how many were accepted.
async fn submit(count: usize, nodes: &[Node]) -> usize {
    let mut accepted = 0;
    for node in nodes.iter().cycle().take(count) {
        let body = json!({ "function_name": "later", "async": true });
        let answer = node.invoke_raw(body.to_string()).await;
        match answer.status {
            202 => accepted += 1,
            _ => assert_limited(&answer),
        }
    }
    accepted
}

#[tokio::test(flavor = "multi_thread")]
async fn light_queue_quota_of_space_holds_across_nodes() {
    let sandbox = Sandbox::builder()
        .nodes(3)
        .env("HEARTH_QUEUE__PERMITS", "2")
        .start()
        .await;
    let all = sandbox.nodes();
    let hook = Webhook::start(Reaction::Hang).await;
    let later = Record::http("later", hook.url()).timeout_ms(300_000);
    sandbox.register(&later).await;
    // A function gets one of two permits, and a job hangs on that, so all further ones wait. The free one prevents a handover.
    assert_eq!(submit(3, &all).await, 3);
    until("a job runs on each node", WAIT_MAX, || async {
        let path = "/v1/spaces/default/executions?status=running";
        let running = all[0].config(Method::GET, path, None).await;
        running.json()["executions"][2].is_object()
    })
    .await;
    let set = json!({ "limits": { "queued": 20 } });
    let answer = all[0]
        .config(Method::PATCH, "/v1/spaces/default", Some(&set))
        .await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let is_known = |node: Node| async move {
        let read = node.config(Method::GET, "/v1/spaces/default", None).await;
        read.json()["limits"]["queued"] == 20
    };
    for node in &all {
        until("the limit is known", WAIT_MAX, || is_known(node.clone())).await;
    }
    // The surplus at once, as each refusal takes `quotas.wait`.
    let accepted = submit(24, &all).await;
    let surplus = (0..21).map(|turn| submit(1, &all[turn % all.len()..]));
    let accepted = accepted + join_all(surplus).await.iter().sum::<usize>();
    assert!((18..=20).contains(&accepted), "{accepted} were accepted");
    // The other nodes take over the queue of a killed node, and its invocations still count.
    let held = all[0]
        .metric("hearth_queue_deliveries_total", "accepted")
        .await;
    all[0].kill9();
    let more = submit(4, &all[1..]).await;
    until("the peers have its queue", WAIT_MAX, || async {
        let name = "hearth_deliveries_taken_over_total";
        all[1].metric(name, "").await + all[2].metric(name, "").await >= held
    })
    .await;
    let more = more + submit(4, &all[1..]).await;
    assert!(accepted + more <= 22, "{accepted} and {more} accepted");
    all[0].restart();
    sandbox.wait_settled().await;
    let more = more + submit(12, &all).await;
    assert!(accepted + more <= 22, "{accepted} and {more} accepted");
}

/// Calls the functions API as a user.
async fn me(client: &Client, node: &Node, token: &str) -> reqwest::Response {
    let url = node.functions_url("/api/v1/users/me");
    let request = client.get(url).bearer_auth(token);
    request.send().await.expect("the node answers")
}

async fn user(client: &Client, node: &Node, email: &str) -> (String, String) {
    let body = json!({ "email": email, "password": "password123" });
    let post = |path: &str| client.post(node.functions_url(path)).json(&body).send();
    let made = post("/api/v1/users").await.expect("the node answers");
    assert_eq!(made.status(), 201);
    let login = post("/api/v1/users/login").await.expect("the node answers");
    let session: Value = login.json().await.expect("JSON");
    let token = session["token"].as_str().expect("a token").to_owned();
    let answer = me(client, node, &token).await;
    let profile: Value = answer.json().await.expect("JSON");
    (token, profile["userId"].as_str().expect("an id").to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_of_user_does_not_affect_others() {
    let sandbox = Sandbox::builder().nodes(3).auth_required().start().await;
    let all = sandbox.nodes();
    let client = sandbox.client();
    let (token, id) = user(client, &all[0], "ada@example.com").await;
    let (other, _) = user(client, &all[0], "grace@example.com").await;
    let set = json!({ "limits": { "rate": { "perSecond": 2, "burst": 10 } } });
    let path = format!("/v1/users/{id}");
    let changed = all[1].config(Method::PATCH, &path, Some(&set)).await;
    assert_eq!(changed.status, 200, "{changed:?}");
    assert_eq!(changed.json()["limits"], set["limits"]);
    until("every node knows", WAIT_MAX, || async {
        let answers = join_all(all.iter().map(|node| me(client, node, &token))).await;
        let limited = |answer: &reqwest::Response| answer.headers().contains_key("ratelimit-limit");
        answers.iter().all(limited)
    })
    .await;
    let begun = Instant::now();
    let mut served = 0;
    let mut refused = 0;
    for node in all.iter().cycle().take(60) {
        let answer = me(client, node, &token).await;
        let field = |name: &str| {
            let value = answer.headers().get(name)?;
            value.to_str().ok()?.parse::<u64>().ok()
        };
        assert_eq!(field("ratelimit-limit"), Some(10));
        assert!(field("ratelimit-remaining").is_some_and(|left| left <= 10));
        match answer.status().as_u16() {
            200 => served += 1,
            429 => {
                assert!(field("retry-after") > Some(0), "{answer:?}");
                assert!(field("ratelimit-reset") > Some(0), "{answer:?}");
                refused += 1;
            }
            status => panic!("{status}"),
        }
        assert_eq!(me(client, node, &other).await.status(), 200);
    }
    let allowed = 10 + 2 * begun.elapsed().as_secs() + 2;
    assert!(
        served <= allowed,
        "{served} of {allowed}, {refused} refused"
    );
    assert!(refused > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_item_of_a_batch_counts_against_the_rate_of_its_user() {
    let sandbox = Sandbox::builder().nodes(1).auth_required().start().await;
    let node = sandbox.node(0);
    let client = sandbox.client();
    let hook = Webhook::start(Reaction::Answer("{}")).await;
    sandbox.register(&Record::http("job", hook.url())).await;
    let (token, id) = user(client, &node, "ada@example.com").await;
    let body = json!({ "function_name": "job", "items": vec![json!({}); 100] });
    let send = || {
        let request = client.post(node.functions_url("/invoke/batch"));
        request.bearer_auth(&token).json(&body).send()
    };
    assert_eq!(send().await.expect("the node answers").status(), 403);
    let member = format!("/v1/spaces/default/members/{id}");
    assert_eq!(node.config(Method::PUT, &member, None).await.status, 200);
    let set = json!({ "limits": { "rate": { "perSecond": 1, "burst": 20 }, "concurrent": 2 } });
    let path = format!("/v1/users/{id}");
    let changed = node.config(Method::PATCH, &path, Some(&set)).await;
    assert_eq!(changed.status, 200, "{changed:?}");
    until("the node knows", WAIT_MAX, || async {
        let answer = me(client, &node, &token).await;
        answer.headers().contains_key("ratelimit-limit")
    })
    .await;
    let answer = send().await.expect("the node answers");
    assert_eq!(answer.status(), 207);
    let answer: Value = answer.json().await.expect("JSON");
    assert!(answer["results"][2]["execution"].is_string(), "{answer}");
    assert_eq!(answer["results"][99]["error"]["code"], "rate_limited");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_limit_is_refused_by_name() {
    let sandbox = Sandbox::processes(1).await;
    let node = sandbox.node(0);
    for (body, expected) in [
        (
            json!({ "limits": { "rate": { "perSecond": 0 } } }),
            "limits.rate.perSecond is 0",
        ),
        (json!({ "limits": { "queued": 0 } }), "limits.queued is 0"),
        (json!({ "limits": { "requests": 1 } }), "requests"),
        (json!({ "limits": 5 }), "limits"),
        (json!({}), "no changes"),
    ] {
        let answer = node
            .config(Method::PATCH, "/v1/spaces/team", Some(&body))
            .await;
        assert_eq!(answer.status, 400, "{body}: {answer:?}");
        assert!(answer.body.contains(expected), "{body}: {}", answer.body);
    }
    let stored = node.config(Method::GET, "/v1/spaces/team", None).await;
    assert_eq!(stored.json().get("limits"), None, "nothing was stored");
}
