//! Schedules over the config API.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::executions::register_functions;
use crate::support::{Answer, Call, Sandbox, eventually};

const SCHEDULES: &str = "/v1/spaces/default/schedules";

async fn sandbox() -> Sandbox {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    sandbox.register("g").await;
    sandbox
}

async fn post(sandbox: &Sandbox, body: &Value) -> Answer {
    let call = Call::post(SCHEDULES, body.to_string());
    sandbox.admin(call).await
}

fn is_error(answer: &Answer, status: u16, message: &str) {
    let expected = json!({ "errors": [{ "message": message }] }).to_string() + "\n";
    assert_eq!((answer.status, answer.text()), (status, expected.as_str()));
    answer.has_common_headers();
}

/// The record without the field that depends on the clock.
fn record(answer: &Answer) -> Value {
    let mut record: Value = serde_json::from_str(answer.text()).unwrap();
    record.as_object_mut().unwrap().remove("next");
    record
}

#[tokio::test]
async fn a_schedule_is_created_read_listed_updated_and_deleted() {
    let sandbox = sandbox().await;
    let none = "{\"schedules\":[]}\n";
    assert_eq!(sandbox.admin(Call::get(SCHEDULES)).await.text(), none);
    let sent = json!({
        "scheduleId": "nightly", "cron": "0 3 * * *", "timeZone": "Europe/Berlin", "eventType": "report.due",
        "data": {"n": 1}, "missed": "once", "metadata": {"team": "a"},
    });
    let created = post(&sandbox, &sent).await;
    assert_eq!(created.status, 201, "{}", created.text());
    created.has_common_headers();
    let expected = json!({
        "space": "default", "scheduleId": "nightly", "cron": "0 3 * * *", "timeZone": "Europe/Berlin",
        "eventType": "report.due", "data": {"n": 1}, "missed": "once", "enabled": true, "metadata": {"team": "a"},
    });
    assert_eq!(record(&created), expected);
    let next: Value = serde_json::from_str(created.text()).unwrap();
    let next = next["next"].as_str().unwrap().to_owned();
    assert!(
        next.ends_with("T01:00:00.000Z") || next.ends_with("T02:00:00.000Z"),
        "{next}"
    );

    let path = format!("{SCHEDULES}/nightly");
    let read = sandbox.admin(Call::get(&path)).await;
    assert_eq!((read.status, read.text()), (200, created.text()));
    assert_eq!(read.header("etag"), created.header("etag"));
    is_error(
        &post(&sandbox, &sent).await,
        409,
        "Schedule \"nightly\" already exists.",
    );

    post(
        &sandbox,
        &json!({"scheduleId": "poll", "every": "30s", "functionId": "f"}),
    )
    .await;
    let list = sandbox.admin(Call::get(SCHEDULES)).await;
    let list: Value = serde_json::from_str(list.text()).unwrap();
    let ids: Vec<_> = list["schedules"]
        .as_array()
        .unwrap()
        .iter()
        .map(|schedule| &schedule["scheduleId"])
        .collect();
    assert_eq!(ids, ["nightly", "poll"]);
    let filtered = sandbox
        .admin(Call::get(&format!("{SCHEDULES}?metadata.team=a")))
        .await;
    let filtered: Value = serde_json::from_str(filtered.text()).unwrap();
    assert_eq!(filtered["schedules"].as_array().unwrap().len(), 1);

    // A record that was read can be sent back. The ID comes from the URL.
    let tag = read.header("etag").unwrap().to_owned();
    let put = |body: &str| Call::new("PUT", &path).body(body);
    let updated = sandbox
        .admin(put(read.text()).header("if-match", &tag))
        .await;
    assert_eq!((updated.status, record(&updated)), (200, expected));
    let stale = sandbox
        .admin(put(read.text()).header("if-match", &tag))
        .await;
    is_error(&stale, 412, "Schedule \"nightly\" changed meanwhile.");
    let off = sandbox
        .admin(put(r#"{"every":"1h","functionId":"g","enabled":false}"#))
        .await;
    let expected = json!({"space": "default", "scheduleId": "nightly", "every": "1h", "functionId": "g", "missed": "once", "enabled": false});
    assert_eq!(
        (
            off.status,
            serde_json::from_str::<Value>(off.text()).unwrap()
        ),
        (200, expected)
    );

    let deleted = sandbox.admin(Call::new("DELETE", &path)).await;
    assert_eq!((deleted.status, deleted.body.len()), (204, 0));
    for call in [
        Call::get(&path),
        Call::new("DELETE", &path),
        put(r#"{"every":"1h","functionId":"g"}"#),
    ] {
        is_error(
            &sandbox.admin(call).await,
            404,
            "Schedule \"nightly\" not found.",
        );
    }
}

#[tokio::test]
async fn invalid_schedule_is_refused_and_not_stored() {
    let sandbox = sandbox().await;
    for (body, expected) in [
        (
            json!({"scheduleId": "a", "every": "1s"}),
            "eventType is missing, expected the type of the event to emit, unless functionId names a function to call",
        ),
        (
            json!({"scheduleId": "a", "every": "10ms", "functionId": "f"}),
            "every is \"10ms\", expected whole seconds, 1s to 366days, such as 30s or 1h 30m",
        ),
        (
            json!({"scheduleId": "a", "cron": "0 3 * * *", "timeZone": "Berlin", "functionId": "f"}),
            "timeZone is \"Berlin\", expected an IANA name such as Europe/Berlin",
        ),
        (
            json!({"scheduleId": "a", "cron": "0 0 31 2 *", "functionId": "f"}),
            "cron is \"0 0 31 2 *\", expected an expression that matches a future time",
        ),
        (
            json!({"scheduleId": "a", "every": "1s", "functionId": "f", "data": "x".repeat(70_000)}),
            "data has 70002 bytes, expected at most 65536 (schedules.data_max)",
        ),
    ] {
        let answer = post(&sandbox, &body).await;
        let expected = format!("Schedule doesn't validate. Validation error: {expected}");
        is_error(&answer, 400, &expected);
    }
    let missing = json!({"scheduleId": "a", "every": "1s", "functionId": "missing"});
    is_error(
        &post(&sandbox, &missing).await,
        400,
        "Function \"missing\" not found.",
    );
    assert_eq!(
        sandbox.admin(Call::get(SCHEDULES)).await.text(),
        "{\"schedules\":[]}\n"
    );
    let broken = sandbox.admin(Call::post(SCHEDULES, "{")).await;
    assert_eq!(broken.status, 400);
    let method = sandbox.admin(Call::new("PATCH", SCHEDULES)).await;
    assert_eq!(method.status, 405);

    sandbox.node.store.is_down.store(true, Ordering::SeqCst);
    let unavailable = post(
        &sandbox,
        &json!({"scheduleId": "a", "every": "1s", "functionId": "f"}),
    )
    .await;
    assert_eq!(unavailable.status, 503, "{}", unavailable.text());
}

/// A function can be deleted when no schedule is for it any more.
#[tokio::test]
async fn concurrent_schedule_create_and_function_delete_exclude_each_other() {
    let sandbox = sandbox().await;
    post(
        &sandbox,
        &json!({"scheduleId": "a", "every": "1h", "functionId": "f"}),
    )
    .await;
    let delete = |id: &str| Call::new("DELETE", &format!("/v1/spaces/default/functions/{id}"));
    let in_use = "Function cannot be deleted because schedule a uses it.";
    is_error(&sandbox.admin(delete("f")).await, 400, in_use);
    let path = format!("{SCHEDULES}/a");
    let moved = Call::new("PUT", &path).body(r#"{"every":"1h","functionId":"g"}"#);
    assert_eq!(sandbox.admin(moved).await.status, 200);
    assert_eq!(sandbox.admin(delete("f")).await.status, 204);
    let in_use = "Function cannot be deleted because schedule a uses it.";
    is_error(&sandbox.admin(delete("g")).await, 400, in_use);
    assert_eq!(sandbox.admin(Call::new("DELETE", &path)).await.status, 204);
    assert_eq!(sandbox.admin(delete("g")).await.status, 204);
}

async fn run_now(sandbox: &Sandbox, id: &str, key: &str) -> Answer {
    let call = Call::post(&format!("{SCHEDULES}/{id}/run"), "");
    sandbox.admin(call.header("idempotency-key", key)).await
}

#[tokio::test]
async fn manual_run_happens_once_per_key_and_leaves_the_schedule_alone() {
    let sandbox = sandbox().await;
    register_functions(&sandbox);
    let sent = json!({"scheduleId": "a", "cron": "0 3 1 1 *", "functionId": "f", "data": 7, "enabled": false});
    let created = post(&sandbox, &sent).await;
    let (first, concurrent) =
        tokio::join!(run_now(&sandbox, "a", "k"), run_now(&sandbox, "a", "k"));
    assert_eq!((first.status, concurrent.status), (202, 202), "{first:?}");
    let [first, concurrent] = [first.json(), concurrent.json()];
    assert_eq!(first["eventId"], concurrent["eventId"]);
    assert_ne!(first["alreadyStarted"], concurrent["alreadyStarted"]);
    eventually("the function is called", || sandbox.node.calls() == 1).await;
    assert_eq!(
        run_now(&sandbox, "a", "k").await.json()["alreadyStarted"],
        true
    );

    let without_key = Call::post(&format!("{SCHEDULES}/a/run"), "");
    let second = sandbox.admin(without_key).await.json();
    assert_ne!(first["eventId"], second["eventId"]);
    eventually("the function is called again", || sandbox.node.calls() == 2).await;
    let requests = sandbox.node.requests.lock().clone();
    for (request, run) in requests.iter().zip([first, second]) {
        let event: Value = serde_json::from_slice(&request.payload).unwrap();
        assert_eq!((&event["id"], &event["data"]), (&run["eventId"], &json!(7)));
    }
    let read = sandbox.admin(Call::get(&format!("{SCHEDULES}/a"))).await;
    assert_eq!(read.text(), created.text());
}

#[tokio::test]
async fn manual_run_is_rejected_if_it_would_overlap_or_reach_nobody() {
    let sandbox = sandbox().await;
    register_functions(&sandbox);
    sandbox.node.on_invoke(|_| std::future::pending());
    for sent in [
        json!({"scheduleId": "a", "every": "1h", "functionId": "f", "overlap": "skip"}),
        json!({"scheduleId": "b", "every": "1h", "eventType": "tick"}),
    ] {
        assert_eq!(post(&sandbox, &sent).await.status, 201);
    }
    for (id, key, status, expected) in [
        ("a", "first", 202, r#""alreadyStarted":false"#),
        ("a", "second", 409, "its previous run has not finished"),
        // A rejected request does not use up its key.
        ("a", "second", 409, "its previous run has not finished"),
        ("a", "first", 202, r#""alreadyStarted":true"#),
        (
            "b",
            "first",
            409,
            "no function subscribes to its event tick",
        ),
        ("c", "first", 404, "not found"),
    ] {
        let answer = run_now(&sandbox, id, key).await;
        assert_eq!(answer.status, status, "{id} {key}: {answer:?}");
        assert!(answer.text().contains(expected), "{id} {key}: {answer:?}");
    }
}
