//! A web server with a volume on n2, which is deployed and visited through n1.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_tests::api::{self, Answer};
use cluster_tests::node::hearth;
use cluster_tests::{NodeOptions, eventually, until};
use reqwest::Method;
use serde_json::json;

use super::support::{Host, WAIT_MAX, assert_fails_with, builder_with_etcd};
use crate::new::user::{User, printed};

/// The page has one word for each start, clean stop and release command.
const MANIFEST: &str = r#"app = "notes"

[functions.web]
image.from = "IMAGE"
domains = ["notes.example.com"]
placement.name = "n2"
volumes.data = { path = "/data", sizeMb = 64 }
env.V = "v1"
release = ["sh", "-c", "echo -n \"migrate-$V \" >>/data/index.html"]
command = ["sh", "-c", """
[ $V != broken ] || exit 3
trap 'echo -n "stop-$V " >>/data/index.html; exit' TERM
echo -n "start-$V " >>/data/index.html
httpd -f -p $PORT -h /data & wait"""]
"#;

struct Scene {
    host: Host,
    user: User,
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_native_volume_has_one_instance_through_releases_and_outages() {
    let mut scene = Scene::start("native").await;
    Box::pin(scene.check_releases()).await;
    Box::pin(scene.check_commands()).await;
    Box::pin(scene.check_refusals()).await;
    Box::pin(scene.check_absent_node()).await;
    Box::pin(scene.check_boot()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_engine_volume_has_one_instance_through_releases() {
    let scene = Scene::start("engine").await;
    Box::pin(scene.check_releases()).await;
    Box::pin(scene.check_commands()).await;
}

impl Scene {
    async fn start(runtime: &str) -> Self {
        let node = |name: &str| NodeOptions {
            env: vec![("HEARTH_NODE__LABELS__NAME".into(), name.into())],
            ..NodeOptions::default()
        };
        let builder = builder_with_etcd(runtime)
            .env("HEARTH_QUOTAS__SPACE_VOLUMES_MB", "100")
            .env("HEARTH_NODE__START_TIMEOUT", "60s");
        let host = Host::start_with(builder.node(node("n1")).node(node("n2"))).await;
        let user =
            User::new(&host.sandbox, &host.node).with("DOCKER_HOST", host.sandbox.engine().host());
        user.create(
            "hearth.toml",
            &MANIFEST.replace("IMAGE", &host.image(&[]).await),
        );
        user.stdout("", "up").await;
        Self { host, user }
    }

    async fn check_releases(&self) {
        let user = &self.user;
        let is_done = AtomicBool::new(false);
        let visits = async {
            while !is_done.load(Ordering::Relaxed) {
                self.page().await;
            }
        };
        let releases = async {
            user.edit(
                "hearth.toml",
                "domains = [\"notes.example.com\"",
                "domains = [\"notes.example.com\", \"www.example.com\"",
            );
            user.stdout("", "up").await;
            assert_eq!(self.page().await, "migrate-v1 start-v1");
            user.edit("hearth.toml", "\"v1\"", "\"v2\"");
            user.stdout("", "up").await;
            user.edit("hearth.toml", "\"v2\"", "\"broken\"");
            self.fails("up", "exit code 3").await;
            self.page().await;
            user.stdout("", "rollback").await;
            user.edit("hearth.toml", "\"broken\"", "\"v1\"");
            is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(Box::pin(visits), Box::pin(releases));
        assert_eq!(
            self.page().await,
            "migrate-v1 start-v1 stop-v1 migrate-v2 start-v2 stop-v2 migrate-broken start-v2 stop-v2 start-v1"
        );
    }

    async fn check_commands(&self) {
        let before = self.page().await;
        self.fails("run web -- cat /data/index.html", "volumes are not mounted")
            .await;
        assert_eq!(self.page().await, before);
        let mut command = tokio::process::Command::from(hearth());
        let script = "head -c 20000000 /dev/zero >/data/large; echo -n 'run ' >>/data/index.html";
        command.args(["run", "web", "--volumes", "--", "sh", "-c", script]);
        let output = self.user.run("", command).await;
        assert!(output.status.success(), "{}", printed(&output));
        assert_eq!(self.page().await, format!("{before} stop-v1 run start-v1"));
    }

    async fn check_refusals(&self) {
        let user = &self.user;
        let before = self.page().await;
        for (from, to, expected) in [
            ("sizeMb = 64", "sizeMb = 16", "more than its content"),
            ("sizeMb = 64", "sizeMb = 101", "quotas.space_volumes_mb"),
            ("\"n2\"", "\"n1\"", "hearth volume move"),
        ] {
            user.edit("hearth.toml", from, to);
            self.fails("up", expected).await;
            user.edit("hearth.toml", to, from);
        }
        assert_eq!(self.page().await, before);
        user.stdout("", "app delete notes").await;
        user.stdout("", "up").await;
        assert_eq!(
            self.page().await,
            format!("{before} stop-v1 migrate-v1 start-v1")
        );
    }

    async fn check_absent_node(&self) {
        let owner = self.host.sandbox.node(1);
        let before = self.page().await;
        owner.kill9();
        self.wait_for_failure("runs only on node n2").await;
        owner.restart();
        self.wait_for_page(&before).await;

        self.user.stdout("", "cluster drain n2 --force").await;
        assert_fails_with(&self.host.node.invoke("web", json!({})).await, "node n2");
        self.user.stdout("", "cluster undrain n2").await;
        self.wait_for_page(&format!("{before} stop-v1 start-v1"))
            .await;
    }

    /// Without the store, an instance restarts on a volume that was confirmed in this boot, and on no other.
    async fn check_boot(&mut self) {
        let owner = self.host.sandbox.node(1);
        let before = self.page().await;
        self.host.sandbox.etcd().kill9();
        self.user.stdout("", "run web --volumes -- true").await;
        let restarted = format!("{before} stop-v1 start-v1");
        self.wait_for_page(&restarted).await;

        for file in
            fs::read_dir(owner.data_dir().join("confirmed-disks")).expect("list the confirmations")
        {
            fs::write(file.expect("read an entry").path(), "an earlier boot")
                .expect("write a file");
        }
        self.fails("run web --volumes -- true", "the store has not confirmed")
            .await;
        self.wait_for_failure("the store has not confirmed").await;
        self.host.sandbox.etcd_mut().restart().await;
        self.wait_for_page(&format!("{restarted} stop-v1 start-v1"))
            .await;
    }

    async fn fails(&self, line: &str, expected: &str) {
        let output = self.user.hearth("", line).await;
        let text = printed(&output);
        assert!(
            !output.status.success() && text.contains(expected),
            "{line}: {text}"
        );
    }

    async fn visit(&self) -> Answer {
        let node = &self.host.node;
        let request = node.client().request(Method::GET, node.events_url("/"));
        api::send(request.header("host", "notes.example.com"))
            .await
            .expect("n1 answers")
    }

    async fn page(&self) -> String {
        let answer = self.visit().await;
        assert!(answer.is_ok(), "{answer:?}");
        answer.body.trim().to_owned()
    }

    async fn wait_for_page(&self, expected: &str) {
        until("the server answers", 2 * WAIT_MAX, || async {
            self.visit().await.is_ok()
        })
        .await;
        assert_eq!(self.page().await, expected);
    }

    async fn wait_for_failure(&self, expected: &str) {
        eventually(expected, WAIT_MAX, || async {
            let body = self.host.node.invoke("web", json!({})).await.body;
            body.contains(expected).ok_or(body)
        })
        .await;
    }
}
