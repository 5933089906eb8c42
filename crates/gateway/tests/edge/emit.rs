//! Custom events and system events: which subscribers get them, and what happens when the queue is full.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::invoker::Request;
use futures_util::future::pending;
use protocol::{Component, Effect, ErrorCode, Function, Subscription};
use queue::{Queue, Stats};
use serde_json::{Value, json};

use crate::support::{Answer, Call, Sandbox, eventually, failed, replied};

impl Sandbox {
    /// Registers webhooks and subscribes them: space, event, path, function, and further fields of the record.
    fn subscribe(&self, subscriptions: &[(&str, &str, &str, &str, Value)]) {
        let mut functions = BTreeSet::new();
        let mut records = Vec::new();
        for (space, event, path, function, more) in subscriptions {
            functions.insert((*space, *function));
            let mut record = json!({ "event": event, "functionId": function, "path": path });
            let more = more.as_object().cloned().unwrap_or_default();
            record.as_object_mut().unwrap().extend(more);
            let record = serde_json::to_vec(&record).unwrap();
            records.push(Subscription::parse(space, &record).unwrap());
        }
        let functions = functions.into_iter().map(|(space, id)| {
            let provider = json!({ "url": "http://a.example/" });
            let record =
                json!({ "space": space, "functionId": id, "type": "http", "provider": provider });
            serde_json::from_value::<Function>(record).unwrap()
        });
        let registry = catalog::testing::registry(functions, records);
        *self.node.registry.lock() = Arc::new(registry);
    }

    async fn emit(&self, event: &str, path: &str, body: &str) -> Answer {
        self.send(event, path, body, &[]).await
    }

    async fn send(&self, event: &str, path: &str, body: &str, fields: &[(&str, &str)]) -> Answer {
        let mut call = Call::post(path, body)
            .header("event", event)
            .header("content-type", "application/json");
        for (name, value) in fields {
            call = call.header(name, value);
        }
        call.send(self.addresses.events).await
    }

    /// Waits until the queues are empty.
    async fn delivered(&self) {
        let queues = &self.queues;
        eventually("everything is delivered", || {
            queues.custom.stats() == Stats::default() && queues.system.stats() == Stats::default()
        })
        .await;
    }

    /// `space/function event` of all calls, sorted.
    fn called(&self) -> Vec<String> {
        let requests = self.node.requests.lock();
        let mut called: Vec<_> = requests
            .iter()
            .map(|request| {
                let event = envelope(request)["event"].clone();
                let event = event.as_str().unwrap().to_owned();
                format!("{}/{} {event}", request.space, request.function_id)
            })
            .collect();
        called.sort();
        called
    }

    /// The envelopes that a function was called with.
    fn envelopes(&self, function: &str) -> Vec<Value> {
        let requests = self.node.requests.lock();
        let calls = requests
            .iter()
            .filter(|request| request.function_id.as_str() == function);
        calls.map(envelope).collect()
    }
}

fn envelope(request: &Request) -> Value {
    serde_json::from_slice(&request.payload).unwrap()
}

fn none() -> Value {
    Value::Null
}

/// Section 8: each subscriber of the event's name and path is called, with the same event; others are not.
#[tokio::test]
async fn event_is_delivered_once_per_subscriber() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "user.created", "/", "mail", none()),
        ("default", "user.created", "/", "count", none()),
        ("other", "user.created", "/", "mail", none()),
        ("default", "user.created", "/users", "elsewhere", none()),
        ("default", "user.deleted", "/", "other", none()),
        ("default", "user.*", "/", "all", none()),
    ]);
    let answer = sandbox.emit("user.created", "/", r#"{"id": 7.0}"#).await;
    assert_eq!((answer.status, answer.text()), (202, ""));
    sandbox.delivered().await;
    let expected = [
        "default/all user.created",
        "default/count user.created",
        "default/mail user.created",
        "other/mail user.created",
    ];
    assert_eq!(sandbox.called(), expected);
    let all: Vec<_> = ["all", "count", "mail"]
        .iter()
        .flat_map(|name| sandbox.envelopes(name))
        .collect();
    assert!(all.iter().all(|one| *one == all[0]), "{all:?}");
    assert_eq!(all[0]["data"], json!({ "id": 7.0 }));
    assert_eq!(
        Some(all[0]["id"].as_str().unwrap()),
        answer.header("x-hearth-invocation")
    );
}

