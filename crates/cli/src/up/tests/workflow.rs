//! A durable function is published, and the execution that checked it is reported.

use serde_json::json;

use super::{MISSING, OURS, SHORT, Work, lines};
use crate::testing::{Outcome, Server};

type Response<'a> = (&'a str, &'a [&'a str], &'a str);

const ID: &str = "01935b9e-7c1a-7000-8000-000000000001";

const NEW: Response<'static> = ("404 Not Found", &[], MISSING);
const EXISTING: Response<'static> = ("200 OK", &["etag: \"41\""], OURS);
const REGISTERED: Response<'static> = ("201 Created", &["etag: \"50\""], "{}");
const DONE: Response<'static> = ("200 OK", &[], "{}");

fn deployed() -> String {
    json!({"function": {}, "check": {"durationMs": 1, "execution": ID}}).to_string()
}

fn execution(status: &str, more: &str) -> String {
    let workflow = format!(r#"{{"name":"n","isWaiting":{}}}"#, status == "running");
    format!(
        r#"{{"id":"{ID}","space":"default","functionId":"greet","status":"{status}","acceptedAtMs":0,"acceptedBy":"n1","attemptsMade":1,"attempts":[],"workflow":{workflow}{more}}}"#
    )
}

fn ok(body: &str) -> Response<'_> {
    ("200 OK", &[], body)
}

fn up(responses: &[Response<'_>]) -> Outcome {
    let server = Server::new(responses);
    Work::new(&format!("durable = true\n{SHORT}")).run(&server, "up", "--process")
}

#[test]
fn first_execution_goes_on_and_is_named() {
    let outcome = up(&[NEW, ok(&deployed()), ok(&execution("running", ""))]);
    let advice = format!("is waiting; follow it with `hearth execution show {ID}`");
    assert!(outcome.err.contains(&advice), "{outcome:?}");
    assert_eq!(outcome.code, 0);
}

#[test]
fn result_of_a_short_workflow_is_printed() {
    let ended = execution(
        "succeeded",
        r#","result":{"status":200,"bytes":1,"value":7}"#,
    );
    let outcome = up(&[NEW, ok(&deployed()), ok(&ended)]);
    assert_eq!((outcome.code, outcome.out.as_str()), (0, "7\n"));
}

#[test]
fn update_warns_of_running_executions_and_names_the_stopped_check() {
    let running = format!(r#"{{"executions":[{}]}}"#, execution("running", ""));
    let stopped = execution("cancelled", "");
    let outcome = up(&[EXISTING, ok(&deployed()), ok(&running), ok(&stopped)]);
    let warning = "running executions of greet continue with this code";
    assert!(outcome.err.contains(warning), "{outcome:?}");
    assert!(outcome.err.contains("was only a check"), "{outcome:?}");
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
