//! Checks of `hearth run` and `hearth exec` that every runtime must pass.

use std::io::Write;
use std::process::{Output, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::Node;
use crate::node::hearth;

/// Runs `hearth` against a node, with this standard input.
pub fn run_with_input(node: &Node, words: &[&str], input: &[u8]) -> Output {
    let mut command = hearth();
    command.args(["--api", &node.config_url("")]).args(words);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut running = command.spawn().expect("run hearth");
    let mut stdin = running.stdin.take().expect("it is piped");
    std::thread::scope(|scope| {
        // A command may end before it has read the input; its output shows that.
        scope.spawn(move || stdin.write_all(input));
        running.wait_with_output().expect("it ends")
    })
}

/// Checks the input, output, exit code and terminal handling of `verb`, which is `run` or `exec`. The function must have a
/// shell and the variable `RELEASE=one`.
pub async fn check(node: &Node, verb: &str, id: &str) {
    let shell = |script: &str, input: &[u8]| {
        run_with_input(node, &[verb, id, "--", "sh", "-c", script], input)
    };
    let large: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
    let ended = shell("cat; echo $RELEASE >&2; exit 3", &large);
    assert_eq!(
        (ended.status.code(), String::from_utf8_lossy(&ended.stderr)),
        (Some(3), "one\n".into())
    );
    assert!(
        ended.stdout == large,
        "{} bytes came back",
        ended.stdout.len()
    );

    let unread = shell("test -t 0 || echo no terminal", &large);
    assert_eq!(
        (unread.status.code(), &unread.stdout[..]),
        (Some(0), &b"no terminal\n"[..]),
        "{unread:?}"
    );

    let missing = run_with_input(node, &[verb, id, "--", "no-such-program"], b"");
    // An engine reports this on standard output if the instance is already running.
    let printed = [&missing.stdout[..], &missing.stderr].concat();
    let error = String::from_utf8_lossy(&printed);
    assert!(
        missing.status.code() == Some(127) && error.contains("no-such-program"),
        "{missing:?}"
    );

    let path = format!("/v1/spaces/default/functions/{id}/{verb}");
    check_terminal(node, &path, None, "10 20").await;
    check_terminal(
        node,
        &path,
        Some(json!({"resize": {"rows": 30, "columns": 100}})),
        "30 100",
    )
    .await;
}

async fn check_terminal(node: &Node, path: &str, resize: Option<Value>, size: &str) {
    let script = "read line </dev/tty; echo got-$line $TERM $(stty size); exit 4";
    let lines = [
        json!({"command": ["sh", "-c", script], "terminal": {"rows": 10, "columns": 20}})
            .to_string(),
        resize.map(|line| line.to_string()).unwrap_or_default(),
        json!({"stdin": STANDARD.encode("key\r")}).to_string(),
    ];
    let url = node.config_url(path);
    let body = lines.join("\n");
    let response = node
        .client()
        .post(url)
        .body(body)
        .send()
        .await
        .expect("the node answers");
    let text = response.text().await.expect("the response ends");
    let lines: Vec<Value> = text.lines().filter_map(|line| line.parse().ok()).collect();
    let printed = lines
        .iter()
        .filter_map(|line| STANDARD.decode(line["stdout"].as_str()?).ok());
    let printed = String::from_utf8_lossy(&printed.flatten().collect::<Vec<_>>()).into_owned();
    assert!(
        printed.contains(&format!("got-key xterm {size}\r\n")),
        "{printed:?} in {text}"
    );
    assert_eq!(lines.last(), Some(&json!({"exit": {"code": 4}})));
}
