//! A container calls a domain at its own node.

use std::net::TcpListener;

use cluster_tests::ports::Ports;
use reqwest::Method;
use serde_json::json;

use super::support::{Host, builder, command};

/// Responds with the client that the node reports.
const SITE: &str = r#"mkdir -p /tmp/cgi-bin
printf '#!/bin/sh\nprintf "content-type: text/plain\\r\\n\\r\\n$HTTP_X_FORWARDED_FOR"' >/tmp/cgi-bin/client
chmod +x /tmp/cgi-bin/client
exec httpd -f -p 8080 -h /tmp"#;

/// Sets `$node` to the node's address on the container's network.
const FIND_NODE: &str = "node=${HEARTH_URL#http://}; node=${node%:*}";

#[tokio::test(flavor = "multi_thread")]
async fn native_container_calls_a_domain_as_an_outside_client() {
    check("native").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_container_calls_a_domain_as_an_outside_client() {
    check("engine").await;
}

async fn check(runtime: &str) {
    let ports = Ports::reserve();
    let port = ports.take();
    let other_service = TcpListener::bind("0.0.0.0:0").expect("bind a port");
    let other_port = other_service.local_addr().expect("it is bound").port();
    let builder = builder(runtime)
        .env("HEARTH_LISTEN__HTTP", &format!("0.0.0.0:{port}"))
        .env("HEARTH_LISTEN__TRUSTED_PROXIES", "0.0.0.0/0");
    let host = Host::start_with(builder.nodes(1)).await;
    let image = host.image(&[]).await;
    let provider = json!({"image": image, "command": ["sh", "-c", SITE]});
    host.register("site", json!({"provider": provider, "eventFormat": "raw"}))
        .await;
    let domain = json!({"name": "shop.example.com", "functionId": "site"});
    let path = "/v1/spaces/default/domains";
    let added = host.node.config(Method::POST, path, Some(&domain)).await;
    assert_eq!(added.status, 201, "{added:?}");

    let get = |headers: &str, path: &str| {
        format!("{FIND_NODE}; wget -q -O - {headers} http://$node:{port}{path}")
    };
    let forged = "--header 'Host: shop.example.com' --header 'X-Forwarded-For: 203.0.113.7'";
    let client = get(forged, "/cgi-bin/client") + " | sed \"s/^$(hostname -i)$/itself/\"";
    let api = get("--header 'Host: localhost'", "/v1/status");
    let connect =
        |port| format!("{FIND_NODE}; nc -w 2 $node {port} </dev/null && echo open || echo closed");
    let cases = [
        (&*client, "itself"),
        (&*api, "...404 Not Found"),
        (&*connect(other_port), "...closed"),
    ];
    host.check("caller", json!({"provider": {"image": image}}), &cases)
        .await;

    // This adds a second bridge, which must not get the rule.
    let provider = json!({"image": image, "command": ["sh", "-c", "echo started; sleep 600"]});
    let record = json!({"worker": true, "provider": provider, "sandbox": {"network": false}});
    host.register("offline", record).await;
    host.wait_for("offline", "logs", "\"started\"").await;
    let rules = command("iptables", &["-w", "-S"]);
    let rule = format!("--dport {port} -m comment --comment hearth-domains-");
    assert_eq!(rules.replace('"', "").matches(&rule).count(), 1, "{rules}");
}