/// Sections 5 and 8: the path of an event is compared decoded, with the label of a hosted domain before it, and as text: it has neither
/// parameters nor wildcards.
#[tokio::test]
async fn the_path_of_an_event_is_compared_as_text() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "a", "/", "root", none()),
        ("default", "a", "/a b/c", "decoded", none()),
        ("default", "a", "/:id", "colon", none()),
        ("default", "a", "/*rest", "star", none()),
        ("default", "a", "/shop/x", "hosted", none()),
    ]);
    for (host, path, function) in [
        ("localhost", "/", Some("root")),
        ("localhost", "/?x=1", Some("root")),
        ("localhost", "/a%20b/c", Some("decoded")),
        ("localhost", "/a%20b%2Fc", Some("decoded")),
        ("localhost", "/a%20b/c/", None),
        ("localhost", "/:id", Some("colon")),
        ("localhost", "/7", None),
        ("localhost", "/*rest", Some("star")),
        ("shop.slsgateway.com", "/x", Some("hosted")),
    ] {
        let answer = sandbox.send("a", path, "1", &[("host", host)]).await;
        assert_eq!(answer.status, 202, "{path}");
        sandbox.delivered().await;
        let called: Vec<_> = std::mem::take(&mut *sandbox.node.requests.lock());
        let called: Vec<_> = called
            .iter()
            .map(|request| request.function_id.as_str())
            .collect();
        assert_eq!(called, Vec::from_iter(function), "{path}");
    }
}

/// DESIGN: a `Space` header limits an event to that space. In the original it reached every space, as it does here without the
/// header.
#[tokio::test]
async fn space_header_limits_event_to_space() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("one", "a", "/", "f", none()),
        ("two", "a", "/", "f", none()),
    ]);
    let answer = sandbox.send("a", "/", "1", &[("space", "two")]).await;
    assert_eq!(answer.status, 202);
    sandbox.delivered().await;
    assert_eq!(sandbox.called(), ["two/f a"]);
}

#[tokio::test]
async fn filtered_events_are_not_delivered() {
    let sandbox = Sandbox::start();
    let filter = |value: Value| json!({ "filter": value });
    sandbox.subscribe(&[
        ("default", "a", "/", "eu", filter(json!({ "region": "eu" }))),
        (
            "default",
            "a",
            "/",
            "us",
            filter(json!({ "region": ["us", "ca"] })),
        ),
        (
            "default",
            "a",
            "/",
            "typed",
            filter(json!({ "type": "a", "source": "/shop" })),
        ),
    ]);
    for region in ["eu", "ca", "jp"] {
        let call = Call::post("/", "{}")
            .header("ce-specversion", "1.0")
            .header("ce-id", region)
            .header("ce-source", "/shop")
            .header("ce-type", "a")
            .header("ce-region", region)
            .header("content-type", "application/json");
        assert_eq!(call.send(sandbox.addresses.events).await.status, 202);
    }
    sandbox.delivered().await;
    let ids = |function: &str| {
        let all = sandbox.envelopes(function);
        let mut ids: Vec<_> = all
            .iter()
            .map(|one| one["id"].as_str().unwrap().to_owned())
            .collect();
        ids.sort();
        ids
    };
    assert_eq!(ids("eu"), ["eu"]);
    assert_eq!(ids("us"), ["ca"]);
    assert_eq!(ids("typed"), ["ca", "eu", "jp"]);
}

/// Section 8: 202 with no subscribers. Events with the name `http`, or with names of the gateway, reach no subscriber.
#[tokio::test]
async fn event_without_subscribers_is_accepted() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "gateway.event.received", "/users", "spy", none()),
        ("default", "gateway.*", "/users", "spy", none()),
        (
            "default",
            "http",
            "/users",
            "page",
            json!({ "method": "POST" }),
        ),
        ("default", "*", "/users", "all", none()),
    ]);
    for (event, path, expected) in [
        ("nobody", "/", 202),
        ("http", "/users", 202),
        ("gateway.event.received", "/users", 200),
        ("gateway.anything", "/users", 200),
    ] {
        let answer = sandbox.emit(event, path, "1").await;
        assert_eq!((answer.status, answer.text()), (expected, ""), "{event}");
    }
    sandbox.delivered().await;
    assert_eq!(sandbox.called(), Vec::<String>::new());
}

#[tokio::test]
async fn events_are_refused_until_registry_is_loaded() {
    let sandbox = Sandbox::start();
    *sandbox.node.registry.lock() = Arc::default();
    let answer = sandbox.emit("a", "/", "1").await;
    assert_eq!(answer.status, 503, "{answer:?}");
    assert_eq!(
        answer.header("x-hearth-error"),
        Some("store_unavailable;store")
    );
}

