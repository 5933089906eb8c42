//! The node checks a single function, and the command reports the outcome.

use serde_json::{Value, json};

use super::{CAPABILITIES, INVOKED, MISSING, OURS, SHORT, Work, body, lines};
use crate::testing::Server;

type Response = (&'static str, &'static [&'static str], &'static str);

const EXISTING: Response = ("200 OK", &["etag: \"41\""], OURS);
const NO_SCHEDULES: Response = ("200 OK", &[], r#"{"schedules":[]}"#);
const DEPLOYED: Response = ("200 OK", &["etag: \"51\""], INVOKED);
const STARTED: Response = ("200 OK", &[], r#"{"function":{},"check":{"durationMs":1}}"#);

const GET: &str = "GET /v1/spaces/default/functions/greet";
const DEPLOY: &str = "POST /v1/spaces/default/functions/greet/deploy?graceful=true";

#[test]
fn existing_function_is_checked_and_replaced_in_one_request() {
    let work = Work::new(&format!("{SHORT}[scaling]\nmin = 2\n"));
    let server = Server::new(&[EXISTING, DEPLOYED]);
    let outcome = work.run(&server, "up", "--process --payload [7] --json");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let printed: Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(printed["result"], json!({"hello": "Ada"}));
    assert!(outcome.err.contains("updated greet"), "{outcome:?}");
    let requests = server.requests();
    assert_eq!(lines(&requests), [GET, DEPLOY]);
    let sent = body(&requests[1]);
    assert_eq!(sent["check"], json!({"invoke": [7]}));
    assert_eq!(sent["function"]["scaling"]["min"], 2);
    assert_eq!(requests[1].header("if-match"), Some("\"41\""));
    assert!(work.engine_calls().is_empty(), "no engine is needed");
}

#[test]
fn payload_is_sent_as_it_was_typed() {
    let payload = "[12345678901234567890123,0.10]";
    let work = Work::new(SHORT);
    let server = Server::new(&[EXISTING, DEPLOYED]);
    let outcome = work.run(&server, "up", &format!("--process --payload {payload}"));
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let requests = server.requests();
    assert!(requests[1].body.contains(payload), "{}", requests[1].body);
}

#[test]
fn update_that_needs_a_confirmation_is_sent_again_only_with_yes() {
    let question: Response = (
        "409 Conflict",
        &["x-hearth-reason: confirmation_required"],
        r#"{"errors":[{"message":"out of order"}]}"#,
    );
    let responses = [EXISTING, question, DEPLOYED];
    let outcome = Work::new(SHORT).run(&Server::new(&responses), "up", "--process");
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("add --yes"), "{outcome:?}");

    let server = Server::new(&responses);
    let outcome = Work::new(SHORT).run(&server, "up", "--process --yes");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let confirmed = DEPLOY.replace('?', "?confirm=true&");
    assert_eq!(lines(&server.requests()), [GET, DEPLOY, &confirmed]);
}

#[test]
fn failed_check_prints_the_output_and_says_what_still_serves() {
    let failed: Response = (
        "502 Bad Gateway",
        &[
            "x-hearth-error: start_failed;provider",
            "x-hearth-reason: check_failed",
            "retry-after: 1",
        ],
        r#"{"errors":[{"message":"nothing was changed, because it crashed\nlast output:\nImportError: x"}]}"#,
    );
    let outcome = Work::new(SHORT).run(&Server::new(&[EXISTING, failed]), "up", "--process");
    let expected = "hearth: nothing was changed, because it crashed\nlast output:\nImportError: x\n\
        hint: the previous version stays in service; to replace it anyway, add --immediate\n\
        hint: running instances keep the old program, but new instances will use the directory's current files\n";
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    assert_eq!(outcome.err, expected);
}

#[test]
fn failed_new_function_stays_registered_with_a_hint_at_its_logs() {
    let failed = r#"{"function":{},"check":{"durationMs":1,"error":"it returned 500"}}"#;
    let server = Server::new(&[
        ("404 Not Found", &[], MISSING),
        ("201 Created", &[], failed),
    ]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process --space default");
    let expected = "registered greet in space default\nhearth: it returned 500\n\
        hint: greet stays registered; print its output with `hearth logs greet --space default`\n";
    assert_eq!((outcome.code, outcome.err.as_str()), (1, expected));
}

#[test]
fn concurrent_change_is_not_overwritten() {
    let changed = r#"{"errors":[{"message":"Function \"greet\" changed meanwhile."}]}"#;
    let server = Server::new(&[EXISTING, ("412 Precondition Failed", &[], changed)]);
    let outcome = Work::new(SHORT).run(&server, "up", "--process");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
    assert!(
        outcome.err.contains("run this command again"),
        "{outcome:?}"
    );
    assert_eq!(lines(&server.requests()), [GET, DEPLOY]);
}

#[test]
fn node_that_cannot_check_a_version_is_not_sent_it_unchecked() {
    for status in ["404 Not Found", "405 Method Not Allowed", "403 Forbidden"] {
        for (capabilities, is_older) in [
            (r#"{"features":["worker"]}"#, true),
            (r#"{"features":["worker","functions.deploy"]}"#, false),
        ] {
            let server = Server::new(&[
                EXISTING,
                (status, &[], r#"{"error":"rejected"}"#),
                ("200 OK", &[], capabilities),
            ]);
            let outcome = Work::new(SHORT).run(&server, "up", "--process");
            assert_ne!(outcome.code, 0);
            assert_eq!(outcome.err.contains("older version"), is_older, "{status}");
            assert_eq!(lines(&server.requests()), [GET, DEPLOY, CAPABILITIES]);
        }
    }
}

#[test]
fn manifest_selects_the_check() {
    for (field, check) in [
        ("", json!("starts")),
        ("trial = true", json!({"invoke": null})),
        ("health = \"/up\"", json!({"health": "/up"})),
        ("eventFormat = \"raw\"", json!({"responds": "/"})),
    ] {
        let work = Work::new(&SHORT.replace("payload = \"Ada\"", field));
        // Before it calls a function that has no explicit check, the command asks whether that is a scheduled job.
        let mut responses = vec![EXISTING];
        responses.extend(field.starts_with("eventFormat").then_some(NO_SCHEDULES));
        responses.push(STARTED);
        let server = Server::new(&responses);
        let outcome = work.run(&server, "up", "--process");
        assert_eq!(outcome.code, 0, "{field}: {outcome:?}");
        assert_eq!(body(&server.last_request())["check"], check, "{field}");
    }
}

#[test]
fn single_function_with_only_schedules_is_not_invoked() {
    let triggers = r#"{"schedules":[{"functionId":"greet"}],"subscriptions":[{"functionId":"other"}],"domains":[]}"#;
    let triggers: Response = ("200 OK", &[], triggers);
    let server = Server::new(&[EXISTING, triggers, triggers, triggers, STARTED]);
    let work = Work::new(&SHORT.replace("payload = \"Ada\"", "eventFormat = \"raw\""));
    let outcome = work.run(&server, "up", "--process");
    assert!(
        outcome.code == 0 && outcome.err.contains("trial = true"),
        "{outcome:?}"
    );
    assert_eq!(body(&server.last_request())["check"], "starts");
}

#[test]
fn unchecked_update_is_graceful_unless_a_flag_says_otherwise() {
    for (field, flag, is_graceful) in [
        ("trial = false", "", true),
        ("", "--immediate", false),
        ("", "--no-invoke", false),
    ] {
        let server = Server::new(&[EXISTING]);
        let work = Work::new(&format!("{field}\n{SHORT}"));
        let outcome = work.run(&server, "up", &format!("--process {flag}"));
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let put = format!("PUT /v1/spaces/default/functions/greet?graceful={is_graceful}");
        assert_eq!(lines(&server.requests()), [GET, &put]);
    }
}
