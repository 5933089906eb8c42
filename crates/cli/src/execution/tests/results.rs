//! `execution wait` prints the whole result, or fails.

use serde_json::{Value, json};

use super::{ID, execution};
use crate::testing::{Server, check_ok, run_against};

fn with_result(result: &Value) -> String {
    execution("succeeded", &format!(r#","result":{result}"#))
}

fn truncated() -> Value {
    json!({"status": 200, "contentType": "application/json", "bytes": 24, "truncated": true, "value": "[1,"})
}

#[test]
fn large_result_is_downloaded_through_an_outage() {
    let whole = "[1,12345678901234567890]";
    let mut result = truncated();
    result["url"] = json!("/elsewhere");
    for (option, expected) in [
        ("", format!("{whole}\n")),
        ("--json", format!(r#""bytes":24,"value":{whole}}}"#)),
    ] {
        let server = Server::new(&[
            ("200 OK", &[], &with_result(&result)),
            ("503 Service Unavailable", &[], "{}"),
            ("200 OK", &[], whole),
        ]);
        let outcome = server.run(&format!("execution wait {ID} {option}"));
        assert_eq!(outcome.code, 0, "{outcome:?}");
        assert!(outcome.out.contains(&expected), "{outcome:?}");
        let path = format!("GET /v1/spaces/default/executions/{ID}/result");
        assert_eq!(server.last_request().line, path);
    }
}

#[test]
fn incomplete_or_removed_result_is_a_failure() {
    for (body, expected) in [
        (
            with_result(&truncated()),
            "only the beginning of its result of 24 bytes",
        ),
        (execution("succeeded", ""), "its result was removed"),
    ] {
        let server = Server::new(&[("200 OK", &[], &body)]);
        let outcome = server.run(&format!("execution wait {ID}"));
        assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
        assert!(outcome.err.contains(expected), "{outcome:?}");
        assert_eq!(server.run(&format!("execution wait {ID} --json")).code, 1);
    }
}

#[test]
fn bytes_are_written_unchanged_except_to_a_terminal() {
    let encoded = json!({"status": 200, "bytes": 3, "value": "AAEC", "encoding": "base64"});
    let plain = |value: Value| json!({"status": 200, "contentType": "application/octet-stream", "bytes": 2, "value": value});
    for (result, is_terminal, expected) in [
        (encoded.clone(), false, "\0\u{1}\u{2}"),
        (encoded, true, "AAEC\n"),
        (plain(json!("ab")), false, "ab"),
        (plain(Value::Null), false, ""),
    ] {
        let server = Server::new(&[("200 OK", &[], &with_result(&result))]);
        let line = format!("execution wait {ID}");
        check_ok(&run_against(&server.url, &line, "", is_terminal), expected);
    }
}