/// DESIGN: a full queue responds with 503 and drops nothing; a batch is accepted completely or not at all.
#[tokio::test]
async fn a_full_queue_answers_503() {
    let sandbox = Sandbox::with(|settings| {
        settings.queue.len_max = 3;
        settings.queue.function_share = 1.0;
        settings.queue.permits = 1;
    });
    sandbox.node.on_invoke(|_| pending());
    sandbox.subscribe(&[
        ("default", "a", "/", "hangs", none()),
        ("default", "both", "/", "hangs", none()),
        ("default", "both", "/", "other", none()),
    ]);
    assert_eq!(sandbox.emit("a", "/", "1").await.status, 202);
    eventually("the first one runs", || sandbox.node.calls() == 1).await;
    for _ in 0..2 {
        assert_eq!(sandbox.emit("a", "/", "1").await.status, 202);
    }
    let refused = sandbox.emit("both", "/", "1").await;
    assert_eq!(refused.status, 503);
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(refused.header("x-hearth-error"), Some("overloaded;queue"));
    let message = "the queue is full: 3 deliveries wait on this node (queue.len_max)";
    assert_eq!(
        refused.json(),
        json!({ "errors": [{ "message": message }] })
    );
    assert_eq!(sandbox.queues.custom.stats().waiting, 2);

    let event =
        |kind: &str| json!({ "specversion": "1.0", "id": kind, "source": "/", "type": kind });
    let batch = json!([event("a"), event("a")]).to_string();
    let batch = Call::post("/", batch).header("content-type", "application/cloudevents-batch+json");
    assert_eq!(batch.send(sandbox.addresses.events).await.status, 503);
    assert_eq!(sandbox.queues.custom.stats().waiting, 2);
    let nobody = sandbox.emit("nobody", "/", "1").await;
    assert_eq!(nobody.status, 202, "no subscriber, no room needed");
}

/// Section 10, corrected: `invoking` and `invoked` with the function's answer, `invocationFailed` with the reason, and none of
/// them about the delivery of a system event.
#[tokio::test]
async fn system_events_report_calls_without_loop() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "a", "/here", "f", none()),
        ("default", "b", "/here", "broken", none()),
        (
            "watch",
            "gateway.function.invoking",
            "/",
            "invoking",
            none(),
        ),
        ("watch", "gateway.function.invoked", "/", "invoked", none()),
        (
            "watch",
            "gateway.function.invocationFailed",
            "/",
            "failures",
            none(),
        ),
        (
            "watch",
            "gateway.function.invoked",
            "/here",
            "elsewhere",
            none(),
        ),
    ]);
    sandbox.node.on_invoke(|request: Request| async move {
        match request.function_id.as_str() {
            "broken" => Err(failed(
                ErrorCode::FunctionFailed,
                Component::Function,
                Effect::Finished,
            )),
            _ => Ok(replied(None, "the answer")),
        }
    });
    sandbox.emit("a", "/here", "1").await;
    sandbox.emit("b", "/here", "2").await;
    sandbox.delivered().await;
    let expected = [
        "default/broken b",
        "default/f a",
        "watch/failures gateway.function.invocationFailed",
        "watch/invoked gateway.function.invoked",
        "watch/invoking gateway.function.invoking",
        "watch/invoking gateway.function.invoking",
    ];
    assert_eq!(sandbox.called(), expected);
    let about = |function: &str| sandbox.envelopes(function).remove(0);
    let invoked = about("invoked");
    assert_eq!(invoked["dataType"], "application/json");
    let data = &invoked["data"];
    assert_eq!(data["space"], "default");
    assert_eq!(data["functionId"], "f");
    assert_eq!(data["event"], about("f"), "the full envelope");
    assert_eq!(data["result"], "dGhlIGFuc3dlcg==", "the answer in base64");
    let failures = about("failures");
    assert_eq!(failures["data"]["error"], "the reason");
    assert_eq!(failures["data"]["event"], about("broken"));
    let ids: BTreeSet<_> = sandbox
        .envelopes("invoking")
        .iter()
        .map(|event| event["data"]["functionId"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(ids, BTreeSet::from(["broken".to_owned(), "f".to_owned()]));
}

/// Section 10, corrected: system events have a queue of their own. Their subscriber hangs and their queue is full, but custom
/// events are delivered.
#[tokio::test]
async fn system_events_do_not_displace_custom_events() {
    let sandbox = Sandbox::with(|settings| {
        settings.queue.system_len_max = 2;
        settings.queue.system_permits = 1;
        settings.queue.len_max = 2;
    });
    sandbox.subscribe(&[
        ("default", "a", "/", "f", none()),
        ("default", "gateway.function.invoking", "/", "hangs", none()),
    ]);
    sandbox.node.on_invoke(|request: Request| async move {
        if request.function_id.as_str() == "hangs" {
            pending::<()>().await;
        }
        Ok(replied(None, ""))
    });
    for _ in 0..50 {
        assert_eq!(sandbox.emit("a", "/", "1").await.status, 202);
        eventually("it is delivered", || {
            sandbox.queues.custom.stats() == Stats::default()
        })
        .await;
    }
    assert_eq!(sandbox.envelopes("f").len(), 50);
    assert_eq!(sandbox.envelopes("hangs").len(), 1);
    assert!(sandbox.queues.system.stats().waiting <= 2);
}

/// The time from the response to the start of the function on an idle node: the delivery is woken, not polled. The bound is far
/// above the usual time, and far below any polling interval.
#[tokio::test(flavor = "multi_thread")]
async fn delivery_starts_immediately() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[("default", "a", "/", "f", none())]);
    let mut waits = Vec::new();
    for number in 1..=20 {
        sandbox.emit("a", "/", "1").await;
        let answered = tokio::time::Instant::now();
        eventually("it starts", || sandbox.node.calls() == number).await;
        waits.push(answered.elapsed());
    }
    waits.sort();
    assert!(waits[10] < Duration::from_millis(100), "{waits:?}");
}

