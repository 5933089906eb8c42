//! Real web servers behind nginx and behind a node: `clients/web_servers/compare.py` sends them the same exchanges.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::program::{self, library};
use cluster_tests::{Record, Sandbox, until};
use reqwest::Method;
use serde_json::json;
use test_servers::ports::Ports;
use test_servers::process::Process;
use tokio::net::TcpStream;

mod differential;
mod other_platforms;

/// How long a server may take to start on a busy machine.
const STARTED: Duration = Duration::from_mins(1);

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

#[tokio::test(flavor = "multi_thread")]
async fn heavy_uvicorn_runs_as_behind_nginx() {
    let server = r#""$VENV/bin/uvicorn" fastapi_app:app --port "$PORT" --timeout-keep-alive 1"#;
    assert_eq!(differences(server).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_gunicorn_runs_as_behind_nginx() {
    let server =
        r#""$VENV/bin/gunicorn" flask_app:app --bind "127.0.0.1:$PORT" --threads 8 --keep-alive 1"#;
    assert_eq!(differences(server).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_express_runs_as_behind_nginx() {
    assert_eq!(differences("node express_app.js").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_go_runs_as_behind_nginx() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let server = directory.path().join("app");
    let mut build = tokio::process::Command::new(library("venv/bin/go"));
    build
        .env("GOCACHE", library("go-cache"))
        .env("CGO_ENABLED", "0")
        .args(["build", "-o"])
        .args([&server, &program::path("web_servers/app.go")]);
    program::stdout_of("go build", build).await;
    // A panic closes the connection without a response, and the events API answers every failed call with 500. A domain
    // answers as nginx does.
    let mut expected = Vec::new();
    for method in ["GET", "POST"] {
        let line = |route| format!("exception in {method}, {route}: nginx 502, node 500");
        expected.extend(["local", "forwarded"].map(line));
    }
    assert_eq!(differences(&server.display().to_string()).await, expected);
}

/// Runs a server, given as a shell command, behind nginx and as a function. Returns how their responses differ.
async fn differences(server: &str) -> Vec<String> {
    let builder = Sandbox::builder().env("HEARTH_NODE__START_TIMEOUT", "60s");
    let sandbox = builder.nodes(2).start().await;
    let file = sandbox.dir().join("file");
    let bytes: Vec<u8> = (0..=250).cycle().take(8_000_000).collect();
    std::fs::write(&file, bytes).expect("the directory is writable");
    let text = |path: &Path| path.display().to_string();
    let variables = [
        ("APPS", text(&program::path("web_servers"))),
        ("FILE", text(&file)),
        ("VENV", text(&library("venv"))),
        ("NODE_PATH", text(&library("node_modules"))),
        ("NODE_ENV", "production".to_owned()),
        ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
    ];
    let script = format!(r#"cd "$APPS" && exec {server}"#);

    let ports = Ports::reserve();
    let front = ports.take();
    let upstream = ports.take();
    let mut command = Command::new("sh");
    command.args(["-c", &script]).envs(variables.clone());
    command.env("PORT", upstream.to_string());
    let _server = Process::spawn("server", command, &sandbox.dir().join("server.log"));
    let listen = format!("listen 127.0.0.1:{front};");
    let _nginx = nginx(sandbox.dir(), &listen, upstream);

    let mut record = Record::command("web", ["sh", "-c", &script]);
    for (name, value) in &variables {
        record = record.env(name, value);
    }
    let record = record.event_format("raw").concurrency(32).max(1);
    sandbox.register(&record).await;
    let domain = json!({"name": "web.localhost", "functionId": "web"});
    let node = sandbox.node(0);
    let domains = "/v1/spaces/default/domains";
    let added = node.config(Method::POST, domains, Some(&domain)).await;
    assert_eq!(added.status, 201, "{added:?}");
    for method in METHODS {
        let route =
            json!({"event": "http", "method": method, "path": "/*path", "functionId": "web"});
        sandbox.subscribe(&route).await;
    }
    let first = sandbox.client().get(sandbox.node(0).events_url("/pid"));
    let first = cluster_tests::api::send(first).await.expect("it answers");
    assert_eq!(first.status, 200, "{first:?}");
    let home = sandbox.named(first.node.as_deref().expect("it ran somewhere"));
    sandbox.wait_warm("web", &home).await;
    for port in [front, upstream] {
        let listens = || async { TcpStream::connect(("127.0.0.1", port)).await.is_ok() };
        until("nginx and its server listen", STARTED, listens).await;
    }

    for node in sandbox.nodes() {
        let knows = || async { node.metric("hearth_domains", "default").await > 0.0 };
        until("each node knows the domain", STARTED, knows).await;
    }

    let nodes = [home.clone(), sandbox.others(home.name()).remove(0)];
    let mut compare = tokio::process::Command::new(library("venv/bin/python"));
    compare.arg(program::path("web_servers/compare.py"));
    compare.arg(front.to_string());
    compare.args(nodes.map(|node| node.events_address().port().to_string()));
    let output = program::stdout_of("compare.py", compare).await;
    let mut lines: Vec<_> = output.lines().map(str::to_owned).collect();
    assert_eq!(lines.pop().as_deref(), Some("47 exchanges"));
    lines
}

/// Starts nginx as a reverse proxy with its defaults, except for the size of a body and the `server` directives.
fn nginx(directory: &Path, server: &str, upstream: u16) -> Process {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|name| format!("{name}_temp_path nginx-{name};"));
    let temporary = temporary.concat();
    let settings = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; client_max_body_size 8m; {temporary}
            server {{
                {server}
                location / {{ proxy_pass http://127.0.0.1:{upstream}; proxy_http_version 1.1; }}
            }}
        }}"
    );
    std::fs::write(directory.join("nginx.conf"), settings).expect("the directory is writable");
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]);
    command.arg(directory);
    Process::spawn("nginx", command, &directory.join("nginx.log"))
}
