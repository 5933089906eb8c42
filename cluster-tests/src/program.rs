//! Runs the client programs of `clients/`, with the third-party libraries that `scripts/clients.sh` installs.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use crate::process::disable_aws_metadata;
use crate::{Node, Sandbox};

/// How long a program may take on a busy machine.
const ENDS: Duration = Duration::from_mins(3);

/// A program of `clients/`.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name)
}

/// The path of a library or program that `scripts/clients.sh` installs.
///
/// # Panics
/// When it is not installed.
pub fn library(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../target/clients")
        .join(name);
    assert!(
        path.exists(),
        "{} is missing: scripts/clients.sh installs it",
        path.display()
    );
    path
}

/// The nodes of a sandbox, in the format of the programs' argument.
pub fn nodes(sandbox: &Sandbox) -> String {
    let node = |node: &Node| {
        json!({
            "name": node.name(), "functions": node.functions_url(""), "events": node.events_url(""), "config": node.config_url(""),
        })
    };
    let nodes: Vec<_> = sandbox.nodes().iter().map(node).collect();
    json!(nodes).to_string()
}

/// Runs a program with the nodes as its argument and returns what it printed.
///
/// # Panics
/// When it fails, or takes too long.
pub async fn run(name: &str, sandbox: &Sandbox) -> String {
    let mut command = if name.ends_with(".js") {
        node(&path(name))
    } else {
        let mut command = Command::new(library("venv/bin/python"));
        command.arg(path(name));
        command
    };
    command.arg(nodes(sandbox));
    stdout_of(name, command).await
}

/// Builds the command of a JavaScript program with access to the libraries.
pub fn node(program: &Path) -> Command {
    let mut command = Command::new("node");
    command
        .env("NODE_PATH", library("node_modules"))
        .arg(program);
    command
}

/// Runs a command to completion and returns its output.
///
/// # Panics
/// If the command fails or times out.
#[expect(clippy::print_stdout, reason = "shown with --no-capture")]
pub async fn stdout_of(name: &str, command: Command) -> String {
    let output = output(name, command, ENDS).await;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{name}: {}\n{text}{errors}",
        output.status
    );
    println!("{text}");
    text
}

/// Runs a command to completion.
///
/// # Panics
/// If the command cannot be started or times out.
pub async fn output(name: &str, mut command: Command, bound: Duration) -> Output {
    disable_aws_metadata(command.as_std_mut());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(bound, command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{name} did not end within {bound:?}"));
    output.unwrap_or_else(|error| panic!("{name}: {error}: make deps installs it"))
}
