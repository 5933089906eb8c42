use serde_json::{Value, json};

use crate::testing::{Server, check_ok, parse};

const PATH: &str = "/v1/spaces/default/executions";
const NOT_KEPT: &str = r#"{"errors":[{"message":"its payload is not kept"}]}"#;

fn id(number: u8) -> String {
    format!("01935b9e-7c1a-7000-8000-{number:012}")
}

fn failed(number: u8) -> Value {
    json!({
        "id": id(number), "space": "default", "functionId": "f", "status": "failed",
        "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 1, "attempts": [],
    })
}

fn page(executions: &[Value], next: Option<u8>) -> String {
    json!({"executions": executions, "next": next.map(id)}).to_string()
}

/// A page that is longer than the number of requests in flight.
fn long_page() -> String {
    let executions: Vec<Value> = (1..=30).rev().map(failed).collect();
    page(&executions, None)
}

fn accepted() -> String {
    json!({"execution": id(99), "status": "queued"}).to_string()
}

fn request_lines(server: &Server) -> Vec<String> {
    let requests = server.requests().into_iter();
    requests.map(|sent| sent.line).collect()
}

#[test]
fn named_execution_is_retried_and_the_new_one_is_printed() {
    let server = Server::new(&[("202 Accepted", &[], &accepted())]);
    let old = id(1);
    let new = id(99);
    let expected = format!("{old} is retried as {new}\nretried: 1\n");
    check_ok(&server.run(&format!("execution retry {old}")), &expected);
    assert_eq!(server.request().line, format!("POST {PATH}/{old}/retry"));
    let outcome = server.run(&format!("execution retry {old} --json"));
    let report: Value = serde_json::from_str(&outcome.out).unwrap();
    let retried = json!([{"id": old, "retriedAs": new}]);
    let expected = json!({"retried": retried, "refused": [], "alreadyRetried": 0});
    assert_eq!(report, expected);
}

#[test]
fn refusal_of_a_named_execution_fails_the_command() {
    for status in ["409 Conflict", "404 Not Found"] {
        let server = Server::new(&[(status, &[], NOT_KEPT), ("202 Accepted", &[], &accepted())]);
        let outcome = server.run(&format!("execution retry {} {}", id(1), id(2)));
        assert_eq!(outcome.code, 1, "{outcome:?}");
        assert!(outcome.out.ends_with("retried: 1\n"), "{outcome:?}");
        for text in ["its payload is not kept", "1 of 2 could not be retried"] {
            assert!(outcome.err.contains(text), "{outcome:?}");
        }
    }
}

#[test]
fn all_lists_every_page_first_and_skips_retried_executions() {
    let mut retried = failed(3);
    retried["retriedAs"] = json!(id(4));
    let mut expired = failed(1);
    expired["status"] = json!("expired");
    let server = Server::new(&[
        ("200 OK", &[], &page(&[failed(4), retried], Some(3))),
        ("200 OK", &[], &page(&[failed(2)], None)),
        ("200 OK", &[], &page(&[expired], None)),
        ("202 Accepted", &[], &accepted()),
    ]);
    let outcome = server.run("execution retry --all --function f");
    check_ok(&outcome, "retried: 3\n");
    assert_eq!(outcome.err, "already retried: 1\n");
    let mut lines = request_lines(&server);
    // The retries are concurrent.
    lines[3..].sort();
    let list = format!("GET {PATH}?limit=500&function=f");
    let expected = [
        format!("{list}&status=failed"),
        format!("{list}&status=failed&after={}", id(3)),
        format!("{list}&status=expired"),
        format!("POST {PATH}/{}/retry", id(1)),
        format!("POST {PATH}/{}/retry", id(2)),
        format!("POST {PATH}/{}/retry", id(4)),
    ];
    assert_eq!(lines, expected);
}

