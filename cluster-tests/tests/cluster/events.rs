//! Events on every node: all serve a subscription that one of them created, wherever the function is warm.

use std::time::Duration;

use cluster_tests::{Answer, Node, Reaction, Record, Sandbox, Webhook, api, until};
use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder};
use serde_json::json;

/// How long to wait for a subscription. `timing_subscription_is_served_everywhere_within_half_a_second` measures that delay.
const WAIT_MAX: Duration = Duration::from_secs(10);

fn request(node: &Node, method: Method, path: &str) -> RequestBuilder {
    node.request(method, &node.events_url(path))
}

async fn send(node: &Node, request: RequestBuilder) -> Answer {
    let answered = api::send(request).await;
    answered.unwrap_or_else(|error| panic!("{} did not answer: {error:?}", node.name()))
}

/// Waits until a node serves a path, and so all subscriptions that were created before it.
async fn served(node: &Node, path: &str) {
    let what = format!("{} serves {path}", node.name());
    until(&what, WAIT_MAX, || async {
        send(node, request(node, Method::GET, path)).await.status != 404
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_events_reach_warm_instance_of_peer() {
    let sandbox = Sandbox::processes(3).await;
    let (first, home) = sandbox
        .register_warm(&Record::process("hello", "hello"), json!({}))
        .await;
    for path in ["/hello/:name", "/files/*name"] {
        let subscription =
            json!({"event": "http", "method": "GET", "path": path, "functionId": "hello"});
        sandbox.node(0).subscribe(&subscription).await;
    }
    for node in sandbox.nodes() {
        served(&node, "/files/a").await;
        let answer = send(&node, request(&node, Method::GET, "/hello/Ada?x=1")).await;
        let result = answer.json();
        assert_eq!(result["hello"], "Ada", "a path parameter: {answer:?}");
        assert_eq!(result["instance"], json!(first.instance()), "{answer:?}");
        let route = if node.name() == home.name() {
            "local"
        } else {
            "forwarded"
        };
        let ran = [
            answer.node.as_deref(),
            answer.start.as_deref(),
            answer.route.as_deref(),
        ];
        assert_eq!(ran, [Some(home.name()), Some("warm"), Some(route)]);

        let answer = send(&node, request(&node, Method::GET, "/files/a%2Fb/c")).await;
        assert_eq!(answer.json()["hello"], "a%2Fb/c", "a wildcard: {answer:?}");
        let answer = send(&node, request(&node, Method::POST, "/hello/Ada")).await;
        assert_eq!(answer.status, 404, "{answer:?}");
    }
}

/// The function gets the same request, and the client the same response, from every node.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_arrive_unchanged() {
    let sandbox = Sandbox::processes(2).await;
    let record = Record::command("echo", [env!("CARGO_BIN_EXE_echo")]).event_format("raw");
    let (_, home) = sandbox.register_warm(&record, json!({})).await;
    // PUT is last, since the test waits for it.
    for method in ["HEAD", "PUT"] {
        let subscription =
            json!({"event": "http", "method": method, "path": "/e/*rest", "functionId": "echo"});
        sandbox.node(0).subscribe(&subscription).await;
    }
    for node in sandbox.nodes() {
        let put = || {
            let put = request(&node, Method::PUT, "/e/a%20b?c=d");
            put.header("x-mine", "7")
                .header("host", "a.example")
                .body("bytes")
        };
        until("the node serves the subscription", WAIT_MAX, || async {
            send(&node, put()).await.status != 404
        })
        .await;
        let response = put().send().await.unwrap();
        assert_eq!(response.status(), 418);
        assert_eq!(response.headers()["x-hearth-node"], home.name());
        let cookies: Vec<_> = response.headers().get_all("set-cookie").iter().collect();
        assert_eq!(cookies, ["a=1", "b=2"]);
        let body = response.text().await.unwrap();
        assert_eq!(body, "PUT /e/a%20b?c=d 7 a.example bytes");
        // The length that the body would have, from the function's response.
        let expected = format!(
            "HEAD /e/x  {} ",
            node.events_url("").trim_start_matches("http://")
        );
        let expected = expected.len().to_string();
        let head = request(&node, Method::HEAD, "/e/x").send().await.unwrap();
        let length = &head.headers()["content-length"];
        assert_eq!(head.status(), 418);
        assert_eq!(length.to_str().unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_created_on_any_node_are_served_everywhere() {
    let sandbox = Sandbox::processes(3).await;
    let (first, _) = sandbox
        .register_warm(&Record::process("hello", "hello"), json!({}))
        .await;
    let [one, two, three] = [0, 1, 2].map(|place| sandbox.node(place));
    let invoke = json!({"event": "invoke", "path": "/run", "functionId": "hello"});
    one.subscribe(&invoke).await;
    let page = json!({"event": "http", "method": "GET", "path": "/page", "functionId": "hello", "cors": {"origins": ["http://a.example"]}});
    two.subscribe(&page).await;
    for node in sandbox.nodes() {
        served(&node, "/page").await;
    }

    let invoke = |node: &Node, path: &str| {
        let invoke = request(node, Method::POST, path);
        invoke
            .header("event", "invoke")
            .header("function-id", "hello")
            .json(&json!({"name": "Ada"}))
    };
    let answer = send(&three, invoke(&three, "/run")).await;
    assert_eq!(
        (answer.status, answer.json()["hello"].as_str()),
        (200, Some("Ada"))
    );
    assert_eq!(answer.json()["instance"], json!(first.instance()));
    let answer = send(&two, invoke(&two, "/other")).await;
    assert_eq!(answer.status, 404, "{answer:?}");

    let preflight = |origin: &str| {
        let preflight =
            request(&three, Method::OPTIONS, "/page").header("origin", origin.to_owned());
        preflight
            .header("access-control-request-method", "GET")
            .send()
    };
    let allowed = "access-control-allow-origin";
    let answer = preflight("http://a.example").await.unwrap();
    assert_eq!(answer.headers()[allowed], "http://a.example");
    let answer = preflight("http://b.example").await.unwrap();
    assert_eq!(
        (answer.status().as_u16(), answer.headers().get(allowed)),
        (200, None)
    );
    let answer = request(&one, Method::GET, "/page")
        .header("origin", "http://a.example")
        .send()
        .await
        .unwrap();
    assert_eq!(
        (answer.status().as_u16(), &answer.headers()[allowed]),
        (200, &"http://a.example".parse().unwrap())
    );
}

/// More requests hang in a webhook than it has slots on a node, without an effect on other webhooks.
#[tokio::test(flavor = "multi_thread")]
async fn hanging_webhook_does_not_delay_others() {
    let sandbox = Sandbox::processes(2).await;
    let [healthy, hanging] = [
        Webhook::start(Reaction::Answer(r#"{"body": "ran"}"#)).await,
        Webhook::start(Reaction::Hang).await,
    ];
    for (id, hook) in [("healthy", &healthy), ("hanging", &hanging)] {
        let record = Record::http(id, hook.url()).timeout_ms(60_000);
        sandbox.register(&record).await;
        let path = format!("/{id}");
        let subscription =
            json!({"event": "http", "method": "GET", "path": path, "functionId": id});
        sandbox.subscribe(&subscription).await;
    }
    served(&sandbox.node(1), "/healthy").await;
    let node = sandbox.node(0);
    let hung = join_all((0..300).map(|_| request(&node, Method::GET, "/hanging").send()));
    let served = async {
        let what = "all slots of the webhook are taken";
        until(what, Duration::from_secs(20), || async {
            hanging.envelopes().len() == 256
        })
        .await;
        for node in sandbox.nodes().iter().cycle().take(100) {
            let answer = node.http_event(Method::GET, "/healthy").await;
            assert_eq!((answer.status, answer.body.as_str()), (200, "ran"));
        }
    };
    tokio::select! {
        () = served => {}
        answers = hung => panic!("the requests that hang have ended: {answers:?}"),
    }
}

/// Section 7: only status 500 of a webhook is a failure; other statuses are ignored, and the body is used.
#[tokio::test(flavor = "multi_thread")]
async fn only_status_500_of_webhook_is_failure() {
    let sandbox = Sandbox::processes(2).await;
    let made = r#"{"statusCode": 201, "body": "made"}"#;
    let failed = "{\"errors\":[{\"message\":\"Function call failed. Please check logs.\"}]}\n";
    for (number, (does, expected)) in [
        (Reaction::Answer(made), (201, "made")),
        (Reaction::AnswerWith("202 Accepted", made), (201, "made")),
        (Reaction::AnswerWith("404 Not Found", made), (201, "made")),
        (Reaction::AnswerWith("503 Busy", made), (201, "made")),
        (Reaction::AnswerWith("500 Broken", made), (500, failed)),
    ]
    .into_iter()
    .enumerate()
    {
        let hook = Webhook::start(does).await;
        let id = format!("hook{number}");
        let path = format!("/{number}");
        sandbox.register(&Record::http(&id, hook.url())).await;
        let subscription =
            json!({"event": "http", "method": "GET", "path": path, "functionId": id});
        sandbox.subscribe(&subscription).await;
        for node in sandbox.nodes() {
            served(&node, &path).await;
            let answer = node.http_event(Method::GET, &path).await;
            assert_eq!((answer.status, answer.body.as_str()), expected, "{does:?}");
        }
        drop(hook);
        let answer = sandbox.node(0).http_event(Method::GET, &path).await;
        assert_eq!((answer.status, answer.body.as_str()), (500, failed));
    }
}
