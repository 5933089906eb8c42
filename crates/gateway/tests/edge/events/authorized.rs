//! Requests for which an authorizer is called before the function of their subscription.

use std::collections::BTreeMap;
use std::time::Duration;

use super::typed::{authorize, called, delivered, received_calls, typed};
use super::*;

const ALLOWED: &str = r#"{"authorization":{"principalId":"J\u00fcrgen","context":{"a":"b"}}}"#;

/// A subscription with the function `answers` as its authorizer.
fn with_authorizer((space, mut record): (&'static str, Value)) -> (&'static str, Value) {
    record["authorizerId"] = json!("answers");
    (space, record)
}

fn legacy(method: &str, path: &str, function: &str) -> (&'static str, Value) {
    ("default", http(method, path, function))
}

fn request_typed(method: &str, path: &str, function: &str) -> (&'static str, Value) {
    typed("sync", "http.request", method, path, function)
}

/// Sets the responses of authorizers, by their ids. All other functions run as usual.
fn respond(sandbox: &Sandbox, responses: &[(&'static str, &'static str)]) {
    let responses: BTreeMap<_, _> = responses.iter().copied().collect();
    sandbox.node.on_invoke(move |request: Request| {
        let response = responses.get(request.function_id.as_str()).copied();
        async move {
            match response {
                Some(response) => Ok(replied(None, response)),
                None => run(request),
            }
        }
    });
}

fn principal(event: &Value) -> &Value {
    &event["extensions"]["eventgateway"]["authorization"]["principalId"]
}

/// The value of a header in each call of a function.
fn headers(sandbox: &Sandbox, function: &str, name: &str) -> Vec<Option<String>> {
    let requests = sandbox.node.requests.lock();
    let calls = requests
        .iter()
        .filter(|request| request.function_id.as_str() == function);
    calls
        .map(|request| {
            let headers = &request.call.as_ref().unwrap().headers;
            let values = headers.iter().filter(|(one, _)| *one == name);
            let mut values = values.map(|(_, value)| String::from_utf8(value.to_vec()).unwrap());
            let value = values.next();
            assert!(values.next().is_none(), "the header is there once");
            value
        })
        .collect()
}

#[tokio::test]
async fn request_reaches_function_only_when_authorized() {
    let sandbox = sandbox(&[
        with_authorizer(legacy("POST", "/old/:id", "f")),
        with_authorizer(request_typed("POST", "/new/:id", "g")),
        typed("async", "http.request", "POST", "/new/7", "pooled-envelope"),
        legacy("POST", "/free", "f"),
    ]);
    let call = |path: &str| {
        Call::post(path, r#"{"n":1}"#)
            .header("content-type", "application/json")
            .header("x-api-key", "k")
    };
    let refuses = [
        r#"{"error":{"message":"no"}}"#,
        r#"{"error":{"message":"no"},"authorization":{"principalId":"me"}}"#,
        "{}",
        r#"{"authorization":null}"#,
        r#"{"authorization":{}}"#,
        "no JSON",
        "",
    ];
    let message =
        |event: &str| format!("Authorization of event type {event:?} failed. Please check logs.");
    for response in refuses {
        respond(&sandbox, &[("answers", response)]);
        refused(&sandbox, call("/old/7"), 403, &message("http")).await;
        refused(&sandbox, call("/new/7"), 403, &message("http.request")).await;
    }
    sandbox.node.on_invoke(
        async |request: Request| match request.function_id.as_str() {
            "answers" => Err(function_error()),
            _ => Ok(replied(None, "{}")),
        },
    );
    assert_eq!(send(&sandbox, call("/old/7")).await.status, 403);
    let answer = send(&sandbox, call("/new/7")).await;
    assert_eq!(answer.status, 403);
    assert_eq!(answer.header("x-hearth-error"), Some("forbidden;gateway"));
    delivered(&sandbox).await;
    // The async subscription has no authorizer, so it gets every request; and for `/free` no authorizer is called.
    let called = called(&sandbox);
    let count = |id: &str| called.iter().filter(|called| *called == id).count();
    assert_eq!((count("f"), count("g")), (0, 0));
    assert_eq!(count("pooled-envelope"), refuses.len() + 1);
    let calls = received_calls(&sandbox, "answers");
    assert_eq!(calls.len(), 2 * (refuses.len() + 1));
    assert_eq!(send(&sandbox, call("/free")).await.status, 200);
    assert_eq!(received_calls(&sandbox, "answers").len(), calls.len());

    // The authorizer gets the same request for both dialects.
    for ((media_type, question), path) in calls.iter().zip(["/old/7", "/new/7"]) {
        assert_eq!(media_type, "application/cloudevents+json");
        let event = &question["event"];
        assert_eq!(event["eventType"], "http.request");
        assert_eq!(event["data"]["params"], json!({"id": "7"}));
        let request = &question["request"];
        assert_eq!(
            (&request["method"], &request["path"], &request["body"]),
            (&json!("POST"), &json!(path), &json!({"n": 1}))
        );
        assert_eq!(request["headers"]["X-Api-Key"], "k");
    }

    respond(&sandbox, &[("answers", ALLOWED)]);
    for (path, function) in [("/old/7", "f"), ("/new/7", "g")] {
        let answer = send(&sandbox, call(path)).await;
        assert_eq!(
            (answer.status, answer.header("x-function")),
            (200, Some(function)),
            "{answer:?}"
        );
        assert_eq!(*principal(&answer.json()), "J\u{fc}rgen");
    }
    let envelope = &received_calls(&sandbox, "f")[1].1;
    assert_eq!(
        envelope["extensions"]["eventgateway"]["authorization"]["context"],
        json!({"a": "b"})
    );
    assert_eq!(
        (&envelope["event"], &envelope["data"]["params"]["id"]),
        (&json!("http"), &json!("7"))
    );
}

#[tokio::test]
async fn authorization_header_can_not_be_forged_by_clients() {
    let ids = ["raw", "binary", "structured", "f"];
    let subscriptions: Vec<_> = ids
        .iter()
        .flat_map(|id| {
            [
                with_authorizer(legacy("POST", &format!("/old/{id}"), id)),
                with_authorizer(request_typed("POST", &format!("/new/{id}"), id)),
                legacy("POST", &format!("/free/{id}"), id),
            ]
        })
        .collect();
    let sandbox = sandbox(&subscriptions);
    respond(&sandbox, &[("answers", ALLOWED)]);
    let name = "x-hearth-authorization";
    for id in ids {
        for route in ["old", "new", "free"] {
            let call = Call::post(&format!("/{route}/{id}"), "{}");
            let call = call.header(name, r#"{"principalId":"evil"}"#);
            send(&sandbox, call).await;
        }
        let values = headers(&sandbox, id, name);
        if id == "f" {
            assert_eq!(values, [None, None, None], "the envelope contains it");
            continue;
        }
        let [Some(old), Some(new), None] = &values[..] else {
            panic!("{id}: {values:?}");
        };
        assert!(old.is_ascii());
        let authorization: Value = serde_json::from_str(old).unwrap();
        assert_eq!(
            authorization,
            json!({"principalId": "J\u{fc}rgen", "context": {"a": "b"}})
        );
        assert_eq!(old, new);
    }
}

/// A preflight has no credentials that an authorizer could check, and runs no function.
#[tokio::test]
async fn preflights_are_not_authorized() {
    let mut own = http("GET", "/cors", "f");
    own["cors"] = json!({"origins": ["http://a.example"]});
    let sandbox = sandbox(&[
        with_authorizer(("default", own)),
        with_authorizer(legacy("GET", "/old", "f")),
        with_authorizer(request_typed("GET", "/new", "f")),
        with_authorizer(legacy("OPTIONS", "/options", "f")),
    ]);
    respond(&sandbox, &[("answers", ALLOWED)]);
    for (path, status, allowed) in [
        ("/cors", 200, Some("http://a.example")),
        ("/old", 202, None),
        ("/new", 202, None),
    ] {
        let call = Call::new("OPTIONS", path)
            .header("origin", "http://a.example")
            .header("access-control-request-method", "GET");
        let answer = send(&sandbox, call).await;
        let seen = (answer.status, answer.header("access-control-allow-origin"));
        assert_eq!(seen, (status, allowed), "{path}");
    }
    assert_eq!(called(&sandbox), [""; 0]);
    // Without a requested method, OPTIONS is a request like any other. A page may read the refusal if the rules allow its origin.
    assert_eq!(
        send(&sandbox, Call::new("OPTIONS", "/options"))
            .await
            .status,
        200
    );
    assert_eq!(called(&sandbox), ["answers", "f"]);
    respond(&sandbox, &[("answers", "{}")]);
    let call = Call::get("/cors").header("origin", "http://a.example");
    let answer = send(&sandbox, call).await;
    assert_eq!(answer.status, 403);
    assert_eq!(
        answer.header("access-control-allow-origin"),
        Some("http://a.example")
    );
}

#[tokio::test]
async fn authorizer_of_event_type_runs_first() {
    let sandbox = sandbox(&[with_authorizer(request_typed("POST", "/", "f"))]);
    authorize(&sandbox, "http.request", "g");
    let first = r#"{"authorization":{"principalId":"first"}}"#;
    let second = r#"{"authorization":{"principalId":"second"}}"#;
    for (of_type, own, status, asked) in [
        ("{}", second, 403, vec!["g"]),
        (first, "{}", 403, vec!["answers", "g"]),
        (first, second, 200, vec!["answers", "f", "g"]),
    ] {
        sandbox.node.requests.lock().clear();
        respond(&sandbox, &[("g", of_type), ("answers", own)]);
        let answer = send(&sandbox, Call::post("/", "1")).await;
        assert_eq!(answer.status, status, "{answer:?}");
        assert_eq!(called(&sandbox), asked);
    }
    // The second authorizer gets the result of the first, and its own result replaces it.
    assert_eq!(
        *principal(&received_calls(&sandbox, "answers")[0].1["event"]),
        "first"
    );
    assert_eq!(*principal(&received_calls(&sandbox, "f")[0].1), "second");
    assert!(
        received_calls(&sandbox, "g")[0].1["event"]
            .get("extensions")
            .is_none_or(|extensions| extensions["eventgateway"].get("authorization").is_none())
    );

    // An authorizer that is named twice is called once.
    authorize(&sandbox, "http.request", "answers");
    sandbox.node.requests.lock().clear();
    assert_eq!(send(&sandbox, Call::post("/", "1")).await.status, 200);
    assert_eq!(called(&sandbox), ["answers", "f"]);
}

/// Time spent in the authorizer counts against the function's deadline, which also limits an authorizer that hangs.
#[tokio::test]
async fn request_deadline_includes_authorizer() {
    let sandbox =
        Sandbox::with(|settings| settings.node.start_timeout = Duration::from_millis(150));
    let mut functions = functions("default");
    let quick = json!({"space": "default", "functionId": "quick", "type": "http", "provider": {"url": "http://a.example/b"}, "limits": {"timeoutMs": 50}});
    functions.push(serde_json::from_value(quick).unwrap());
    let subscription = with_authorizer(legacy("POST", "/", "quick")).1.to_string();
    let subscription = Subscription::parse("default", subscription.as_bytes()).unwrap();
    *sandbox.node.registry.lock() = Arc::new(registry(functions, [subscription]));
    respond(&sandbox, &[("answers", ALLOWED), ("quick", "{}")]);
    assert_eq!(send(&sandbox, Call::post("/", "1")).await.status, 200);
    let begun: Vec<_> = {
        let requests = sandbox.node.requests.lock();
        requests.iter().map(|request| request.begun).collect()
    };
    let [None, Some(_)] = begun[..] else {
        panic!("the function's time counts from the request's begin: {begun:?}");
    };
    sandbox.node.on_invoke(
        async |request: Request| match request.function_id.as_str() {
            "answers" => std::future::pending().await,
            _ => Ok(replied(None, "{}")),
        },
    );
    assert_eq!(send(&sandbox, Call::post("/", "1")).await.status, 403);
    assert_eq!(called(&sandbox), ["answers", "answers", "quick"]);
}