#[test]
fn all_goes_on_after_a_refusal_and_then_fails() {
    let server = Server::new(&[
        ("200 OK", &[], &long_page()),
        ("409 Conflict", &[], NOT_KEPT),
        ("202 Accepted", &[], &accepted()),
    ]);
    let outcome = server.run("execution retry --all --status failed --since 1h");
    assert_eq!((outcome.code, &*outcome.out), (1, "retried: 29\n"));
    let end = ": its payload is not kept\nrefused: 1\n";
    assert!(outcome.err.contains(end), "{outcome:?}");
    let lines = request_lines(&server);
    assert!(lines[0].contains("&status=failed&since="), "{lines:?}");
}

#[test]
fn full_queue_stops_the_command_after_one_report() {
    let full = r#"{"errors":[{"message":"the queue has no room"}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], &long_page()),
        ("202 Accepted", &[], &accepted()),
        ("503 Service Unavailable", &[], full),
    ]);
    let outcome = server.run("execution retry --all --status failed --json");
    assert_eq!(outcome.code, 1, "{outcome:?}");
    let report: Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(report["retried"].as_array().unwrap().len(), 1);
    for text in ["the queue has no room", "29 of 30 left"] {
        assert!(outcome.err.contains(text), "{outcome:?}");
    }
    let sent = server.requests().len() - 1;
    assert!(sent < 30, "{sent} were sent");
}

#[test]
fn store_timeout_does_not_stop_the_command() {
    let server = Server::new(&[
        ("200 OK", &[], &long_page()),
        (
            "503 Service Unavailable",
            &["x-hearth-error: store_unavailable;store"],
            r#"{"errors":[{"message":"etcd did not respond"}]}"#,
        ),
        ("202 Accepted", &[], &accepted()),
    ]);
    let outcome = server.run("execution retry --all --status failed");
    check_ok(&outcome, "retried: 30\n");
}

#[test]
fn unclear_selection_is_refused() {
    let id = id(1);
    for arguments in [
        String::new(),
        format!("{id} --all"),
        format!("{id} --function f"),
        format!("{id} --status failed"),
        format!("{id} --since 1h"),
    ] {
        let parsed = parse(&format!("execution retry {arguments}"));
        assert!(parsed.is_err(), "{arguments}");
    }
}

#[test]
fn earlier_retry_that_failed_is_not_reported_as_a_new_run() {
    let earlier = json!({"execution": id(99), "status": "failed"}).to_string();
    let server = Server::new(&[("202 Accepted", &[], &earlier)]);
    let outcome = server.run(&format!("execution retry {}", id(1)));
    assert_eq!(outcome.out, "retried: 0\n");
    assert!(outcome.err.contains("retry that one"), "{}", outcome.err);
}

#[test]
fn repeated_retry_is_not_reported_as_a_new_run() {
    let earlier = json!({"execution": id(99), "status": "succeeded", "alreadyRetried": true});
    let server = Server::new(&[("202 Accepted", &[], &earlier.to_string())]);
    let outcome = server.run(&format!("execution retry {}", id(1)));
    check_ok(&outcome, "retried: 0\n");
    assert_eq!(outcome.err, "already retried: 1\n");
}

#[test]
fn all_fails_for_an_unknown_function() {
    let unknown = r#"{"errors":[{"message":"function typo is not registered"}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], &page(&[], None)),
        ("404 Not Found", &[], unknown),
    ]);
    let outcome = server.run("execution retry --all --status failed --function typo");
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert!(
        outcome.err.contains("typo is not registered"),
        "{outcome:?}"
    );
}

#[test]
fn retry_that_is_not_permitted_gives_no_advice_to_repeat_it() {
    let body = r#"{"errors":[{"message":"this needs the scope write"}]}"#;
    let server = Server::new(&[("403 Forbidden", &[], body)]);
    let outcome = server.run(&format!("execution retry {}", id(1)));
    assert!(outcome.err.contains("scope write"), "{outcome:?}");
    assert!(!outcome.err.contains("repeat the command"), "{outcome:?}");
}
