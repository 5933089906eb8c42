//! Subscriptions with an authorizer on three nodes: no node calls the function for a caller that the authorizer refuses.

use std::time::Duration;

use cluster_tests::{Answer, Builder, Node, Reaction, Record, Sandbox, Webhook, api, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use reqwest::Method;
use serde_json::{Value, json};

const SUBSCRIPTIONS: &str = "/v1/spaces/default/subscriptions";

/// How long after the response to a change until every node applies it.
const SERVED_WITHIN: Duration = Duration::from_millis(500);

/// How long a process may take to start and get its first request.
const ASKED_WITHIN: Duration = Duration::from_secs(20);

/// An authorizer that runs as a process, and returns its own id as the principal.
fn authorizer(sandbox: &Sandbox, id: &str) -> Record {
    let signs = sandbox.dir().to_str().expect("a path of text");
    Record::command(id, [env!("CARGO_BIN_EXE_authorizer")])
        .concurrency(8)
        .max(1)
        .env("NAME", id)
        .env("SIGNS", signs)
}

fn asking(authorizer: &str) -> Value {
    json!({"event": "http", "method": "GET", "path": "/account/:id", "functionId": "hook", "authorizerId": authorizer})
}

/// Sends a request without a credential of the cluster.
async fn request(sandbox: &Sandbox, node: &Node, path: &str, key: &str) -> Answer {
    let request = sandbox.client().get(node.events_url(path));
    let answered = api::send(request.header("x-key", key).bearer_auth("own")).await;
    answered.unwrap_or_else(|lost| panic!("{} did not answer: {lost:?}", node.name()))
}

fn is_refused(answer: &Answer, event: &str) {
    let message = format!("Authorization of event type {event:?} failed. Please check logs.");
    let expected = json!({ "errors": [{ "message": message }] });
    assert_eq!(
        (answer.status, answer.json()),
        (403, expected),
        "{answer:?}"
    );
}

/// The principal in the last event that the function got.
fn principal(hook: &Webhook) -> Value {
    let envelopes = hook.envelopes();
    let envelope = envelopes.last().expect("the function was called");
    envelope["extensions"]["eventgateway"]["authorization"].clone()
}

/// Waits until a node authorizes requests with this authorizer.
async fn lets_through(sandbox: &Sandbox, node: &Node, hook: &Webhook, name: &str) {
    let what = format!("{} uses {name}", node.name());
    until(&what, SERVED_WITHIN, || async {
        request(sandbox, node, "/account/7", "good").await.status == 200
            && principal(hook)["principalId"] == name
    })
    .await;
}

async fn start(builder: Builder) -> (Sandbox, Webhook) {
    let sandbox = builder.nodes(3).start().await;
    let hook = Webhook::start(Reaction::Answer(r#"{"body": "ran"}"#)).await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    (sandbox, hook)
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthorized_request_is_refused_by_every_node() {
    let (sandbox, hook) = start(Sandbox::builder()).await;
    let (_, home) = sandbox
        .register_warm(&authorizer(&sandbox, "who"), json!({}))
        .await;
    let id = sandbox.subscribe(&asking("who")).await;
    let types = "/v1/spaces/default/eventtypes";
    let created = sandbox
        .node(0)
        .config(Method::POST, types, Some(&json!({"name": "http.request"})))
        .await;
    assert_eq!(created.status, 201, "{created:?}");
    let typed = json!({"type": "sync", "eventType": "http.request", "method": "GET", "path": "/typed", "functionId": "hook", "authorizerId": "who"});
    sandbox.subscribe(&typed).await;
    let mut ran = 0;
    for node in sandbox.nodes() {
        until("the node has both subscriptions", ASKED_WITHIN, || async {
            request(&sandbox, &node, "/typed", "good").await.status == 200
        })
        .await;
        lets_through(&sandbox, &node, &hook, "who").await;
        let identity = principal(&hook);
        assert_eq!(identity["context"]["path"], "/account/7");
        assert_eq!(identity["context"]["type"], "http.request");
        assert_eq!(
            identity["context"]["authorization"], "Bearer own",
            "without auth it is the client's header"
        );
        let answer = request(&sandbox, &node, "/typed", "good").await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let event = hook.envelopes().last().expect("it was called").clone();
        assert_eq!(
            (
                &event["eventType"],
                &event["extensions"]["eventgateway"]["authorization"]["principalId"]
            ),
            (&json!("http.request"), &json!("who"))
        );
        ran = hook.envelopes().len();
        for key in ["", "bad", "nonsense"] {
            is_refused(&request(&sandbox, &node, "/account/7", key).await, "http");
            is_refused(
                &request(&sandbox, &node, "/typed", key).await,
                "http.request",
            );
        }
        assert_eq!(hook.envelopes().len(), ran, "a refused call reached it");
    }
    // One process handled the requests of all nodes.
    let instances = home.instance_ids().await.expect("a list");
    assert_eq!(instances.len(), 1, "{instances:?}");
    for node in sandbox.others(home.name()) {
        assert_eq!(node.instance_ids().await.expect("a list"), [""; 0]);
    }

    // The authorizer exits during a call, by itself or because it is killed.
    let [first, last] = &sandbox.others(home.name())[..] else {
        panic!("three nodes without one are two");
    };
    is_refused(&request(&sandbox, first, "/account/7", "die").await, "http");
    let asked = sandbox.dir().join("asked");
    let is_asked = async {
        until("the authorizer is asked", ASKED_WITHIN, || async {
            asked.exists()
        })
        .await;
        let id = std::fs::read_to_string(&asked).expect("read the file");
        let id = Pid::from_raw(id.parse().expect("a process id"));
        kill(id, Signal::SIGKILL).expect("kill the authorizer");
    };
    let (answer, ()) = tokio::join!(request(&sandbox, last, "/account/7", "hang"), is_asked);
    is_refused(&answer, "http");
    assert_eq!(hook.envelopes().len(), ran, "a refused call reached it");
    let answer = request(&sandbox, first, "/account/7", "good").await;
    assert_eq!(answer.status, 200, "it was not restarted: {answer:?}");

    // An authorizer in use cannot be deleted, and after an update every node uses the new one.
    let function = |id: &str| format!("/v1/spaces/default/functions/{id}");
    let refused = first.config(Method::DELETE, &function("who"), None).await;
    assert_eq!(refused.status, 400, "{refused:?}");
    let why = "Function who cannot be deleted because it's used as an authorizer for subscription ";
    assert!(refused.body.contains(why), "{refused:?}");
    sandbox.register(&authorizer(&sandbox, "other")).await;
    // Warm before the update, so that only the update is measured.
    let answer = last.invoke("other", json!({})).await;
    assert!(answer.is_ok(), "{answer:?}");
    let updated = last.config(Method::PUT, &id, Some(&asking("other"))).await;
    assert_eq!(updated.status, 200, "{updated:?}");
    for node in sandbox.nodes() {
        lets_through(&sandbox, &node, &hook, "other").await;
    }
    let refused = home.config(Method::DELETE, &function("other"), None).await;
    assert_eq!(refused.status, 400, "{refused:?}");
    let refused = home.config(Method::DELETE, &function("who"), None).await;
    assert_eq!(
        refused.status, 400,
        "the typed subscription still uses it: {refused:?}"
    );
    first.unsubscribe(&id).await;
    home.delete("other").await;
}

/// With authentication, in a space that is open for events: the authorizer alone decides who may call.
#[tokio::test(flavor = "multi_thread")]
async fn authorizer_decides_who_may_call_in_open_space() {
    let builder = Sandbox::builder().auth_required();
    let builder = builder.env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]");
    let (sandbox, hook) = start(builder).await;
    sandbox.register(&authorizer(&sandbox, "who")).await;
    sandbox.subscribe(&asking("who")).await;
    for node in sandbox.nodes() {
        let answer = request(&sandbox, &node, "/account/7", "good").await;
        assert_eq!(answer.status, 401, "the space is closed: {answer:?}");
    }
    let open = json!({"events": "open"});
    let node = sandbox.node(0);
    let opened = node.config(Method::PATCH, "/v1/spaces/default", Some(&open));
    assert_eq!(opened.await.status, 200);
    for node in sandbox.nodes() {
        let what = format!("{} knows that the space is open", node.name());
        until(&what, ASKED_WITHIN, || async {
            request(&sandbox, &node, "/account/7", "good").await.status == 200
        })
        .await;
        let identity = principal(&hook);
        assert_eq!(identity["principalId"], "who");
        assert_eq!(identity["context"]["authorization"], "Bearer own");
        // This request has the node's token, which is not for functions.
        let with_token = node.request(Method::GET, &node.events_url("/account/7"));
        let answer = api::send(with_token.header("x-key", "good")).await;
        assert_eq!(answer.expect("it answers").status, 200);
        assert_eq!(principal(&hook)["context"]["authorization"], "");
        let ran = hook.envelopes().len();
        is_refused(&request(&sandbox, &node, "/account/7", "bad").await, "http");
        assert_eq!(hook.envelopes().len(), ran);
    }
    let listed = sandbox
        .node(1)
        .config(Method::GET, SUBSCRIPTIONS, None)
        .await;
    assert_eq!(listed.json()["subscriptions"][0]["authorizerId"], "who");
}
