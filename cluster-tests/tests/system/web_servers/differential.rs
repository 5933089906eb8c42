//! Generated requests and responses through nginx and through domains: `clients/differential/compare.py` checks that every
//! difference is in `docs/reference/nginx.md`.

use std::process::Command;

use cluster_tests::node::NodeOptions;
use cluster_tests::program::{self, library};
use cluster_tests::{Record, Sandbox, until};
use reqwest::Method;
use serde_json::json;
use test_servers::ports::Ports;
use test_servers::process::Process;
use tokio::net::TcpStream;

use super::{STARTED, nginx};

const HOST: &str = "web.localhost";
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/nginx.md");

/// Debian's `proxy_params`, and what WebSockets need.
const PROXY_HEADERS: &str = "proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header Upgrade $http_upgrade;";

#[tokio::test(flavor = "multi_thread")]
async fn heavy_raw_server_differs_from_nginx_only_as_documented() {
    compare("raw", r#""$VENV/bin/python" raw_server.py"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_django_on_default_gunicorn_differs_from_nginx_only_as_documented() {
    compare(
        "django",
        r#""$VENV/bin/gunicorn" django_app --bind "127.0.0.1:$PORT""#,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_fastify_differs_from_nginx_only_as_documented() {
    compare("fastify", "node fastify_app.js").await;
}

/// Runs a server, given as a shell command, behind nginx and on the first of two nodes.
#[expect(
    clippy::print_stdout,
    reason = "it prints how often each difference occurs"
)]
async fn compare(name: &str, server: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let generated = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a certificate");
    let [chain, key] = [
        ("cert.pem", generated.cert.pem()),
        ("key.pem", generated.signing_key.serialize_pem()),
    ]
    .map(|(file, text)| {
        let path = dir.path().join(file);
        std::fs::write(&path, text).expect("the directory is writable");
        path.display().to_string()
    });
    let ports = Ports::reserve();
    let [upstream, front, local, forwarded] = [(); 4].map(|()| ports.take());
    let mut builder = Sandbox::builder().env("HEARTH_NODE__START_TIMEOUT", "60s");
    for (port, place) in [(local, "home"), (forwarded, "away")] {
        let env = vec![
            (
                "HEARTH_LISTEN__HTTPS".to_owned(),
                format!("127.0.0.1:{port}"),
            ),
            ("HEARTH_NODE__LABELS__PLACE".to_owned(), place.to_owned()),
            ("HEARTH_TLS__EVENTS__CERT_FILE".to_owned(), chain.clone()),
            ("HEARTH_TLS__EVENTS__KEY_FILE".to_owned(), key.clone()),
        ];
        builder = builder.node(NodeOptions {
            env,
            ..NodeOptions::default()
        });
    }
    let sandbox = builder.start().await;

    let variables = [
        ("APPS", program::path("differential").display().to_string()),
        ("VENV", library("venv").display().to_string()),
        ("NODE_PATH", library("node_modules").display().to_string()),
        ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
    ];
    let script = format!(r#"cd "$APPS" && exec {server}"#);
    let mut command = Command::new("sh");
    command.args(["-c", &script]).envs(variables.clone());
    command.env("PORT", upstream.to_string());
    let _server = Process::spawn("server", command, &dir.path().join("server.log"));
    let directives = format!(
        "listen 127.0.0.1:{front} ssl http2; ssl_certificate {chain}; ssl_certificate_key {key}; {PROXY_HEADERS}"
    );
    let _nginx = nginx(dir.path(), &directives, upstream);

    let mut record = Record::command("web", ["sh", "-c", &script]);
    for (name, value) in &variables {
        record = record.env(name, value);
    }
    let record = record.event_format("raw").on_nodes_with("place", "home");
    sandbox.register(&record.concurrency(32).max(1)).await;
    let domain = json!({"name": HOST, "functionId": "web"});
    let node = sandbox.node(0);
    let added = node
        .config(Method::POST, "/v1/spaces/default/domains", Some(&domain))
        .await;
    assert_eq!(added.status, 201, "{added:?}");
    assert!(added.body.contains(r#""buffer":true"#), "{added:?}");
    for node in sandbox.nodes() {
        let knows = || async { node.metric("hearth_domains", "default").await > 0.0 };
        until("each node knows the domain", STARTED, knows).await;
    }
    for port in [front, upstream] {
        let listens = || async { TcpStream::connect(("127.0.0.1", port)).await.is_ok() };
        until("nginx and its server listen", STARTED, listens).await;
    }

    let mut compare = tokio::process::Command::new(library("venv/bin/python"));
    compare
        .arg("-B")
        .arg(program::path("differential/compare.py"));
    compare.args([name, TABLE]);
    compare.args([front, local, forwarded].map(|port| port.to_string()));
    let summary = program::stdout_of("compare.py", compare).await;
    println!("{summary}");
    assert!(summary.contains(" cases, "), "{summary}");
}
