//! Secrets: functions on any node get them, changes fail no calls, and nothing else contains the values.

mod given;
mod leaks;

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use cluster_tests::{Node, Record, Sandbox};
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(20);

/// Unique texts, so that a search finds only them.
const FIRST: &str = "first-Zq8vK2xWm4Tn6Rb1";
const SECOND: &str = "second-Hd5yJ9cPf3Lg7Sa0";

/// Prints the secret's variable and file, the permissions of the file, and its directory.
const SHOW: &str = r#"printf '%s|%s|%s|%s' "$DB_PASSWORD" "$(cat "$HEARTH_SECRETS/db.txt")" "$(stat -c %a "$HEARTH_SECRETS/db.txt")" "$HEARTH_SECRETS""#;

fn secrets() -> Value {
    json!([{"name": "db", "env": "DB_PASSWORD"}, {"name": "db", "file": "db.txt"}])
}

/// The record of a function that uses these secrets.
fn with_secrets(sandbox: &Sandbox, record: &Record, secrets: Value) -> Value {
    let mut record = sandbox.record(record);
    record["provider"]["secrets"] = secrets;
    record
}

async fn register(sandbox: &Sandbox, node: &Node, record: &Value) {
    let path = "/v1/spaces/default/functions";
    let made = node.config(Method::POST, path, Some(record)).await;
    assert_eq!(made.status, 201, "{made:?}");
    let id = record["functionId"].as_str().expect("it has an id");
    sandbox.wait_known(id).await;
}

async fn set(node: &Node, name: &str, value: &str) -> Value {
    let path = format!("/v1/spaces/default/secrets/{name}");
    let body = json!({ "value": value });
    let set = node.config(Method::PUT, &path, Some(&body)).await;
    assert!(matches!(set.status, 200 | 201), "{set:?}");
    assert!(!set.json().to_string().contains(value), "{set:?}");
    set.json()
}

/// Runs `hearth` with this standard input.
fn command(node: &Node, words: &[&str], input: &str) -> Output {
    cluster_tests::commands::run_with_input(node, words, input.as_bytes())
}

fn printed(output: &Output) -> String {
    let both = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}

/// The files below a directory, such as those with the secrets of nodes.
fn files_below(dir: &Path) -> Vec<String> {
    let mut files = Vec::new();
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path.display().to_string());
        }
    }
    files
}

fn base64(text: &str) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD_NO_PAD.encode(text)
}
