//! A durable function is tried until its workflow first waits.

use super::{MISSING, OURS, SHORT, Work, body, lines};
use crate::testing::{Outcome, Server};

type Response<'a> = (&'a str, &'a [&'a str], &'a str);

const ID: &str = "01935b9e-7c1a-7000-8000-000000000001";

const NEW: Response<'static> = ("404 Not Found", &[], MISSING);
const EXISTING: Response<'static> = ("200 OK", &["etag: \"41\""], OURS);
const REGISTERED: Response<'static> = ("201 Created", &["etag: \"50\""], "{}");
const ACCEPTED: Response<'static> = (
    "202 Accepted",
    &[],
    r#"{"execution":"01935b9e-7c1a-7000-8000-000000000001"}"#,
);
const NOT_INVOKED: Response<'static> = ("200 OK", &[], r#"{"operations":[],"invocations":[]}"#);
const INVOKED: Response<'static> = (
    "200 OK",
    &[],
    r#"{"operations":[],"invocations":[{"id":"i","startedAtMs":1,"endedAtMs":2}]}"#,
);
const DONE: Response<'static> = ("200 OK", &[], "{}");

fn execution(status: &str, more: &str) -> String {
    let workflow = format!(r#"{{"name":"n","isWaiting":{}}}"#, status == "running");
    format!(
        r#"{{"id":"{ID}","space":"default","functionId":"greet","status":"{status}","acceptedAtMs":0,"acceptedBy":"n1","attemptsMade":1,"attempts":[],"workflow":{workflow}{more}}}"#
    )
}

fn ok(body: &str) -> Response<'_> {
    ("200 OK", &[], body)
}

fn up(server: &Server) -> Outcome {
    Work::new(&format!("durable = true\n{SHORT}")).run(server, "up", "--process")
}

fn stop_line() -> String {
    format!("DELETE /v1/spaces/default/executions/{ID}")
}

#[test]
fn first_execution_goes_on_and_is_named() {
    let waiting = execution("running", "");
    let server = Server::new(&[
        NEW,
        REGISTERED,
        ACCEPTED,
        NOT_INVOKED,
        ok(&waiting),
        INVOKED,
        ok(&waiting),
    ]);
    let outcome = up(&server);
    let advice = format!("is waiting; follow it with `hearth execution show {ID}`");
    assert!(outcome.err.contains(&advice), "{outcome:?}");
    let requests = server.requests();
    assert_eq!((outcome.code, requests.len()), (0, 7));
    assert_eq!(body(&requests[2])["async"], true);
}

#[test]
fn result_of_a_short_workflow_is_printed() {
    let ended = execution(
        "succeeded",
        r#","result":{"status":200,"bytes":1,"value":7}"#,
    );
    let outcome = up(&Server::new(&[
        NEW,
        REGISTERED,
        ACCEPTED,
        INVOKED,
        ok(&ended),
    ]));
    assert_eq!((outcome.code, outcome.out.as_str()), (0, "7\n"));
}

#[test]
fn error_of_an_invocation_or_a_step_fails_the_trial_and_stops_the_execution() {
    let error =
        r#","error":{"code":"start_failed","component":"provider","message":"ImportError: x"}"#;
    let retried = r#"{"invocations":[],"operations":[{"id":"1","name":"pay","type":"STEP","status":"PENDING","startedAtMs":1,
        "attempts":[{"number":1,"startedAtMs":1,"error":"KeyError: y"}]}]}"#;
    for (timeline, more, expected) in [
        (NOT_INVOKED, error, "hearth: ImportError: x"),
        (ok(retried), "", "hearth: step pay failed: KeyError: y"),
    ] {
        let running = execution("running", more);
        let server = Server::new(&[NEW, REGISTERED, ACCEPTED, timeline, ok(&running), DONE]);
        let outcome = up(&server);
        assert_eq!(outcome.code, 1);
        assert!(outcome.err.contains(expected), "{outcome:?}");
        assert_eq!(server.requests()[5].line, stop_line());
    }
}

#[test]
fn execution_of_a_candidate_is_stopped_before_its_deletion() {
    let waiting = execution("running", "");
    let running = format!(r#"{{"executions":[{waiting}]}}"#);
    let server = Server::new(&[
        EXISTING,
        REGISTERED,
        ACCEPTED,
        INVOKED,
        ok(&waiting),
        DONE,
        DONE,
        DONE,
        ok(&running),
    ]);
    let outcome = up(&server);
    let warning = "running executions of greet continue with this code";
    assert!(outcome.err.contains(warning), "{outcome:?}");
    assert!(outcome.err.contains("was only a check"), "{outcome:?}");
    let stop = stop_line();
    let expected = [
        stop.as_str(),
        "DELETE /v1/spaces/default/functions/greet.candidate",
        "PUT /v1/spaces/default/functions/greet?graceful=true",
    ];
    assert_eq!(lines(&server.requests()[5..8]), expected);
}

#[test]
fn workflow_of_an_interrupted_trial_is_stopped() {
    let taken = r#"{"errors":[{"message":"Function \"greet.candidate\" already registered."}]}"#;
    let running = format!(r#"{{"executions":[{}]}}"#, execution("running", ""));
    let ended = execution("succeeded", "");
    let server = Server::new(&[
        EXISTING,
        (
            "400 Bad Request",
            &["x-hearth-reason: record_exists"],
            taken,
        ),
        ok(r#"{"metadata":{"candidateOf":"greet"}}"#),
        ("409 Conflict", &[], "{}"),
        ok(&running),
        DONE,
        DONE,
        REGISTERED,
        ACCEPTED,
        INVOKED,
        ok(&ended),
        ok(r#"{"executions":[]}"#),
    ]);
    let outcome = up(&server);
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let requests = server.requests();
    let list = &requests[4].line;
    assert!(list.ends_with("function=greet.candidate&status=running"));
    assert_eq!(requests[5].line, stop_line());
    assert_eq!(requests[6].line, requests[3].line);
}

#[test]
fn image_is_published_and_unused_versions_of_earlier_deploys_are_deleted() {
    let versions: Vec<_> = (1..=6)
        .map(|version| {
            let description = (version != 1).then_some("published by hearth up");
            serde_json::json!({ "version": version, "description": description })
        })
        .collect();
    let listed = serde_json::json!({ "versions": versions }).to_string();
    let server = Server::new(&[
        EXISTING,
        super::ANY_PLATFORM,
        REGISTERED,
        ("201 Created", &[], r#"{"version":6}"#),
        ok(&listed),
        ("409 Conflict", &[], "{}"),
        DONE,
    ]);
    let work = Work::new(&format!("durable = true\n{SHORT}"));
    let outcome = work.with_engine(&server, "up", "--no-invoke");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert!(outcome.err.contains("run greet:6 to"), "{outcome:?}");
    let path = "/v1/spaces/default/functions/greet/versions";
    let asked = [
        format!("POST {path}"),
        format!("GET {path}"),
        format!("DELETE {path}/3"),
        format!("DELETE {path}/2"),
    ];
    assert_eq!(lines(&server.requests())[3..], asked);
}
