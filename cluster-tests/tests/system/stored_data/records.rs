//! Checks of records, code, accounts, executions, queued events and dead letters.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use cluster_tests::api::send;
use cluster_tests::stored_data::Expected;
use cluster_tests::{Answer, Node, Reaction, Webhook, eventually, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::WAIT_MAX;
use super::waiting::wait_succeeded;

/// Checks all but the code. The node reaches the test at `test_address`.
pub(super) async fn check_records(
    expected: &Expected,
    node: &Node,
    received: &Path,
    test_address: Ipv4Addr,
) {
    let mut differences = Vec::new();
    for (path, before) in &expected.answers {
        let now = node.config(Method::GET, path, None).await;
        assert_eq!(now.status, 200, "{path}: {now:?}");
        compare(path, before, &now.json(), &mut differences);
    }
    assert!(
        !expected.answers.is_empty() && differences.is_empty(),
        "{differences:#?}"
    );

    credentials_work(node, expected).await;
    functions_run_as_before(node).await;
    waiting_execution_ends_once(node, &expected.waiting).await;
    queued_events_come_once(node, received, &expected.queued).await;
    dead_letter_is_delivered_again(node, &expected.dead_letter, test_address).await;
}

/// Checks that an imported image runs, and a zip package with its layer.
pub(super) async fn stored_code_runs(node: &Node) {
    for (function, result) in [
        ("imported", "image"),
        ("zipped", r#""code, layer""#),
        ("zipped:1", r#""code, layer""#),
    ] {
        let answer = node.invoke(function, json!({})).await;
        assert_eq!(answer.result(), result, "{function}: {answer:?}");
    }
}

/// Records what the old responses contain and the new ones do not. A later release may return more.
fn compare(place: &str, before: &Value, now: &Value, differences: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            for (name, value) in before {
                let now = now.get(name).unwrap_or(&Value::Null);
                compare(&format!("{place} {name}"), value, now, differences);
            }
        }
        (Value::Array(before), Value::Array(now)) if before.len() == now.len() => {
            for (number, (before, now)) in before.iter().zip(now).enumerate() {
                compare(&format!("{place} {number}"), before, now, differences);
            }
        }
        _ if before == now => {}
        _ => differences.push(format!("{place}: {before} before, {now} now")),
    }
}

/// Checks that the password, the session, the API key and the access key are still valid.
///
/// The user has a concurrency limit. A busy node responds with 429 until it has taken its share of that from the store.
async fn credentials_work(node: &Node, expected: &Expected) {
    let user = &expected.user;
    let login = json!({"email": user.email, "password": user.password});
    let login = post(node, "/api/v1/users/login", &login).await;
    assert_eq!(login.status, 201, "{login:?}");
    let refresh = json!({"refreshToken": user.refresh_token});
    let session = post(node, "/api/v1/users/refresh", &refresh).await;
    assert_eq!(session.status, 201, "{session:?}");
    let session = session.json();
    let token = session["token"].as_str().expect("a session has a token");

    for (path, credential, before) in [
        (
            "/api/v1/users/me",
            &*user.api_key,
            json!({"email": user.email}),
        ),
        ("/api/v1/keys", token, user.keys.clone()),
    ] {
        let answer = eventually("the limit admits the user", WAIT_MAX, || async {
            let request = node.client().get(node.functions_url(path));
            let answer = send(request.bearer_auth(credential)).await;
            let answer = answer.expect("the node answers");
            if answer.status == 429 {
                Err(answer.body)
            } else {
                Ok(answer)
            }
        })
        .await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        let mut differences = Vec::new();
        compare(path, &before, &answer.json(), &mut differences);
        assert!(differences.is_empty(), "{differences:#?}");
    }

    let listed = eventually("the access key is accepted", WAIT_MAX, || async {
        list_functions_signed(node, expected)
    })
    .await;
    assert_eq!(
        listed["Functions"][0]["FunctionName"], "parcels",
        "{listed}"
    );
}

/// Calls the Lambda API with the user's access key.
fn list_functions_signed(node: &Node, expected: &Expected) -> Result<Value, String> {
    let user = &expected.user;
    let mut curl = Command::new("curl");
    // The signature includes the time, which must agree with the node's.
    curl.envs(expected.clock_env());
    curl.args(["--silent", "--fail-with-body", "--max-time", "30"])
        .args(["--aws-sigv4", "aws:amz:eu-west-1:lambda", "--user"])
        .arg(format!("{}:{}", user.access_key_id, user.secret_access_key))
        .arg(node.functions_url("/2015-03-31/functions"));
    if let Some(file) = node.ca_file() {
        curl.args(["--noproxy", "*", "--cacert"]).arg(file);
    }
    let signed = curl.output().expect("run curl");
    if signed.status.success() {
        Ok(serde_json::from_slice(&signed.stdout).expect("an answer is JSON"))
    } else {
        Err(format!("{signed:?}"))
    }
}

/// Checks that functions get their secrets, and that versions and aliases call the same code as before.
pub(super) async fn functions_run_as_before(node: &Node) {
    for (function, result) in [
        ("password", json!("hunter2")),
        ("words", json!("two")),
        ("words:1", json!("one")),
        ("words:2", json!("two")),
        ("words:stable", json!("one")),
    ] {
        let answer = node.invoke(function, json!({})).await;
        assert_eq!(answer.result(), result, "{function}");
    }
    let answer = node.http_event(Method::GET, "/typed/words").await;
    assert_eq!((answer.status, &*answer.body), (200, "two"), "{answer:?}");
}

/// A request with the stored idempotency key finds the same execution, so the function does not run twice.
async fn waiting_execution_ends_once(node: &Node, (key, execution): &(String, String)) {
    wait_succeeded(node, execution).await;
    let body = json!({"function_name": "collect", "payload": {"order": 9}, "async": true});
    let request = node.request(Method::POST, &node.functions_url("/invoke"));
    let request = request.header("idempotency-key", key).json(&body);
    let again = send(request).await.expect("the node answers");
    assert_eq!(again.status, 202, "{again:?}");
    assert_eq!(again.json()["execution"], **execution, "{again:?}");
}

async fn queued_events_come_once(node: &Node, received: &Path, queued: &[Value]) {
    // The backlog does not include running deliveries.
    until("all events came, and none is queued", WAIT_MAX, || async {
        let backlog = node.metric("gateway_events_backlog", "").await;
        read_events(received).is_some_and(|events| events.len() >= queued.len()) && backlog == 0.0
    })
    .await;
    let events = read_events(received).expect("an event is JSON");
    let mut places = BTreeSet::new();
    for event in queued {
        let is_equal = |actual: &&Value| {
            let mut differences = Vec::new();
            compare("", event, actual, &mut differences);
            differences.is_empty()
        };
        let place = events.iter().position(|actual| is_equal(&actual));
        places.insert(place.unwrap_or_else(|| panic!("{event} is missing: {events:#?}")));
    }
    assert_eq!(
        (places.len(), events.len()),
        (queued.len(), queued.len()),
        "{events:#?}"
    );
}

/// The events that the function has written; `None` while it writes one.
fn read_events(received: &Path) -> Option<Vec<Value>> {
    let files = std::fs::read_dir(received).expect("read the directory");
    let events = files.map(|file| {
        let path = file.expect("read the directory").path();
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()
    });
    events.collect()
}

async fn dead_letter_is_delivered_again(node: &Node, id: &str, test_address: Ipv4Addr) {
    let path = format!("/v1/dead-letters/{id}");
    let letter = node.config(Method::GET, &path, None).await.json();
    let event = letter["eventId"]
        .as_str()
        .expect("a dead letter has an event");
    let hook = Webhook::start_on(test_address, Reaction::Answer("")).await;
    node.update(&json!({"functionId": "orders", "type": "http", "provider": {"url": hook.url()}}))
        .await;
    let redriven = node
        .config(Method::POST, &format!("{path}/redrive"), None)
        .await;
    assert_eq!(redriven.status, 204, "{redriven:?}");
    until("it is delivered", WAIT_MAX, || async { hook.has(event) }).await;
}

pub(super) async fn post(node: &Node, path: &str, body: &Value) -> Answer {
    let request = node.client().post(node.functions_url(path)).json(body);
    send(request).await.expect("the node answers")
}
