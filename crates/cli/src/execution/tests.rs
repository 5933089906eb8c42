use crate::testing::{Server, check_ok, parse};

mod filters;
mod groups;
mod results;
mod workflows;

const ID: &str = "01935b9e-7c1a-7000-8000-000000000001";

fn execution(status: &str, more: &str) -> String {
    format!(
        r#"{{"id":"{ID}","space":"default","functionId":"f","status":"{status}","acceptedAtMs":0,"acceptedBy":"n1","attemptsMade":2,"attempts":[{{"node":"n2","startedAtMs":1}}]{more}}}"#
    )
}

fn failed() -> String {
    let error =
        r#","error":{"code":"function_failed","component":"function","message":"exit code 1"}"#;
    execution("failed", error)
}

fn succeeded() -> String {
    let result = r#","result":{"status":200,"bytes":3,"value":"six"},"logs":"/x""#;
    execution("succeeded", result)
}

#[test]
fn an_invocation_is_queued_and_its_execution_named() {
    let accepted = format!(r#"{{"execution":"{ID}","status":"queued"}}"#);
    let server = Server::new(&[("202 Accepted", &[], &accepted)]);
    let line = "function invoke f --async --idempotency-key a␣b --delay 90s --callback http://h/";
    check_ok(&server.run(line), &format!("{ID}\n"));
    let request = server.request();
    assert_eq!(request.header("idempotency-key"), Some("a b"));
    let body = r#"{"function_name":"f","payload":null,"space":"default","async":true,"delay_seconds":90.0,"callback":"http://h/"}"#;
    assert_eq!(request.body, body);
    for line in ["--delay 1s", "--idempotency-key k", "--callback http://h/"] {
        let parsed = parse(&format!("function invoke f {line}"));
        assert!(parsed.is_err(), "{line} is of queued invocations");
    }
}

#[test]
fn wait_lets_the_node_wait_and_prints_the_result() {
    let running = execution("running", "");
    let succeeded = succeeded();
    let server = Server::new(&[("200 OK", &[], &running), ("200 OK", &[], &succeeded)]);
    check_ok(&server.run(&format!("execution wait {ID}")), "six\n");
    let lines = server.requests().into_iter().map(|sent| sent.line);
    let expected =
        [0, 30_000].map(|millis| format!("GET /v1/spaces/default/executions/{ID}?wait={millis}ms"));
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    let server = Server::new(&[("200 OK", &[], &failed())]);
    let outcome = server.run(&format!("execution wait {ID}"));
    let told = format!("hearth: execution {ID} is failed: exit code 1 (function_failed)\n");
    assert_eq!((outcome.code, outcome.err), (1, told));
    let server = Server::new(&[("200 OK", &[], &running)]);
    let outcome = server.run(&format!("execution wait {ID} --within 60ms"));
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("is still running"), "{}", outcome.err);
}

#[test]
fn wait_outlasts_an_outage_but_not_a_refusal() {
    let running = execution("running", "");
    let succeeded = succeeded();
    for (status, code) in [("503 Service Unavailable", 0), ("404 Not Found", 1)] {
        let server = Server::new(&[
            ("200 OK", &[], &running),
            (status, &[], "{}"),
            ("200 OK", &[], &succeeded),
        ]);
        let outcome = server.run(&format!("execution wait {ID}"));
        assert_eq!(outcome.code, code, "{outcome:?}");
    }
}

#[test]
fn unknown_execution_has_a_hint_at_its_space() {
    for command in ["show", "logs", "get", "stop", "wait", "resume", "complete"] {
        let server = Server::new(&[("404 Not Found", &[], "{}")]);
        let outcome = server.run(&format!("execution {command} {ID}"));
        assert_eq!(outcome.code, 1, "{outcome:?}");
        assert!(outcome.err.contains("add --space"), "{outcome:?}");
    }
}

