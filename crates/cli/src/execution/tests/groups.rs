use serde_json::{Value, json};

use super::{ID, execution};
use crate::testing::{Server, check_ok};

const PATH: &str = "/v1/spaces/default/groups";

fn events(next: Option<&str>) -> String {
    let event = json!({
        "id": "f:0a:1b", "functionId": "f", "group": "a\u{1b}b", "eventId": "e1", "eventType": "placed", "acceptedAtMs": 0,
    });
    json!({"events": [event], "next": next}).to_string()
}

fn one_job() -> String {
    let job = execution("queued", r#","group":"a""#);
    format!(r#"{{"executions":[{job}],"next":null}}"#)
}

#[test]
fn events_are_listed_across_an_empty_page() {
    let server = Server::new(&[
        ("200 OK", &[], r#"{"events":[],"next":"f:0a:!"}"#),
        ("200 OK", &[], &events(None)),
    ]);
    let outcome = server.run("execution list --events --function f");
    let row: Vec<_> = outcome
        .out
        .lines()
        .nth(1)
        .unwrap()
        .split_whitespace()
        .collect();
    assert_eq!(
        row.join(" "),
        "f a b placed e1 1970-01-01T00:00:00Z - f:0a:1b -"
    );
    let expected = format!("GET {PATH}/events?limit=100&function=f&after=f%3A0a%3A%21");
    assert_eq!(server.requests()[1].line, expected);
}

#[test]
fn list_of_executions_mentions_waiting_events() {
    let server = Server::new(&[("200 OK", &[], &one_job()), ("200 OK", &[], &events(None))]);
    let outcome = server.run("execution list");
    assert!(outcome.err.contains("--events"), "{outcome:?}");
}

#[test]
fn event_is_cancelled_by_its_id() {
    let server = Server::new(&[("200 OK", &[], "{}")]);
    check_ok(
        &server.run("execution cancel f:0a:1b"),
        "cancelled f:0a:1b\n",
    );
    let line = server.request().line.replace("%3A", ":");
    assert_eq!(line, format!("DELETE {PATH}/events/f:0a:1b"));
}

#[test]
fn event_in_backoff_is_retried_by_its_id_or_with_all() {
    let mut listed: Value = serde_json::from_str(&events(None)).unwrap();
    let waiting = listed["events"][0].clone();
    listed["events"][0]["startedAtMs"] = json!(1);
    listed["events"].as_array_mut().unwrap().push(waiting);
    let named = Server::new(&[("200 OK", &[], "{}")]);
    let all = Server::new(&[
        ("200 OK", &[], r#"{"executions":[],"next":null}"#),
        ("200 OK", &[], &listed.to_string()),
        ("200 OK", &[], "{}"),
    ]);
    for (server, arguments, requests) in [(named, "f:0a:1b", 1), (all, "--all --status queued", 3)]
    {
        let outcome = server.run(&format!("execution retry {arguments}"));
        check_ok(&outcome, "retried: 0\nretried events: 1\n");
        let sent = server.requests();
        assert_eq!(sent.len(), requests);
        let line = sent[requests - 1].line.replace("%3A", ":");
        assert_eq!(line, format!("POST {PATH}/events/f:0a:1b/retry"));
    }
}

#[test]
fn dry_run_of_retry_counts_events() {
    let mut listed: Value = serde_json::from_str(&events(None)).unwrap();
    listed["events"][0]["startedAtMs"] = json!(1);
    let server = Server::new(&[
        ("200 OK", &[], r#"{"executions":[],"next":null}"#),
        ("200 OK", &[], &listed.to_string()),
    ]);
    let outcome = server.run("execution retry --all --status queued --dry-run");
    assert_eq!((outcome.code, server.requests().len()), (0, 2));
    let summary = "would be retried: 0 executions and 1 event\n";
    assert!(outcome.err.ends_with(summary), "{outcome:?}");
}

#[test]
fn events_alone_need_confirmation() {
    let server = Server::new(&[("200 OK", &[], &events(None))]);
    let outcome = server.run("execution cancel --all --events");
    assert_eq!((outcome.code, server.requests().len()), (1, 1));
    assert!(outcome.err.contains("and 1 event"), "{outcome:?}");
}

#[test]
fn groups_are_cancelled_by_the_node_until_nothing_remains() {
    let server = Server::new(&[
        ("200 OK", &[], &one_job()),
        ("200 OK", &[], &events(None)),
        (
            "200 OK",
            &[],
            &json!({"executions": [ID], "events": 1, "next": "n"}).to_string(),
        ),
        ("200 OK", &[], r#"{"executions":[],"events":2}"#),
    ]);
    let outcome = server.run("execution cancel --all --group a --status queued --yes");
    check_ok(&outcome, "cancelled: 1\ncancelled events: 3\n");
    let requests = server.requests();
    assert_eq!(requests.len(), 4);
    assert_eq!(requests[3].line, format!("POST {PATH}/cancel"));
    let body: Value = serde_json::from_str(&requests[3].body).unwrap();
    assert_eq!(
        body,
        json!({"group": "a", "eventsOnly": false, "keepRunning": true, "after": "n"})
    );
}

#[test]
fn job_in_backoff_shows_its_next_attempt_and_keeps_its_id() {
    let mut job: Value = serde_json::from_str(&execution("queued", "")).unwrap();
    job["attempts"][0]["error"] =
        json!({"code": "function_failed", "component": "function", "message": "500"});
    job["attempts"][0]["nextAttemptAtMs"] = json!(60_000);
    let server = Server::new(&[("200 OK", &[], &job.to_string())]);
    let outcome = server.run(&format!("execution show {ID}"));
    assert!(
        outcome.out.contains("next attempt: 1970-01-01T00:01:00Z"),
        "{outcome:?}"
    );

    let accepted = json!({"execution": ID, "status": "queued"}).to_string();
    let server = Server::new(&[("202 Accepted", &[], &accepted)]);
    let outcome = server.run(&format!("execution retry {ID}"));
    check_ok(&outcome, &format!("{ID} skips its backoff\nretried: 1\n"));
}
