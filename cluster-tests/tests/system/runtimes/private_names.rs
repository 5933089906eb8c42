//! `NAME.internal` with two nodes of one machine, and two spaces. Callers run on n1.

use cluster_tests::commands::run_with_input;
use cluster_tests::{NodeOptions, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::support::{Host, WAIT_MAX, assert_fails_with, builder, builder_with_etcd};

/// Logs the greetings of two workers, with its own host name. A name that `/etc/hosts` lacks would wait 10 s for a DNS server.
const POLL: &str = "while sleep 0.5; do for name in far late; do
    echo $(hostname) got $(grep -q $name.internal /etc/hosts && nc $name.internal 7000 </dev/null 2>&1 || echo no $name); done; done";

struct Scene {
    host: Host,
    image: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_native_workers_are_reachable_in_their_space() {
    let scene = Scene::start("native", &[]).await;
    Box::pin(scene.check_names()).await;
    scene.check_server().await;
    scene.check_copies_and_limit().await;
    scene.check_release(8).await;
    scene.check_outages().await;
}

/// Like the packaged service, the nodes have no capabilities.
#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_engine_workers_are_reachable_in_their_space() {
    let scene = Scene::start("engine", &["setpriv", "--bounding-set", "-all"]).await;
    Box::pin(scene.check_names()).await;
    scene.check_server().await;
    // On a busy machine, the engine can take more than 8 s to create and start a container.
    scene.check_release(30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_without_firewall_says_why_it_has_no_names() {
    let host = Host::start_with(
        builder("engine")
            .env("HEARTH_DOCKER__FIREWALL", "false")
            .nodes(1),
    )
    .await;
    let provider = json!({"image": host.image(&[]).await, "port": 80, "command": ["httpd", "-f"]});
    host.register("db", json!({"worker": true, "provider": provider}))
        .await;
    let answer = host
        .call("web", json!({"needs": ["db"], "provider": provider}))
        .await;
    assert_fails_with(&answer, "docker.firewall is false");
    host.wait_for("db", "logs", "private names (db.internal) are unavailable")
        .await;
}

impl Scene {
    async fn start(runtime: &str, wrapper: &[&str]) -> Self {
        let node = |name: &str| NodeOptions {
            env: vec![("HEARTH_NODE__LABELS__NAME".into(), name.into())],
            wrapper: wrapper.iter().map(|word| (*word).to_owned()).collect(),
            ..NodeOptions::default()
        };
        let builder =
            builder_with_etcd(runtime).env("HEARTH_CONTAINERS__PRIVATE_CONNECTIONS_MAX", "4");
        let host = Host::start_with(builder.node(node("n1")).node(node("n2"))).await;
        let image = host.image(&[]).await;
        Self { host, image }
    }

    async fn check_names(&self) {
        let host = &self.host;
        let provider = json!({"image": self.image, "command": ["sh", "-c", POLL]});
        host.register(
            "early",
            json!({"worker": true, "provider": provider, "placement": {"name": "n1"}}),
        )
        .await;
        let log = host.wait_for("early", "logs", "got no far").await;
        let instance = log
            .split(" got ")
            .next()
            .and_then(|prefix| prefix.rsplit('"').next())
            .expect("the line has a host name");

        self.add(
            "default",
            "far",
            self.worker("n2", "echo far; cat; echo end"),
        )
        .await;
        let mut near = self.worker("n1", "echo near");
        near["provider"]["ports"] = json!([7002]);
        let listen = "nc -ll -p 7002 -e echo further & exec nc -ll -p 7000 -e echo near";
        near["provider"]["command"] = json!(["sh", "-c", listen]);
        self.add("default", "near", near).await;
        self.add("other", "near", self.worker("n1", "echo stranger"))
            .await;
        host.wait_for("early", "logs", &format!("{instance} got far"))
            .await;

        // `end` is sent after the caller has closed its half.
        let script = "nc near.internal 7000; seq 200000 | nc far.internal 7000 | sed -n '1p; 200001,$p'; nc far.internal 7001";
        assert_eq!(self.run("default", script), "near\nfar\n200000\nend\n");
        host.wait_for(
            "near",
            "logs",
            "far.internal:7001 failed: the port of far is 7000",
        )
        .await;

        let addresses = self.run(
            "default",
            "awk '/internal/ { printf \"%s \", $1 }' /etc/hosts",
        );
        let script = format!(
            "nc far.internal 7000 2>&1; for address in {addresses}; do nc $address 7000; done"
        );
        assert_eq!(
            self.run("other", &script),
            "nc: bad address 'far.internal'\nstranger\n"
        );

        host.node.kill9();
        host.node.restart();
        host.node.wait_ready(WAIT_MAX).await;
        self.add("default", "late", self.worker("n2", "echo late"))
            .await;
        host.wait_for("early", "logs", &format!("{instance} got late"))
            .await;
        let script = format!("for address in {addresses}; do nc $address 7000; done");
        assert_eq!(self.run("default", &script), "far\nend\nnear\n");
    }

    /// A connection from n1 starts a server on n2, and later thaws it.
    async fn check_server(&self) {
        let script = "nc -ll -p 7001 -e echo admin & nc -ll -p 7000 -e nc my_api 7001 & exec httpd -f -p 8080";
        let provider =
            json!({"image": self.image, "ports": [7000], "command": ["sh", "-c", script]});
        let server = json!({
            "type": "container", "provider": provider, "scaling": {"freeze": true}, "placement": {"name": "n2"},
        });
        self.add("default", "My_Api", server).await;
        self.host.sandbox.wait_known("My_Api").await;
        // Only the server itself reaches its unlisted port.
        let script = "nc My_Api 7000; nc my_api 7001; nc near 7002";
        assert_eq!(self.run("default", script), "admin\nfurther\n");
        self.host
            .wait_for("My_Api", "scaling", r#""state":"frozen""#)
            .await;
        assert_eq!(self.run("default", "nc My_Api.internal 7000"), "admin\n");
        assert_eq!(self.run("other", "grep -ci my_api /etc/hosts"), "0\n");
    }

    async fn check_copies_and_limit(&self) {
        let mut copies = self.worker("n2", "hostname; cat");
        copies["scaling"] = json!({"min": 2});
        self.add("other", "copies", copies).await;
        let script = "for i in $(seq 10); do nc copies.internal 7000; done | sort -u | wc -l";
        until("both copies answer", WAIT_MAX, || async {
            self.run("other", script) == "2\n"
        })
        .await;

        // Only the connection over the limit ends.
        self.run("other", "mkfifo /tmp/in /tmp/ended
            for i in $(seq 5); do (nc copies.internal 7000 <>/tmp/in; echo >/tmp/ended) & done; timeout 30 cat /tmp/ended");
        let log = self
            .host
            .node
            .config(Method::GET, "/v1/spaces/other/functions/near/logs", None)
            .await;
        assert!(
            log.body.contains("the space has 4 connections on node"),
            "{log:?}"
        );
    }

    /// A release command reaches what it needs on the first deploy, and a worker that does not listen fails its release.
    /// That worker has `start_timeout_seconds`, which must be enough to start its container.
    async fn check_release(&self, start_timeout_seconds: u32) {
        let up = |command: &str, start_seconds: u32| {
            let image = &self.image;
            let dir = self.host.sandbox.dir().join("app");
            let manifest = format!(
                r#"app = "shop"
                [functions.db]
                image.from = "{image}"
                worker = true
                port = 7000
                command = ["sh", "-c", "{command}"]
                placement.name = "n2"
                limits.startTimeoutSeconds = {start_seconds}
                [functions.web]
                image.from = "{image}"
                command = ["httpd", "-f", "-p", "8080"]
                release = ["sh", "-c", "nc db.internal 7000 | grep ready"]
                needs = ["db"]
                health = "/etc/hostname"
                placement.name = "n1""#
            );
            std::fs::create_dir_all(&dir).expect("make a directory");
            std::fs::write(dir.join("hearth.toml"), manifest).expect("write the manifest");
            let mut hearth = cluster_tests::node::hearth();
            hearth
                .args(["--api", &self.host.node.config_url(""), "up"])
                .current_dir(dir);
            hearth.env("DOCKER_HOST", self.host.sandbox.engine().host());
            hearth.output().expect("run hearth")
        };
        let first = up("exec nc -ll -p 7000 -e echo ready", 30);
        assert!(first.status.success(), "{first:?}");
        let second = up("exec sleep 600", start_timeout_seconds);
        assert!(
            String::from_utf8_lossy(&second.stderr).contains("nothing listened on port 7000"),
            "{second:?}"
        );
    }

    async fn check_outages(&self) {
        let mut stored = self.worker("n2", "echo stored; cat");
        stored["volumes"] = json!({"data": {"path": "/data", "sizeMb": 64}});
        self.add("default", "stored", stored).await;
        let mut holder = self.worker("n1", "");
        holder["provider"]["command"] = json!([
            "sh",
            "-c",
            "sleep 600 | (nc stored.internal 7000; echo cut)"
        ]);
        self.add("default", "holder", holder).await;
        self.host.wait_for("holder", "logs", "\"stored\"").await;

        self.host.sandbox.etcd().stop();
        assert_eq!(self.run("default", "nc stored.internal 7000"), "stored\n");
        self.host.sandbox.etcd().cont();

        let far = self.host.sandbox.node(1);
        far.term();
        far.exited(WAIT_MAX).await;
        assert!(!far.log().contains("drain deadline passed"));
        self.host.wait_for("holder", "logs", "\"cut\"").await;
        assert_eq!(self.run("default", "nc stored.internal 7000"), "");
        self.host
            .wait_for(
                "near",
                "logs",
                "stored.internal:7000 failed: node n2 is unavailable",
            )
            .await;
    }

    /// A worker that runs a script for each connection.
    fn worker(&self, node: &str, script: &str) -> Value {
        let command = ["nc", "-ll", "-p", "7000", "-e", "sh", "-c", script];
        let provider = json!({"image": self.image, "port": 7000, "command": command});
        json!({"type": "container", "worker": true, "provider": provider, "placement": {"name": node}})
    }

    async fn add(&self, space: &str, id: &str, mut record: Value) {
        record["functionId"] = id.into();
        let path = format!("/v1/spaces/{space}/functions");
        let answer = self
            .host
            .node
            .config(Method::POST, &path, Some(&record))
            .await;
        assert_eq!(answer.status, 201, "{answer:?}");
    }

    /// The output of a script in `hearth run` of the function `near`.
    fn run(&self, space: &str, script: &str) -> String {
        let script = format!("{script}; true");
        let ended = run_with_input(
            &self.host.node,
            &["--space", space, "run", "near", "--", "sh", "-c", &script],
            b"",
        );
        assert!(ended.status.success(), "{ended:?}");
        String::from_utf8_lossy(&ended.stdout).into_owned()
    }
}