#[test]
fn empty_list_says_that_it_is_filtered() {
    let server = Server::new(&[("200 OK", &[], r#"{"executions":[],"next":null}"#)]);
    let outcome = server.run("execution list --function ordr");
    assert!(outcome.err.contains("match the filters"), "{outcome:?}");
}

#[test]
fn executions_are_listed_page_by_page_up_to_the_limit() {
    let page = |status: &str, next: &str| {
        let one = execution(status, "");
        format!(r#"{{"executions":[{one}],"next":{next}}}"#)
    };
    let first = page("queued", &format!("\"{ID}\""));
    let last = page("failed", "null");
    let server = Server::new(&[("200 OK", &[], &first), ("200 OK", &[], &last)]);
    let outcome = server.run("execution list --function f --status failed --limit 3");
    let rows: Vec<_> = outcome.out.lines().skip(1).collect();
    assert_eq!(rows.len(), 2, "{outcome:?}");
    let cells: Vec<_> = rows[0].split_whitespace().collect();
    let expected = [
        ID,
        "f",
        "queued",
        "1970-01-01T00:00:00Z",
        "2",
        "n2",
        "-",
        "-",
    ];
    assert_eq!(cells, expected);
    let lines = server.requests().into_iter().map(|sent| sent.line);
    let path = "GET /v1/spaces/default/executions";
    let expected = [
        format!("{path}?limit=3&function=f&status=failed"),
        format!("{path}?limit=2&function=f&status=failed&after={ID}"),
    ];
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    assert!(parse("execution list --status done").is_err());
}

#[test]
fn get_prints_the_payload_and_the_retries() {
    let more = format!(
        r#","retryOf":"{ID}","retriedAs":"{ID}","payload":{{"bytes":20,"value":12345678901234567890}}"#
    );
    let body = execution("failed", &more);
    let server = Server::new(&[("200 OK", &[], &body)]);
    let outcome = server.run(&format!("execution get {ID}"));
    check_ok(&outcome, &format!("{body}\n"));
}

#[test]
fn show_prints_progress_attempts_and_phases() {
    let body = execution(
        "running",
        r#","progress":{"done":12,"id":12345678901234567890}"#,
    );
    let body = body.replace(
        r#""startedAtMs":1"#,
        r#""startedAtMs":1,"start":"cold","phases":{"queue":1500,"run":20000}"#,
    );
    let server = Server::new(&[("200 OK", &[], &body)]);
    let outcome = server.run(&format!("execution show {ID}"));
    let printed = Vec::from_iter(outcome.out.split_whitespace()).join(" ");
    for expected in [
        r#"progress: {"done":12,"id":12345678901234567890}"#,
        "2 via n2 1970-01-01T00:00:00Z - cold queue 1.5ms, run 20.0ms -",
    ] {
        assert!(printed.contains(expected), "{expected}: {outcome:?}");
    }
}

#[test]
fn show_names_the_earlier_and_the_later_retry() {
    let more = format!(r#","retryOf":"{ID}","retriedAs":"{ID}""#);
    let server = Server::new(&[("200 OK", &[], &execution("failed", &more))]);
    let outcome = server.run(&format!("execution show {ID}"));
    let expected = format!("retry of: {ID}\nretried as: {ID}\n");
    assert!(outcome.out.contains(&expected), "{outcome:?}");
}

#[test]
fn cancel_does_not_claim_the_end_of_a_job_that_still_runs() {
    let cancelling = execution("running", r#","cancelRequestedAtMs":5"#);
    let server = Server::new(&[("200 OK", &[], &cancelling)]);
    let outcome = server.run(&format!("execution cancel {ID}"));
    check_ok(&outcome, &format!("cancelling {ID}\n"));
    assert!(outcome.err.contains("still running"), "{outcome:?}");
}

#[test]
fn an_execution_is_cancelled_by_its_id() {
    let cancelled = execution("cancelled", "");
    let server = Server::new(&[("200 OK", &[], &cancelled)]);
    let told = format!("cancelled {ID}\n");
    check_ok(&server.run(&format!("execution cancel {ID}")), &told);
    let line = format!("DELETE /v1/spaces/default/executions/{ID}");
    assert_eq!(server.request().line, line);
    let ended = r#"{"errors":[{"message":"execution x is failed already"}]}"#;
    let server = Server::new(&[("409 Conflict", &[], ended)]);
    let outcome = server.run(&format!("execution cancel {ID}"));
    assert_eq!(outcome.code, 1);
    assert!(parse("execution get x").is_err(), "that is no id");
}
