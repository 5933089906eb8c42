use serde_json::{Value, json};

use crate::testing::{Server, check_ok, parse};

const PATH: &str = "/v1/spaces/default/executions";
const NO_EVENTS: &str = r#"{"events":[]}"#;
const REFUNDED: &str = r#"{"errors":[{"message":"step refund ran after the failure"}]}"#;

fn id(number: u8) -> String {
    format!("01935b9e-7c1a-7000-8000-{number:012}")
}

fn job(number: u8, status: &str) -> Value {
    json!({
        "id": id(number), "space": "default", "functionId": "f", "status": status,
        "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 1, "attempts": [],
    })
}

fn workflow(number: u8, status: &str) -> Value {
    let mut workflow = job(number, status);
    workflow["workflow"] = json!({"name": "order", "isWaiting": status == "running"});
    workflow
}

fn page(executions: &[Value]) -> String {
    json!({"executions": executions, "next": null}).to_string()
}

/// The requests that change something, sorted, since they are concurrent.
fn changes(server: &Server) -> Vec<String> {
    let lines = server.requests().into_iter().map(|sent| sent.line);
    let mut lines: Vec<_> = lines.filter(|line| !line.starts_with("GET")).collect();
    lines.sort();
    lines
}

#[test]
fn named_workflow_is_resumed_with_its_options() {
    let id = id(1);
    for (options, force, latest) in [
        ("", false, false),
        ("--force", true, false),
        ("--latest", false, true),
    ] {
        let server = Server::new(&[("200 OK", &[], "{}")]);
        let outcome = server.run(&format!("execution resume {id} {options}"));
        check_ok(&outcome, &format!("resumed {id}\n"));
        let request = server.request();
        assert_eq!(request.line, format!("POST {PATH}/{id}/resume"));
        let body: Value = serde_json::from_str(&request.body).unwrap();
        assert_eq!(body, json!({"force": force, "latest": latest}));
    }
    let server = Server::new(&[("409 Conflict", &[], REFUNDED)]);
    let outcome = server.run(&format!("execution resume {id}"));
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("step refund ran"), "{outcome:?}");
}

#[test]
fn resume_takes_each_workflow_once_and_goes_on_after_a_refusal() {
    let mut failed: Vec<_> = (1..=30).map(|number| workflow(number, "failed")).collect();
    failed.push(job(31, "failed"));
    let server = Server::new(&[
        ("200 OK", &[], &page(&failed)),
        ("200 OK", &[], &page(&[workflow(7, "expired")])),
        ("409 Conflict", &[], REFUNDED),
        ("200 OK", &[], "{}"),
    ]);
    let outcome = server.run("execution resume --all --function f --latest --json");
    assert_eq!(outcome.code, 1, "{outcome:?}");
    let report: Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(report["resumed"].as_array().unwrap().len(), 29);
    let reason = &report["refused"][0]["message"];
    assert_eq!(reason, "step refund ran after the failure");
    for text in ["jobs skipped: 1", "1 of 30 could not be resumed"] {
        assert!(outcome.err.contains(text), "{outcome:?}");
    }
    let expected = (1..=30).map(|number| format!("POST {PATH}/{}/resume", id(number)));
    assert_eq!(changes(&server), expected.collect::<Vec<_>>());
}

#[test]
fn workflow_that_its_caller_has_resumed_is_no_failure() {
    let server = Server::new(&[
        ("200 OK", &[], &page(&[workflow(1, "failed")])),
        ("409 Conflict", &[], "{}"),
        ("200 OK", &[], &workflow(1, "running").to_string()),
    ]);
    let outcome = server.run("execution resume --all --status failed");
    check_ok(&outcome, "resumed: 0\n");
    assert_eq!(outcome.err, "already resumed: 1\n");
}

#[test]
fn pending_move_is_neither_resumed_nor_an_end() {
    let id = id(1);
    let mut moving = workflow(1, "failed");
    let server = Server::new(&[
        ("200 OK", &[], &page(std::slice::from_ref(&moving))),
        ("202 Accepted", &[], "{}"),
    ]);
    let outcome = server.run("execution resume --all --status failed --latest");
    let expected = "resumed: 0\nwaiting for the check of the live code: 1\n";
    check_ok(&outcome, expected);
    let outcome = server.run(&format!("execution resume {id} --latest"));
    assert!(outcome.out.contains("waits for the check"), "{outcome:?}");

    moving["workflow"]["isMoving"] = json!(true);
    let mut succeeded = workflow(1, "succeeded");
    succeeded["result"] = json!({"status": 200, "bytes": 1, "value": 7});
    let server = Server::new(&[
        ("200 OK", &[], &moving.to_string()),
        ("200 OK", &[], &succeeded.to_string()),
    ]);
    check_ok(&server.run(&format!("execution wait {id}")), "7\n");
}

#[test]
fn cancel_by_filter_needs_confirmation() {
    let jobs = page(&[job(1, "queued")]);
    let jobs = ("200 OK", &[][..], jobs.as_str());
    let server = Server::new(&[jobs, jobs, jobs, ("200 OK", &[], NO_EVENTS)]);
    let outcome = server.run("execution cancel --all");
    assert_eq!((outcome.code, changes(&server).len()), (1, 0));
    for text in ["selects 1 in space default", "--yes"] {
        assert!(outcome.err.contains(text), "{outcome:?}");
    }
}