#[tokio::test]
async fn event_with_colon_and_slash_reaches_its_subscribers() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "a:b/c.d", "/", "exact", none()),
        ("default", "a:b/c.*", "/", "pattern", none()),
        ("default", "a:b", "/", "other", none()),
    ]);
    for name in ["a:b/c.d", "a:b%2Fc.d"] {
        assert_eq!(sandbox.emit(name, "/", "1").await.status, 202);
    }
    sandbox.delivered().await;
    let expected = ["default/exact a:b/c.d", "default/pattern a:b/c.d"];
    assert_eq!(sandbox.called(), expected);
}

const KEY: (&str, &str) = ("idempotency-key", "order-7");

#[tokio::test]
async fn idempotency_key_emits_once_for_its_space_path_and_type() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[
        ("default", "*", "/", "f", none()),
        ("default", "a", "/x", "g", none()),
        ("other", "a", "/", "f", none()),
    ]);
    for (space, event, path, body, status) in [
        ("default", "a", "/", "1", 202),
        ("default", "a", "/", "1", 202),
        ("default", "a", "/", "2", 422),
        ("default", "b", "/", "2", 202),
        ("default", "a", "/x", "2", 202),
        ("other", "a", "/", "2", 202),
    ] {
        let answer = sandbox
            .send(event, path, body, &[KEY, ("space", space)])
            .await;
        assert_eq!(answer.status, status, "{space} {event} {path}: {answer:?}");
    }
    sandbox.delivered().await;
    let expected = ["default/f a", "default/f b", "default/g a", "other/f a"];
    assert_eq!(sandbox.called(), expected);
}

#[tokio::test]
async fn concurrent_batches_with_one_key_are_emitted_once() {
    let sandbox = Sandbox::start();
    sandbox.subscribe(&[("default", "*", "/", "f", none())]);
    let event =
        |name: &str| json!({"specversion": "1.0", "type": name, "source": "/s", "id": name});
    let call = Call::post("/", json!([event("a"), event("b")]).to_string())
        .header("content-type", "application/cloudevents-batch+json")
        .header(KEY.0, KEY.1);
    let sent = (0..8).map(|_| call.send(sandbox.addresses.events));
    for answer in futures_util::future::join_all(sent).await {
        assert_eq!(answer.status, 202, "{answer:?}");
    }
    sandbox.delivered().await;
    assert_eq!(sandbox.called(), ["default/f a", "default/f b"]);
}

#[tokio::test]
async fn key_of_an_event_that_was_not_queued_suppresses_nothing() {
    let sandbox = Sandbox::with(|settings| settings.queue.len_max = 1);
    let subscriber = |function: &'static str| ("default", "a", "/", function, none());
    // Emit without a subscriber, with more subscribers than the queue can hold, and with one.
    for (subscribers, status) in [
        (vec![], 202),
        (vec![subscriber("f"), subscriber("g")], 503),
        (vec![subscriber("f")], 202),
    ] {
        sandbox.subscribe(&subscribers);
        let answer = sandbox.send("a", "/", "1", &[KEY]).await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
    sandbox.delivered().await;
    assert_eq!(sandbox.called(), ["default/f a"]);
}
