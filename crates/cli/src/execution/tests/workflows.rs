use serde_json::{Value, json};

use super::{ID, execution};
use crate::testing::{Server, check_ok, parse};

const EXECUTIONS: &str = "/v1/spaces/default/executions";

fn waiting() -> String {
    execution("running", r#","workflow":{"name":"a-17","isWaiting":true}"#)
}

fn callback(id: &str, status: &str) -> Value {
    json!({"id": id, "name": "approval", "type": "CALLBACK", "status": status, "startedAtMs": 0, "dueAtMs": 60_000, "callbackId": id})
}

fn page(operations: &[Value], next: Option<usize>) -> String {
    let invocations = ["i1", "i2"].map(|id| json!({"id": id, "startedAtMs": 0}));
    json!({"operations": operations, "invocations": invocations, "next": next}).to_string()
}

fn lines(server: &Server) -> Vec<String> {
    server
        .requests()
        .into_iter()
        .map(|request| request.line)
        .collect()
}

#[test]
fn list_selects_and_names_waiting_workflows() {
    let busy = execution("running", "");
    let waiting = waiting();
    let page = format!(r#"{{"executions":[{busy},{waiting}],"next":null}}"#);
    let server = Server::new(&[("200 OK", &[], &page)]);
    let outcome = server.run("execution list --status waiting");
    let rows: Vec<_> = outcome.out.lines().skip(1).collect();
    let cells: Vec<_> = rows[0].split_whitespace().collect();
    assert_eq!((rows.len(), cells[2]), (1, "waiting"));
    assert_eq!(cells[8..], ["workflow", "a-17"]);
    assert!(lines(&server)[0].ends_with("status=running"));
}

#[test]
fn show_prints_all_pages_of_the_timeline() {
    let attempts = json!([{"number": 1, "startedAtMs": 0, "error": "Timeout: no\nanswer"}, {"number": 2, "startedAtMs": 0}]);
    let step = json!({"id": "1", "name": "charge", "type": "STEP", "status": "SUCCEEDED", "startedAtMs": 0, "result": "7", "attempts": attempts});
    let first = page(&[step], Some(1));
    let last = page(&[callback("c0ffee", "STARTED")], None);
    let server = Server::new(&[
        ("200 OK", &[], &waiting()),
        ("200 OK", &[], &first),
        ("200 OK", &[], &last),
    ]);
    let outcome = server.run(&format!("execution show {ID}"));
    let words: Vec<_> = outcome.out.split_whitespace().collect();
    let printed = words.join(" ");
    for expected in [
        &format!("id: {ID} function: f"),
        "name: a-17 status: waiting",
        "charge STEP SUCCEEDED 2 1970-01-01T00:00:00Z result 7",
        "#1 ATTEMPT FAILED - 1970-01-01T00:00:00Z Timeout: no answer",
        "approval CALLBACK STARTED - 1970-01-01T00:00:00Z callback c0ffee due 1970-01-01T00:01:00Z",
        "i2 1970-01-01T00:00:00Z",
    ] {
        assert!(printed.contains(expected), "{expected}: {outcome:?}");
    }
    let second = format!("GET {EXECUTIONS}/{ID}/operations?limit=1000&after=1");
    assert_eq!(lines(&server)[2], second);
}

#[test]
fn show_prints_the_group() {
    let job = execution("queued", r#","group":"customer-7""#);
    let server = Server::new(&[("200 OK", &[], &job)]);
    let outcome = server.run(&format!("execution show {ID}"));
    assert!(outcome.out.contains("\ngroup: customer-7\n"), "{outcome:?}");
}

#[test]
fn show_says_that_the_function_of_waiting_work_is_paused() {
    let paused = r#"{"pausedAtMs":1000}"#;
    for (status, response, record, expected) in [
        ("queued", "200 OK", paused, true),
        ("queued", "200 OK", "{}", false),
        ("queued", "403 Forbidden", "{}", false),
        ("succeeded", "200 OK", paused, false),
    ] {
        let job = execution(status, "");
        let server = Server::new(&[("200 OK", &[], &job), (response, &[], record)]);
        let outcome = server.run(&format!("execution show {ID}"));
        let text = "paused since 1970-01-01T00:00:01Z; it waits for `hearth function resume f`";
        let found = (outcome.code, outcome.out.contains(text));
        assert_eq!(found, (0, expected), "{outcome:?}");
    }
}

#[test]
fn logs_prints_the_output_of_each_invocation() {
    let line = |id: &str| {
        json!({"at_ms": 0, "node": "n1", "stream": "stdout", "instance": "p", "invocations": [id], "text": id}).to_string()
    };
    let server = Server::new(&[
        ("200 OK", &[], &waiting()),
        ("200 OK", &[], &page(&[], None)),
        ("200 OK", &[], &line("i1")),
        ("200 OK", &[], &line("i2")),
    ]);
    let prefix = "1970-01-01T00:00:00.000Z n1 p stdout:";
    let expected = format!("{prefix} i1\n{prefix} i2\n");
    check_ok(&server.run(&format!("execution logs {ID}")), &expected);
    let last = "GET /v1/spaces/default/functions/f/logs?invocation=i2";
    assert_eq!(lines(&server)[3], last);
}

#[test]
fn callback_is_answered_by_its_id() {
    for (line, action, body) in [
        ("complete c0ffee --result -1", "succeed", "-1"),
        ("complete c0ffee", "succeed", ""),
        (
            "fail c0ffee --message no",
            "fail",
            r#"{"ErrorMessage":"no"}"#,
        ),
        ("heartbeat c0ffee", "heartbeat", ""),
    ] {
        let server = Server::new(&[("204 No Content", &[], "")]);
        let outcome = server.run(&format!("execution {line}"));
        assert!(outcome.out.ends_with(" callback c0ffee\n"), "{outcome:?}");
        assert_eq!(outcome.err.contains("in space default"), action == "fail");
        let request = server.request();
        let expected = format!("POST {EXECUTIONS}/callbacks/c0ffee/{action}");
        assert_eq!((request.line, request.body.as_str()), (expected, body));
    }
    assert!(parse("execution complete ../x").is_err());
    assert!(parse(&format!("execution stop {ID}")).is_ok());
}

#[test]
fn execution_stands_for_its_only_open_callback() {
    let one = page(
        &[callback("aa", "SUCCEEDED"), callback("bb", "STARTED")],
        None,
    );
    let server = Server::new(&[("200 OK", &[], &one), ("204 No Content", &[], "")]);
    let line = format!("execution complete {ID}");
    check_ok(&server.run(&line), "completed callback bb\n");
    let two = page(
        &[callback("aa", "STARTED"), callback("bb", "STARTED")],
        None,
    );
    let server = Server::new(&[("200 OK", &[], &two)]);
    let outcome = server.run(&format!("{line} --space team"));
    assert!(
        outcome.err.contains("is waiting for 2 callbacks"),
        "{outcome:?}"
    );
    let hint = format!("`hearth execution show {ID} --space team`");
    assert!(outcome.err.contains(&hint), "{outcome:?}");
    assert_eq!((outcome.code, server.requests().len()), (1, 1));
}

#[test]
fn workflow_is_found_by_its_function_and_name() {
    let listed = format!(r#"{{"executions":[{}],"next":null}}"#, waiting());
    let server = Server::new(&[("200 OK", &[], &listed), ("200 OK", &[], "{}")]);
    check_ok(
        &server.run("execution stop f/a-17"),
        &format!("cancelled {ID}\n"),
    );
    let expected = [
        format!("GET {EXECUTIONS}?function=f&name=a-17"),
        format!("DELETE {EXECUTIONS}/{ID}"),
    ];
    assert_eq!(lines(&server), expected);

    let server = Server::new(&[("200 OK", &[], r#"{"executions":[],"next":null}"#)]);
    let outcome = server.run("execution stop f/b.18&x");
    assert!(outcome.err.contains("no workflow f/b.18&x"), "{outcome:?}");
    let name = protocol::workflow::name_of_key("b.18&x");
    let expected = vec![
        format!("GET {EXECUTIONS}?function=f&name={name}"),
        format!("GET {EXECUTIONS}?limit=500&function=f&search=b.18%26x"),
    ];
    assert_eq!((outcome.code, lines(&server)), (1, expected));
    for invalid in ["a-17", "f/", "/a"] {
        assert!(
            parse(&format!("execution show {invalid}")).is_err(),
            "{invalid}"
        );
    }
}