#[test]
fn execution_that_ends_before_its_cancellation_is_no_failure() {
    let server = Server::new(&[
        ("200 OK", &[], &page(&[job(2, "queued"), job(1, "queued")])),
        ("200 OK", &[], NO_EVENTS),
        ("409 Conflict", &[], "{}"),
        ("200 OK", &[], "{}"),
    ]);
    let outcome = server.run("execution cancel --all --status queued --yes");
    check_ok(&outcome, "cancelled: 1\n");
    assert!(
        outcome
            .err
            .starts_with("executions to cancel in space default: "),
        "{outcome:?}"
    );
    assert!(outcome.err.ends_with("already ended: 1\n"), "{outcome:?}");
    let expected = [1, 2].map(|number| format!("DELETE {PATH}/{}", id(number)));
    assert_eq!(changes(&server), expected);
}

#[test]
fn dry_run_lists_the_selection_and_changes_nothing() {
    let failed = page(&[workflow(2, "failed"), job(1, "failed")]);
    let running = page(&[workflow(2, "running"), job(1, "running")]);
    for (command, listed, selected) in [
        ("retry", &failed, 1),
        ("resume", &failed, 2),
        ("resume --latest --status waiting", &running, 2),
        ("cancel --yes --status waiting", &running, 2),
    ] {
        let server = Server::new(&[("200 OK", &[], listed.as_str())]);
        let outcome = server.run(&format!("execution {command} --all --dry-run"));
        let rows: Vec<_> = outcome.out.lines().skip(1).collect();
        assert_eq!((outcome.code, rows.len()), (0, 1), "{outcome:?}");
        assert!(rows[0].starts_with(&id(selected)), "{outcome:?}");
        assert!(outcome.err.ends_with("ed: 1\n"), "{outcome:?}");
        assert!(changes(&server).is_empty(), "{command}");
    }
}

#[test]
fn group_is_checked_and_sent_to_the_node() {
    let server = Server::new(&[("200 OK", &[], &page(&[]))]);
    server.run("execution list --group a&b");
    assert!(server.requests()[0].line.ends_with("&group=a%26b"));
    assert!(
        parse(&format!(
            "execution list --events --group {}",
            "a".repeat(129)
        ))
        .is_ok()
    );
    for command in ["execution list", "emit a"] {
        assert!(parse(&format!("{command} --group=")).is_err(), "{command}");
    }
}

#[test]
fn unclear_selection_sends_nothing() {
    let server = Server::new(&[("200 OK", &[], "{}")]);
    for (command, status) in [
        ("cancel", "failed"),
        ("retry", "succeeded"),
        ("resume", "waiting"),
    ] {
        let outcome = server.run(&format!("execution {command} --all --status {status}"));
        assert_eq!(outcome.code, 64, "{outcome:?}");
        let id = id(1);
        assert!(parse(&format!("execution {command} {id} --dry-run")).is_err());
        for filter in ["--function f", "--group g", "--since 1h", "--dry-run"] {
            let outcome = server.run(&format!("execution {command} {filter}"));
            assert_eq!(outcome.code, 64, "{outcome:?}");
            assert!(outcome.err.contains("needs --all"), "{outcome:?}");
        }
    }
    assert!(server.requests().is_empty());
}

#[test]
fn failed_workflow_points_to_resume() {
    let id = id(1);
    let failed = workflow(1, "failed");
    let server = Server::new(&[("200 OK", &[], &failed.to_string())]);
    let outcome = server.run(&format!("execution wait {id} --space shop"));
    let command = format!("`hearth execution resume {id} --space shop`");
    assert!(outcome.err.contains(&command), "{outcome:?}");

    let server = Server::new(&[("200 OK", &[], &page(&[failed]))]);
    let outcome = server.run("execution retry --all");
    check_ok(&outcome, "retried: 0\n");
    assert!(outcome.err.contains("execution resume"), "{outcome:?}");
}

/// The server ignores the parameter, as version 0.2 does.
#[test]
fn delayed_filter_selects_by_start_time() {
    let mut delayed = job(1, "queued");
    delayed["attemptsMade"] = json!(0);
    delayed["notBeforeMs"] = json!(4_102_444_800_000_u64);
    let server = Server::new(&[("200 OK", &[], &page(&[job(2, "queued"), delayed]))]);
    for command in ["list", "cancel --all --dry-run"] {
        let out = server.run(&format!("execution {command} --delayed")).out;
        assert!(out.contains("delayed until 2100-01-01T00:00:00Z"), "{out}");
        assert_eq!(out.lines().count(), 2, "{out}");
        let out = server
            .run(&format!("execution {command} --delayed=false"))
            .out;
        assert!(out.contains(&id(2)) && !out.contains(&id(1)), "{out}");
    }
    let requests = server.requests();
    assert!(
        requests.iter().all(|sent| sent.line.contains("&delayed=")),
        "{requests:?}"
    );
}
