//! Two nodes in this process, with the example `hello` as a function and as a site.

use std::path::{Path, PathBuf};
use std::time::Duration;

use config::Settings;
use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;
use test_servers::etcd::Etcd;
use test_servers::ports::Ports;
use test_servers::wait::eventually;

use crate::telemetry::Telemetry;
use crate::{Node, NodeHandle};

/// The domain of the site. It is only sent as `Host`.
pub(super) const HOST: &str = "site.example.com";
/// The domains of [`SINK`].
pub(super) const BUFFERED_HOST: &str = "buffered.example.com";
pub(super) const STREAMED_HOST: &str = "streamed.example.com";
pub(super) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/examples/bin/hello");

/// Reads as many MiB as the path says, from a body or a WebSocket, and then sends `{}`.
const SINK: &str = r#"
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client, client.makefile("rb") as reader:
        line = reader.readline().split()
        while reader.readline().strip(): pass
        if not line: continue
        if line[0] == b"GET": client.sendall(b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
        reader.read(int(line[1][1:]) << 20)
        client.sendall(b"\x81\x02{}" if line[0] == b"GET" else b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}")
"#;

pub(super) struct Nodes {
    /// Runs the functions.
    pub(super) home: NodeHandle,
    /// May not run processes, and so forwards every call.
    pub(super) other: NodeHandle,
    _resources: (Etcd, Ports, TempDir),
}

impl Nodes {
    pub(super) async fn start() -> Self {
        support::tls::install_provider();
        let etcd = Etcd::temporary().await;
        let ports = Ports::reserve();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), TOKEN).unwrap();
        std::fs::write(dir.path().join("secret"), TOKEN.repeat(2)).unwrap();
        let address = || format!("127.0.0.1:{}", ports.take());
        let seed = address();
        let settings = |name: &str, peer: &str| {
            let flags = json!({
                "node.name": name,
                "node.data_dir": dir.path().join(name),
                "node.drain_delay": "0s",
                // Unrelated load on the machine must not affect routing.
                "node.processors": 64.0,
                "listen.functions": address(),
                "listen.events": address(),
                "listen.config": address(),
                "listen.peer": peer,
                "cluster.seeds": [seed],
                "cluster.secret_file": dir.path().join("secret"),
                // strace slows both nodes.
                "cluster.phi_threshold": 20.0,
                "cluster.probe_interval": "10s",
                "auth.mode": "required",
                "auth.admin_token_file": dir.path().join("token"),
                "store.etcd.endpoints": [etcd.url()],
                "docker.host": format!("unix://{}/none.sock", dir.path().display()),
                "process.allow": name == "home",
            });
            Settings::load(None, &serde_json::from_value(flags).unwrap()).unwrap()
        };
        let home = settings("home", &seed);
        let other = settings("other", &address());
        let metrics = Telemetry::install(&home).unwrap().metrics;
        let nodes = Self {
            home: Box::pin(Node::new(home).start(&metrics)).await.unwrap(),
            other: Box::pin(Node::new(other).start(&metrics)).await.unwrap(),
            _resources: (etcd, ports, dir),
        };
        nodes.deploy().await;
        nodes
    }

    pub(super) async fn stop(self) {
        Box::pin(self.other.stop()).await;
        Box::pin(self.home.stop()).await;
    }

    /// Registers the functions, and publishes the site with a version and an alias as `hearth up` does.
    async fn deploy(&self) {
        assert!(Path::new(HELLO).exists(), "run scripts/examples.sh");
        let function = |id: &str| {
            let provider = json!({"command": [HELLO]});
            let limits = json!({"concurrency": 16});
            json!({"functionId": id, "type": "process", "provider": provider, "limits": limits})
        };
        let mut site = function("site");
        site["eventFormat"] = json!("raw");
        let mut sink = site.clone();
        sink["functionId"] = json!("sink");
        sink["provider"] = json!({"command": ["python3", "-c", SINK]});
        let of_sink = |host: &str| json!({"name": host, "functionId": "sink", "buffer": host == BUFFERED_HOST});
        let alias = json!({"version": 1});
        let domain = json!({"name": HOST, "functionId": "site", "alias": "live"});
        let route =
            json!({"event": "http", "method": "POST", "path": "/invoke", "functionId": "site"});
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let space = format!("http://{}/v1/spaces/default", self.home.addresses().config);
        for (method, path, body) in [
            (Method::POST, "functions", function("hello")),
            (Method::POST, "functions", site),
            (Method::POST, "functions/site/versions", json!({})),
            (Method::PUT, "functions/site/aliases/live", alias),
            (Method::POST, "domains", domain),
            (Method::POST, "subscriptions", route),
            (Method::POST, "functions", sink),
            (Method::POST, "domains", of_sink(BUFFERED_HOST)),
            (Method::POST, "domains", of_sink(STREAMED_HOST)),
        ] {
            // A node rejects changes until it has read the store.
            eventually(path, Duration::from_secs(30), || async {
                let request = client.request(method.clone(), format!("{space}/{path}"));
                let answer = request.bearer_auth(TOKEN).json(&body).send().await.unwrap();
                let is_stored = answer.status().is_success();
                let text = answer.text().await.unwrap();
                is_stored.ok_or(text)
            })
            .await;
        }
    }
}

/// Returns the path of the `hearth` binary, which a node inside a test binary needs as its process guard.
pub(crate) fn hearth_beside(test_binary: &Path) -> PathBuf {
    let mut candidates = test_binary.ancestors().map(|dir| dir.join("hearth"));
    let found = candidates.find(|path| path.is_file());
    found.expect("cargo build makes the hearth binary")
}
