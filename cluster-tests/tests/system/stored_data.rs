//! This release reads all that nodes of earlier releases stored: records, credentials, executions, queued events, dead letters,
//! zip packages and images.
//!
//! `scripts/stored-data.sh` made `tests/stored_data/` with those releases, and describes how.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::machines::{Site, wait_healthy, wait_survived};
use cluster_tests::stored_data::{
    Backend, Credentials, Expected, FIRST_RELEASE, Fixture, RECEIVED, data_dir, received_dir,
};
use cluster_tests::{Answer, Etcd, Node, Reaction, Sandbox, Webhook, native, until};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_of_the_first_release_opens_whole() {
    check_stored_data(FIRST_RELEASE, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_of_the_first_release_open_whole() {
    check_stored_data(FIRST_RELEASE, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_opens_whole() {
    check_stored_data("497197d", Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_keys_with_code_open_whole() {
    check_stored_data("497197d", Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_folder_with_code_moves_to_etcd_whole() {
    let fixture = Fixture {
        release: "497197d",
        backend: Backend::Embedded,
    };
    let _lock = fixture.lock();
    let cluster = restored_cluster(fixture).await;
    let (node, _etcd) = start_on_etcd(fixture, &cluster).await;
    assert!(node.data_dir().join("store.redb.before-etcd").exists());
    let expected = expected_after_move(fixture);
    check_node(fixture, &expected, &node, &received_dir(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_single_node_grows_to_three_machines_whole() {
    let fixture = Fixture {
        release: "497197d",
        backend: Backend::Embedded,
    };
    let _lock = fixture.lock();
    let site = Site::namespaces(3).set("packages.sweep_interval=1s");
    let [first, second, third] = site.machines();
    let received = site.dir().join(RECEIVED);
    std::fs::create_dir(&received).expect("make a directory");
    fixture.restore_files(&first.data_dir());

    let settings = fixture.settings(site.dir());
    let words: Vec<_> = settings
        .iter()
        .flat_map(|setting| ["--set", setting.as_str()])
        .collect();
    let token = first.init(&words).await;
    first.start().await;
    tokio::join!(second.join(&token), third.join(&token));
    wait_healthy(&[&first, &second, &third]).await;
    let node = third.node();
    let mut expected = expected_after_move(fixture);
    for (path, answer) in &mut expected.answers {
        if path == "/v1/dead-letters" {
            answer["node"] = node.name().into();
        }
    }
    // The wait has written these.
    for machine in [&first, &second, &third] {
        let probe = format!("/v1/spaces/default/secrets/probe-{}", machine.name());
        assert!(node.config(Method::DELETE, &probe, None).await.status < 300);
    }
    check_records(&expected, &node, &received, site.test_address()).await;

    // Every node copies the two zip archives, but only one more the configuration and the layer of the image.
    until("other machines have the code", WAIT_MAX, || async {
        let copies = |kind: &str| [&second, &third].map(|node| count_code(&node.data_dir(), kind));
        copies("archives") == [2, 2] && copies("blobs").iter().any(|count| *count >= 2)
    })
    .await;
    first.destroy().await;
    wait_survived(&[&second, &third]).await;
    stored_code_runs(&node).await;
    functions_run_as_before(&node).await;
}

/// The number of complete files in `packages/archives` or `packages/blobs`.
fn count_code(data_dir: &Path, kind: &str) -> usize {
    let files = data_dir.join("packages").join(kind).read_dir();
    let names = files
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.file_name());
    names.filter(|name| name.len() == 64).count()
}

fn expected_after_move(fixture: Fixture<'_>) -> Expected {
    let mut expected = fixture.expected();
    for (path, answer) in &mut expected.answers {
        if path.starts_with("/v1/dead-letters") {
            remove_positions(answer);
        }
    }
    expected
}

/// Does what `hearth cluster init` does to the data directory and the settings of a single node, and starts the node.
async fn start_on_etcd(fixture: Fixture<'_>, cluster: &Sandbox) -> (Node, Etcd) {
    let etcd = Etcd::temporary().await;
    std::fs::write(data_dir(cluster).join("move-to-etcd"), "").expect("write the marker");
    let node = fixture.start_node_with(cluster, Some(etcd.url())).await;
    (node, etcd)
}

/// Removes the positions of dead letters, which belong to one queue.
fn remove_positions(answer: &mut Value) {
    match answer {
        Value::Object(fields) => {
            fields.remove("position");
            fields.values_mut().for_each(remove_positions);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_positions),
        _ => {}
    }
}

async fn check_stored_data(release: &str, backend: Backend) {
    let fixture = Fixture { release, backend };
    let _lock = fixture.lock();
    let cluster = restored_cluster(fixture).await;
    let node = fixture.start_node(&cluster).await;
    check_node(fixture, &fixture.expected(), &node, &received_dir(&cluster)).await;
}

/// A cluster with the stored data, and without nodes.
async fn restored_cluster(fixture: Fixture<'_>) -> Sandbox {
    let cluster = fixture.cluster().start().await;
    fixture.restore(&cluster).await;
    // The function `collect` fails until this directory exists.
    std::fs::create_dir(received_dir(&cluster)).expect("make a directory");
    cluster
}

/// Checks that a node has all the stored data.
async fn check_node(fixture: Fixture<'_>, expected: &Expected, node: &Node, received: &Path) {
    check_records(expected, node, received, Ipv4Addr::LOCALHOST).await;
    if fixture.has_code() {
        stored_code_runs(node).await;
        node.kill9();
        native::remove_all(&node.data_dir(), &fixture.cluster_id());
    }
}

/// Checks all but the code. The node reaches the test at `test_address`.
async fn check_records(expected: &Expected, node: &Node, received: &Path, test_address: Ipv4Addr) {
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

    credentials_work(node, &expected.user).await;
    functions_run_as_before(node).await;
    waiting_execution_ends_once(node, &expected.waiting).await;
    queued_events_come_once(node, received, &expected.queued).await;
    dead_letter_is_delivered_again(node, &expected.dead_letter, test_address).await;
}

/// Checks that an imported image runs, and a zip package with its layer.
async fn stored_code_runs(node: &Node) {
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
async fn credentials_work(node: &Node, user: &Credentials) {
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
        let request = node
            .client()
            .get(node.functions_url(path))
            .bearer_auth(credential);
        let answer = send(request).await.expect("the node answers");
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        let mut differences = Vec::new();
        compare(path, &before, &answer.json(), &mut differences);
        assert!(differences.is_empty(), "{differences:#?}");
    }

    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--max-time", "30"])
        .args(["--aws-sigv4", "aws:amz:eu-west-1:lambda", "--user"])
        .arg(format!("{}:{}", user.access_key_id, user.secret_access_key))
        .arg(node.functions_url("/2015-03-31/functions"));
    if let Some(file) = node.ca_file() {
        curl.args(["--noproxy", "*", "--cacert"]).arg(file);
    }
    let signed = curl.output().expect("run curl");
    assert!(signed.status.success(), "{signed:?}");
    let listed: Value = serde_json::from_slice(&signed.stdout).expect("an answer is JSON");
    assert_eq!(
        listed["Functions"][0]["FunctionName"], "parcels",
        "{listed}"
    );
}

/// Checks that functions get their secrets, and that versions and aliases call the same code as before.
async fn functions_run_as_before(node: &Node) {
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

/// Its idempotency key still names it, so that the function does not run a second time.
async fn waiting_execution_ends_once(node: &Node, (key, execution): &(String, String)) {
    let path = format!("/v1/spaces/default/executions/{execution}");
    until("the execution succeeds", WAIT_MAX, || async {
        node.config(Method::GET, &path, None).await.json()["status"] == "succeeded"
    })
    .await;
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

async fn post(node: &Node, path: &str, body: &Value) -> Answer {
    let request = node.client().post(node.functions_url(path)).json(body);
    send(request).await.expect("the node answers")
}
