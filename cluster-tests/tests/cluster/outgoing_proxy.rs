//! Which requests pass the environment's proxy, on a machine without a certificate store.
//!
//! The URLs name servers of the test as 0.0.0.0, which leads to this machine and is not exempt as loopback is.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::{Reaction, Record, Sandbox, Webhook, until};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;

const BOUND: Duration = Duration::from_secs(20);

fn environment(proxy: &str) -> [(&'static str, String); 4] {
    [
        ("HTTP_PROXY", format!("http://me:hidden@{proxy}")),
        ("HTTPS_PROXY", format!("http://me:hidden@{proxy}")),
        ("NO_PROXY", "other.test".to_owned()),
        ("SSL_CERT_FILE", "/dev/null".to_owned()),
    ]
}

/// Starts a proxy that answers 502. Returns its address, and the heads of its requests.
fn failing_proxy() -> (String, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let heads = Arc::new(Mutex::new(String::new()));
    let received = Arc::clone(&heads);
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            let mut reader = BufReader::new(connection.unwrap());
            let mut head = String::new();
            while reader.read_line(&mut head).unwrap_or(0) > 2 {}
            received.lock().push_str(&head);
            let _ = reader.get_mut().write_all(b"HTTP/1.0 502 \r\n\r\n");
        }
    });
    (address, heads)
}

#[tokio::test(flavor = "multi_thread")]
async fn acme_and_traces_pass_the_proxy_and_webhooks_do_not() {
    let ports = Ports::reserve();
    let (proxy, heads) = failing_proxy();
    let [authority, collector] = [(); 2].map(|()| format!("0.0.0.0:{}", ports.take()));
    let [http, https] = [(); 2].map(|()| format!("127.0.0.1:{}", ports.take()));
    let mut builder = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_LISTEN__HTTP", &http)
        .env("HEARTH_LISTEN__HTTPS", &https)
        .env(
            "OTEL_EXPORTER_OTLP_ENDPOINT",
            &format!("http://{collector}"),
        )
        .env("OTEL_BSP_SCHEDULE_DELAY", "50");
    for (name, value) in environment(&proxy) {
        builder = builder.env(name, &value);
    }
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    let site = Webhook::start(Reaction::Answer("1")).await;
    // A URL with a password is called by the same client as one with TLS.
    let url = site.url().replace("127.0.0.1", "a:b@0.0.0.0");
    sandbox.register(&Record::http("web", &url)).await;
    let answer = node.invoke("web", json!({})).await;
    assert_eq!(answer.status, 200, "{}", answer.summary());

    let domain = json!({"name": "shop.hearth.test", "functionId": "web"});
    let acme = json!({"email": "ops@hearth.test", "directory": format!("https://{authority}/")});
    for (method, path, body, status) in [
        (Method::POST, "/v1/spaces/default/domains", domain, 201),
        (Method::PUT, "/v1/cluster/acme", acme, 200),
    ] {
        let answer = node.config(method, path, Some(&body)).await;
        assert_eq!(answer.status, status, "{}", answer.summary());
    }
    for text in [
        format!("CONNECT {authority} "),
        format!("POST http://{collector}/v1/traces "),
        "Basic bWU6aGlkZGVu".to_owned(),
    ] {
        until(&text, BOUND, || async { heads.lock().contains(&text) }).await;
    }
    let named = format!("through the proxy http://{proxy}");
    until(&named, BOUND, || async { node.log().contains(&named) }).await;
    let log = node.log();
    assert!(log.contains("no certificate store"));
    // The first line is the command with its environment.
    assert!(!log.lines().skip(1).any(|line| line.contains("me:hidden")));

    let mut ready = hearth();
    ready.args(["--api", &node.config_url(""), "ready"]);
    let output = ready.envs(environment(&proxy)).output().unwrap();
    assert!(output.status.success(), "loopback is exempt: {output:?}");
}

#[test]
fn commands_name_a_failing_proxy_without_its_credentials() {
    let ports = Ports::reserve();
    let dead = format!("127.0.0.1:{}", ports.take());
    let api_port = ports.take();
    for (scheme, proxy) in [("https", dead), ("http", failing_proxy().0)] {
        for name in ["list", "ready", "doctor"] {
            let mut command = hearth();
            command.args(["--api", &format!("{scheme}://0.0.0.0:{api_port}"), name]);
            let output = command.envs(environment(&proxy)).output().unwrap();
            assert!(!output.status.success(), "{output:?}");
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let is_named = text.contains(&format!("through the proxy http://{proxy}"));
            assert!(is_named && !text.contains("hidden"), "{name}: {text}");
        }
    }
}
