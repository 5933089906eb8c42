use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::{Escaped, Stream, stream};
use crate::testing::{Server, check_ok, run_against};

const FOREIGN: &str = "a\x1b[2J\u{9b}\u{202e}b";
const ESCAPED: &str = r"a\u001b[2J\u009b\u202eb";

#[test]
fn result_is_escaped_only_on_a_terminal() {
    let response = json!({ "result": FOREIGN });
    let server = Server::new(&[("200 OK", &[], &response.to_string())]);
    check_ok(&server.run("invoke f"), &format!("{FOREIGN}\n"));
    let shown = |line| run_against(&server.url, line, "", true).out;
    assert_eq!(shown("invoke f").trim(), ESCAPED);
    let json = shown("invoke f --json");
    let yaml = shown("invoke f -o yaml");
    assert!(json.is_ascii() && yaml.is_ascii(), "{json}{yaml}");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), response);
}

#[test]
fn errors_and_tables_are_always_escaped() {
    let response = json!({ "error": FOREIGN }).to_string();
    let server = Server::new(&[("404 Not Found", &[], &response)]);
    assert!(server.run("function get f").err.contains(ESCAPED));
    let table = crate::table::table(["A"], [[format!("{FOREIGN}\nrow")]]);
    assert_eq!(table, format!("A\n{ESCAPED}\\u000arow"));
}

#[test]
fn log_on_a_terminal_loses_colours_and_forges_no_line() {
    let text = format!("\x1b[1;32mok\x1b[0m\n{FOREIGN}");
    let line = json!({"at_ms": 0, "node": "n", "instance": "i", "stream": "stdout", "text": text});
    let server = Server::new(&[("200 OK", &[], &format!("{line}\n"))]);
    let prefix = "1970-01-01T00:00:00.000Z n i stdout:";
    check_ok(
        &run_against(&server.url, "logs f", "", true),
        &format!("{prefix} ok\n{prefix} {ESCAPED}\n"),
    );
}

#[test]
fn raw_bytes_pass_unchanged() {
    let mut out = Vec::new();
    Escaped(&mut out).write_raw(b"\x1b[2J\r\n\xFF").unwrap();
    assert_eq!(out, b"\x1b[2J\r\n\xFF");
}

#[test]
fn only_a_new_file_is_made_private() {
    for (content, expected) in [("", 0o600), ("log", 0o644)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        stream::restrict_if_new(&file).unwrap();
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, expected);
    }
}

#[test]
fn endless_input_is_refused_at_a_small_size() {
    let server = Server::new(&[("200 OK", &[], "{}")]);
    for command in [
        "secret set a --file",
        "login a@example.com --password-file",
        "function register --file",
        "subscription create --file",
        "certificate upload example.com --key /dev/zero --chain",
        "list --token-file",
        "list --ca-file",
    ] {
        let err = server.run(&format!("{command} /dev/zero")).err;
        assert!(err.contains("larger than 4194304"), "{command}: {err}");
    }
}
