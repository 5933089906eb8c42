//! A live function is replaced only after the new version responds.

use std::time::Duration;

use serde_json::json;

use super::{ANSWER, FUNCTION, HEADERS, OURS, SHORT, Work, body, lines};
use crate::console::Console;
use crate::testing::{Server, parse};
use crate::up::candidate;
use crate::up::trial::Trial;

type Response = (&'static str, &'static [&'static str], &'static str);

const EXISTING: Response = ("200 OK", &["etag: \"41\""], OURS);
const NO_SCHEDULES: Response = ("200 OK", &[], r#"{"schedules":[]}"#);
const REGISTERED: Response = ("201 Created", &["etag: \"50\""], "{}");
const TAKEN: Response = (
    "400 Bad Request",
    &["x-hearth-reason: record_exists"],
    r#"{"errors":[{"message":"Function \"greet.candidate\" already registered."}]}"#,
);
const ANSWERED: Response = ("200 OK", HEADERS, ANSWER);
const DELETED: Response = ("204 No Content", &[], "");
const UPDATED: Response = ("200 OK", &["etag: \"51\""], OURS);

const GET: &str = "GET /v1/spaces/default/functions/greet";
const POST: &str = "POST /v1/spaces/default/functions";
const INVOKE: &str = "POST /invoke";
const GET_CANDIDATE: &str = "GET /v1/spaces/default/functions/greet.candidate";
const DELETE: &str = "DELETE /v1/spaces/default/functions/greet.candidate";
const PUT: &str = "PUT /v1/spaces/default/functions/greet?graceful=true";
const PUT_AT_ONCE: &str = "PUT /v1/spaces/default/functions/greet";

#[test]
fn update_that_needs_a_confirmation_is_sent_again_only_with_yes() {
    let question: Response = (
        "409 Conflict",
        &["x-hearth-reason: confirmation_required"],
        r#"{"errors":[{"message":"out of order"}]}"#,
    );
    let responses = [EXISTING, REGISTERED, ANSWERED, DELETED, question, UPDATED];
    let flags = "--process --payload [7]";
    let outcome = Work::new(SHORT).run(&Server::new(&responses), "up", flags);
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("add --yes"), "{outcome:?}");

    let server = Server::new(&responses);
    let outcome = Work::new(SHORT).run(&server, "up", &format!("{flags} --yes"));
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(lines(&server.requests())[5], format!("{PUT}&confirm=true"));
}

#[test]
fn existing_function_is_replaced_after_the_new_version_answered() {
    let manifest = format!("{SHORT}[scaling]\nmin = 2\n[metadata]\nteam = \"shop\"\n");
    let work = Work::new(&manifest);
    let server = Server::new(&[EXISTING, REGISTERED, ANSWERED, DELETED, UPDATED]);
    let outcome = work.run(&server, "up", "--process --payload [7] --json");
    assert_eq!(
        (outcome.code, outcome.out.trim_end()),
        (0, ANSWER),
        "{}",
        outcome.err
    );
    assert!(outcome.err.contains("updated greet"), "{}", outcome.err);
    let requests = server.requests();
    assert_eq!(lines(&requests), [GET, POST, INVOKE, DELETE, PUT]);
    let tried = body(&requests[1]);
    let record = body(&requests[4]);
    assert_eq!(tried["functionId"], "greet.candidate");
    assert_eq!(tried["provider"], record["provider"]);
    assert_eq!(tried["scaling"]["min"], 0);
    let metadata = json!({"madeBy": "hearth up", "candidateOf": "greet"});
    assert_eq!(tried["metadata"], metadata);
    assert_eq!(body(&requests[2])["function_name"], "greet.candidate");
    assert_eq!(body(&requests[2])["payload"][0], 7);
    assert_eq!(requests[3].header("if-match"), Some("\"50\""));
    assert_eq!(requests[4].header("if-match"), Some("\"41\""));
    assert_eq!(record["functionId"], "greet");
    assert_eq!(record["scaling"]["min"], 2);
    assert_eq!(record["metadata"]["team"], "shop");
    assert!(work.engine_calls().is_empty(), "no engine is needed");
}

#[test]
fn failed_version_leaves_the_old_one_in_service() {
    let failed = r#"{"error":"greet.candidate returned 500","code":"function_failed","component":"function","node":"n1","invocation":"i"}"#;
    let output = "{\"at_ms\":1,\"node\":\"n1\",\"stream\":\"stderr\",\"instance\":\"i\",\"text\":\"ValueError: 7\"}\n";
    let header = &["x-hearth-error: function_failed;function"];
    let server = Server::new(&[
        EXISTING,
        REGISTERED,
        ("502 Bad Gateway", header, failed),
        ("200 OK", &[], output),
        DELETED,
    ]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    let expected = "last output of greet:\n  ValueError: 7\nhearth: the new version failed; \
                    the previous version stays in service: greet returned 500 (code function_failed";
    assert!(outcome.err.starts_with(expected), "{}", outcome.err);
    assert!(!outcome.err.contains("candidate"), "{}", outcome.err);
    let logs = format!("{GET_CANDIDATE}/logs");
    assert_eq!(
        lines(&server.requests()),
        [GET, POST, INVOKE, &logs, DELETE]
    );
}

#[test]
fn crash_at_the_start_is_printed_once_without_advice_to_retry() {
    let failed = r#"{"error":"the instance did not start: exit code 1: Traceback:\nImportError: x","code":"start_failed","component":"provider","node":"n1","invocation":"i"}"#;
    let headers: &[&str] = &["x-hearth-error: start_failed;provider", "retry-after: 1"];
    let output = r#"{"at_ms":1,"node":"n1","stream":"stderr","instance":"i","text":"Traceback:"}
{"at_ms":2,"node":"n1","stream":"stderr","instance":"i","text":"ImportError: x"}
{"at_ms":3,"node":"n1","stream":"hearth","instance":"","text":"the instance did not start: exit code 1"}
"#;
    let missing: Response = ("404 Not Found", &[], super::MISSING);
    for before in [missing, EXISTING] {
        let server = Server::new(&[
            before,
            REGISTERED,
            ("502 Bad Gateway", headers, failed),
            ("200 OK", &[], output),
            DELETED,
        ]);
        let outcome = Work::new(SHORT).run(&server, "up", "--process");
        let counts = ["Traceback:", "ImportError: x", "did not start", "try again"]
            .map(|text| outcome.err.matches(text).count());
        assert_eq!((outcome.code, counts), (1, [1, 1, 1, 0]), "{}", outcome.err);
    }
}

#[test]
fn refused_version_leaves_the_old_one_in_service() {
    let denied = r#"{"errors":[{"message":"no live node was started with --allow-process"}]}"#;
    let missing = r#"{"errors":[{"message":"Function \"greet.candidate\" not found."}]}"#;
    let server = Server::new(&[
        EXISTING,
        (
            "403 Forbidden",
            &["x-hearth-reason: processes_disabled"],
            denied,
        ),
        ("404 Not Found", &[], missing),
    ]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!(outcome.code, 77, "{}", outcome.err);
    assert!(outcome.err.contains("`hearth dev`"), "{}", outcome.err);
    assert_eq!(lines(&server.requests()), [GET, POST, GET_CANDIDATE]);
}

#[test]
fn candidate_of_an_interrupted_run_is_replaced() {
    let leftover = r#"{"metadata":{"madeBy":"hearth up","candidateOf":"greet"}}"#;
    let server = Server::new(&[
        EXISTING,
        TAKEN,
        ("200 OK", &["etag: \"49\""], leftover),
        DELETED,
        REGISTERED,
        ANSWERED,
        DELETED,
        UPDATED,
    ]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let requests = server.requests();
    assert_eq!(
        lines(&requests),
        [GET, POST, GET_CANDIDATE, DELETE, POST, INVOKE, DELETE, PUT]
    );
    assert_eq!(requests[3].header("if-match"), Some("\"49\""));
}

#[test]
fn function_of_the_user_with_the_candidates_id_is_kept() {
    let other = ("200 OK", &["etag: \"7\""][..], OURS);
    let server = Server::new(&[EXISTING, TAKEN, other]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!(outcome.code, 1, "{}", outcome.err);
    for expected in [
        "of greet as function greet.candidate, because another function has this ID",
        "--no-invoke",
    ] {
        assert!(outcome.err.contains(expected), "{}", outcome.err);
    }
    assert_eq!(
        lines(&server.requests()),
        [GET, POST, GET_CANDIDATE, GET_CANDIDATE]
    );
}

/// The response may have come from the other run's version.
#[test]
fn candidate_replaced_by_another_run_is_not_put_into_service() {
    let changed = r#"{"errors":[{"message":"Function \"greet.candidate\" changed meanwhile."}]}"#;
    let changed = ("412 Precondition Failed", &[][..], changed);
    let server = Server::new(&[EXISTING, REGISTERED, ANSWERED, changed]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    let expected = "another `hearth up` of greet ran at the same time";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    assert_eq!(lines(&server.requests()), [GET, POST, INVOKE, DELETE]);
}

#[test]
fn concurrent_change_is_not_overwritten() {
    let changed = r#"{"errors":[{"message":"Function \"greet\" changed meanwhile."}]}"#;
    let changed = ("412 Precondition Failed", &[][..], changed);
    let server = Server::new(&[EXISTING, REGISTERED, ANSWERED, DELETED, changed]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    for expected in ["changed meanwhile", "run this command again"] {
        assert!(outcome.err.contains(expected), "{}", outcome.err);
    }
    assert_eq!(lines(&server.requests()), [GET, POST, INVOKE, DELETE, PUT]);
}

#[test]
fn unchanged_function_keeps_its_instances() {
    let same = r#"{"space":"default","functionId":"greet","type":"container","provider":{"image":"hearth/greet:0123456789ab","digest":"sha256:1"},"metadata":{"madeBy":"hearth up"}}"#;
    let mut stored = protocol::Function::parse("default", None, same.as_bytes()).unwrap();
    stored.apply_defaults(None);
    let stored = serde_json::to_string(&stored).unwrap();
    let server = Server::new(&[
        ("200 OK", &["etag: \"41\""], stored.as_str()),
        super::ANY_PLATFORM,
        UPDATED,
        ANSWERED,
    ]);
    let outcome = Work::new(SHORT).with_engine(&server, "up", "");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    assert_eq!(
        lines(&server.requests()),
        [GET, super::CAPABILITIES, PUT_AT_ONCE, INVOKE]
    );
}

#[test]
fn failed_new_function_stays_registered_with_a_hint_at_its_logs() {
    let failed = r#"{"error":"it returned 500","code":"function_failed","component":"function","node":"n1","invocation":"i"}"#;
    let line = |text: usize| {
        format!(
            r#"{{"at_ms":{text},"node":"n1","stream":"stderr","instance":"i","text":"line {text}"}}"#
        ) + "\n"
    };
    let output: String = (1..=30).map(line).collect();
    let server = Server::new(&[
        ("404 Not Found", &[], super::MISSING),
        REGISTERED,
        (
            "502 Bad Gateway",
            &["x-hearth-error: function_failed;function"],
            failed,
        ),
        ("200 OK", &[], &output),
    ]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process --space default");
    assert_eq!(outcome.code, 1, "{}", outcome.err);
    let expected = "last output of greet:\n  line 11\n";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    let expected = "  line 30\nhearth: it returned 500";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    let expected = "`hearth logs greet --space default`";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    let logs = format!("GET {FUNCTION}/logs");
    assert_eq!(lines(&server.requests()), [GET, POST, INVOKE, &logs]);
}

/// A web application has no `POST /`.
#[test]
fn web_application_is_tried_with_get() {
    let check = "POST /v1/spaces/default/functions/greet.candidate/check";
    for (field, path, response, code) in [
        ("eventFormat = \"raw\"", "/", r#"{"status":404}"#, 0),
        ("eventFormat = \"raw\"", "/", r#"{"status":500}"#, 1),
        ("eventFormat = \"raw\"", "/", r#"{"error":"it ended"}"#, 1),
        ("health = \"/up\"", "/up", r#"{"status":204}"#, 0),
        ("health = \"/up\"", "/up", r#"{"status":404}"#, 1),
    ] {
        let work = Work::new(&SHORT.replace("payload = \"Ada\"", field));
        let empty: Response = ("200 OK", &[], "");
        // Without `health`, the command first asks whether the function is a scheduled job.
        let mut responses = vec![EXISTING];
        responses.extend((!field.starts_with("health")).then_some(NO_SCHEDULES));
        let lookups = responses.len();
        responses.extend([REGISTERED, ("200 OK", &[], response), empty]);
        let server = Server::new(&responses);
        let outcome = work.run(&server, "up", "--process");
        assert_eq!(outcome.code, code, "{field}, {response}: {}", outcome.err);
        let requests = server.requests();
        let trial = &requests[lookups + 1];
        assert_eq!(trial.line, check);
        assert_eq!(body(trial), json!({ "path": path }));
        assert_eq!(lines(&requests).contains(&PUT), code == 0);
    }
}

#[test]
fn function_without_a_payload_is_only_started() {
    let check = "POST /v1/spaces/default/functions/greet.candidate/check";
    for (status, response, code) in [
        ("200 OK", "{}", 0),
        ("200 OK", r#"{"error":"the instance did not start"}"#, 1),
        ("400 Bad Request", r#"{"errors":[{"message":"no"}]}"#, 1),
    ] {
        let work = Work::new(&SHORT.replace("payload = \"Ada\"\n", ""));
        let server = Server::new(&[
            EXISTING,
            REGISTERED,
            (status, &[], response),
            ("200 OK", &[], ""),
        ]);
        let outcome = work.run(&server, "up", "--process");
        assert_eq!(outcome.code, code, "{response}: {}", outcome.err);
        let requests = server.requests();
        assert_eq!(
            (requests[2].line.as_str(), body(&requests[2])),
            (check, json!({}))
        );
        assert!(!lines(&requests).contains(&INVOKE));
        assert_eq!(lines(&requests).contains(&PUT), code == 0);
    }
}

#[test]
fn manifest_switches_the_trial_off() {
    let server = Server::new(&[EXISTING, UPDATED]);
    let outcome = Work::new(&format!("trial = false\n{SHORT}")).run(&server, "up", "--process");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    assert_eq!(lines(&server.requests()), [GET, PUT]);
}

#[tokio::test]
async fn ctrl_c_deletes_the_candidate() {
    support::tls::install_provider();
    let close = "content-length: 0\r\nconnection: close\r\n\r\n";
    // The invocation gets no response.
    let server = Server::raw(vec![
        format!("HTTP/1.1 201 Created\r\netag: \"50\"\r\n{close}"),
        String::new(),
        format!("HTTP/1.1 204 No Content\r\n{close}"),
    ]);
    let url = &server.url;
    let options = parse(&format!("--api {url} --functions-api {url} list"))
        .unwrap()
        .options
        .with_context(None);
    let invoked = async {
        while server.requests().len() < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let mut console = Console {
        out: &mut Vec::new(),
        err: &mut Vec::new(),
        input: &mut std::io::empty(),
        is_terminal: false,
        is_watched: false,
    };
    let target = "greet".parse().unwrap();
    let record = br#"{"type":"process"}"#;
    let trial = Trial::Invoke(serde_json::value::to_raw_value("Ada").unwrap());
    let outcome =
        candidate::invoke_until(invoked, &options, &target, record, &trial, &mut console).await;
    let failure = outcome.err().unwrap();
    assert_eq!(failure.exit.code(), 130);
    let message = "stopped by Ctrl-C; the previous version stays in service";
    assert_eq!(failure.message, message);
    assert_eq!(lines(&server.requests()), [POST, INVOKE, DELETE]);
}

#[test]
fn single_function_with_only_schedules_is_not_invoked() {
    let triggers = r#"{"schedules":[{"functionId":"greet"}],"subscriptions":[{"functionId":"other"}],"domains":[]}"#;
    let server = Server::new(&[EXISTING, ("200 OK", &[], triggers)]);
    let work = Work::new(&SHORT.replace("payload = \"Ada\"", "eventFormat = \"raw\""));
    let outcome = work.run(&server, "up", "--process");
    assert!(
        outcome.code == 0 && outcome.err.contains("trial = true"),
        "{outcome:?}"
    );
    let mut requests = server.requests();
    requests.retain(|request| !request.line.starts_with("GET"));
    assert_eq!(lines(&requests), [PUT]);
}
