//! Where images come from: archives, engines and registries. Every name points to a port of the test on loopback.

mod copies;
mod private;

use std::process::Command;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::{Answer, Builder, Engine, Node, NodeOptions, Record, Sandbox, until};
use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const WAIT_MAX: Duration = Duration::from_secs(30);

/// Nodes, and the name of an image that only this test uses.
struct Fixture {
    sandbox: Sandbox,
    registry: String,
    image: String,
    _ports: Ports,
}

impl Fixture {
    /// Starts a node for each runtime and engine. Without the suite's engine, a node has none. Their labels `place` are `n0`, `n1` and so on.
    async fn start(nodes: &[(&str, bool)]) -> Self {
        Self::start_with(Sandbox::builder(), nodes).await
    }

    async fn start_with(builder: Builder, nodes: &[(&str, bool)]) -> Self {
        let mut builder = builder
            .containers()
            .env("HEARTH_DOCKER__IMAGE_DISK_MAX", "8MiB")
            .env("HEARTH_DOCKER__RESOLVE_TIMEOUT", "30s")
            .env("HEARTH_LIMITS__BODY_MAX", "64KiB")
            .env("HEARTH_LIMITS__BODY_TIMEOUT", "2s");
        for (place, (runtime, has_engine)) in nodes.iter().enumerate() {
            builder = builder.node(NodeOptions {
                env: vec![
                    ("HEARTH_CONTAINERS__RUNTIME".into(), (*runtime).into()),
                    ("HEARTH_NODE__LABELS__PLACE".into(), format!("n{place}")),
                ],
                docker_host: (!has_engine).then(|| format!("{}.missing", Engine::suite().host())),
                ..NodeOptions::default()
            });
        }
        let sandbox = builder.start().await;
        let ports = Ports::reserve();
        let registry = format!("127.0.0.1:{}", ports.take());
        let image = format!("{registry}/{}:1", sandbox.id());
        // For its file `shell.tar`.
        sandbox.engine().shell_image(sandbox.dir()).await;
        Self {
            sandbox,
            registry,
            image,
            _ports: ports,
        }
    }

    async fn docker(&self, arguments: &[&str]) -> String {
        self.sandbox
            .engine()
            .docker(arguments)
            .await
            .trim()
            .to_owned()
    }

    fn path(&self, name: &str) -> String {
        self.sandbox.dir().join(name).display().to_string()
    }

    /// Builds the image in the engine, and returns its id.
    async fn build(&self, version: &str) -> String {
        let change = format!("ENV VERSION={version}");
        self.docker(&[
            "import",
            "--change",
            &change,
            &self.path("shell.tar"),
            &self.image,
        ])
        .await
    }

    /// Returns the id and an untagged archive of an image that the engine does not have.
    async fn archive(&self, version: &str) -> (String, Vec<u8>) {
        let id = self.build(version).await;
        let file = self.path("image.tar");
        self.docker(&["save", "--output", &file, &id]).await;
        self.docker(&["rmi", &id]).await;
        (id, std::fs::read(file).expect("docker wrote it"))
    }

    /// Starts the registry, with these settings besides its address and storage.
    async fn serve(&self, mut settings: serde_json::Value) -> Process {
        settings["version"] = json!("0.1");
        settings["http"]["addr"] = json!(self.registry);
        settings["storage"] = json!({"filesystem": {"rootdirectory": self.path("registry")}});
        std::fs::write(self.path("registry.yml"), settings.to_string()).expect("write a file");
        let mut command = Command::new("docker-registry");
        command.args(["serve", &self.path("registry.yml")]);
        let registry = Process::spawn("registry", command, self.path("registry.log").as_ref());
        until("the registry listens", WAIT_MAX, || async {
            TcpStream::connect(&self.registry).await.is_ok()
        })
        .await;
        registry
    }

    /// Starts a registry and moves the image there. Also returns the engine's digest for it.
    async fn push(&self, http: serde_json::Value) -> (Process, String) {
        let registry = self.serve(json!({ "http": http })).await;
        self.build("pushed").await;
        let output = self.docker(&["push", &self.image]).await;
        self.docker(&["rmi", &self.image]).await;
        let digest = output.split(' ').find(|word| word.starts_with("sha256:"));
        (
            registry,
            digest.expect("docker prints the digest").to_owned(),
        )
    }

    /// Registers a function that prints the image's version, and checks its digest.
    async fn register(&self, function: &str, digest: &str) {
        self.sandbox
            .register(&Record::shell(function, &self.image, "printf $VERSION"))
            .await;
        assert_eq!(
            self.sandbox.stored(function).await["provider"]["digest"],
            digest
        );
    }

    async fn invoke(&self, function: &str) -> Answer {
        self.sandbox.node(0).invoke(function, json!({})).await
    }
}

async fn import(node: &Node, archive: &[u8], name: &str) -> Answer {
    let request = node.request(Method::POST, &node.config_url("/v1/images"));
    send(request.query(&[("name", name)]).body(archive.to_vec()))
        .await
        .expect("the node answers")
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_start_goes_to_the_node_that_imported_the_image() {
    for owner in [("native", false), ("engine", true)] {
        let fixture = Fixture::start(&[("native", false), owner]).await;
        let entry = fixture.sandbox.node(0);
        let owner = fixture.sandbox.node(1);
        let (id, archive) = fixture.archive("imported").await;
        let images = json!([{"name": fixture.image, "digest": id}]);
        assert_eq!(
            import(&owner, &archive, &fixture.image).await.json(),
            json!({"node": owner.name(), "images": images})
        );
        // Without regard to the image, each would start on either node.
        for function in ["a", "b", "c", "d"] {
            fixture.register(function, &id).await;
            until("gossip reports the image", WAIT_MAX, || async {
                json!(entry.route(function).await)
                    .to_string()
                    .contains(r#""hasImage":true"#)
            })
            .await;
            let answer = fixture.invoke(function).await;
            assert_eq!(answer.result(), "imported");
            assert_eq!(answer.node.as_deref(), Some(owner.name()));
        }
        assert_eq!(
            entry.metric("hearth_image_pulls_total", "failed").await,
            0.0
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_runtimes_refuse_bad_uploads() {
    let fixture = Fixture::start(&[("native", false), ("engine", true)]).await;
    let (_, archive) = fixture.archive("valid").await;
    let check = async |node: Node| {
        for (body, name, status, expected) in [
            (&b"text"[..], "a", 400, "docker save"),
            (&archive[..archive.len() / 2], "a", 400, "docker save"),
            (&archive, "No Name", 400, "No Name"),
        ] {
            let answer = import(&node, body, name).await;
            assert!(
                answer.status == status && answer.body.contains(expected),
                "{answer:?}"
            );
        }
        let large = std::fs::read(fixture.path("large.tar")).expect("tar wrote it");
        assert_eq!(import(&node, &large, "a").await.status, 413);

        let address = node.config_url("").replace("http://", "");
        let mut stalled = TcpStream::connect(&address)
            .await
            .expect("the node listens");
        let head =
            format!("POST /v1/images HTTP/1.1\r\nhost: {address}\r\ncontent-length: 9\r\n\r\n1");
        stalled
            .write_all(head.as_bytes())
            .await
            .expect("the node reads");
        let mut status = [0; 12];
        let read = tokio::time::timeout(WAIT_MAX, stalled.read_exact(&mut status)).await;
        assert_eq!(&status, b"HTTP/1.1 408", "{read:?}");
        assert_eq!(import(&node, &archive, &fixture.image).await.status, 200);
    };
    std::fs::write(fixture.path("large"), vec![0; 9 << 20]).expect("write a file");
    let packed = Command::new("tar")
        .args(["-cf", "large.tar", "large"])
        .current_dir(fixture.sandbox.dir())
        .status();
    assert!(packed.is_ok_and(|status| status.success()));
    tokio::join!(
        check(fixture.sandbox.node(0)),
        check(fixture.sandbox.node(1))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_follows_the_latest_build_or_import() {
    let fixture = Fixture::start(&[("native", true)]).await;
    let (imported, archive) = fixture.archive("imported").await;
    fixture
        .register("built", &fixture.build("built").await)
        .await;
    assert_eq!(fixture.invoke("built").await.result(), "built");
    import(&fixture.sandbox.node(0), &archive, &fixture.image).await;
    fixture.register("imported", &imported).await;
    fixture
        .register("rebuilt", &fixture.build("rebuilt").await)
        .await;
    for version in ["rebuilt", "imported", "built"] {
        assert_eq!(fixture.invoke(version).await.result(), version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_share_one_pull_that_outlives_them() {
    let fixture = Fixture::start(&[("native", false)]).await;
    let node = fixture.sandbox.node(0);
    let (registry, digest) = fixture.push(json!({})).await;
    fixture.register("a", &digest).await;
    fixture.register("b", &digest).await;

    registry.signal(Signal::SIGSTOP);
    tokio::select! {
        answers = async { tokio::join!(fixture.invoke("a"), fixture.invoke("b")) } => panic!("{answers:?}"),
        () = until("both calls wait", WAIT_MAX, || async { node.in_flight().await == 2 }) => {}
    }
    until("both calls are cancelled", WAIT_MAX, || async {
        node.in_flight().await == 0
    })
    .await;
    registry.signal(Signal::SIGCONT);
    let pulls = || node.metric("hearth_image_pulls_total", "ok");
    until("the pull ends", WAIT_MAX, || async { pulls().await > 0.0 }).await;
    assert_eq!(fixture.invoke("a").await.result(), "pushed");
    assert_eq!(pulls().await, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_that_is_down_does_not_mean_not_found() {
    let fixture = Fixture::start(&[("native", false), ("engine", true)]).await;
    let record =
        json!({"functionId": "f", "type": "container", "provider": {"image": fixture.image}});
    let check = async |status: u16| {
        for node in fixture.sandbox.nodes() {
            let path = "/v1/spaces/default/functions";
            let answer = node.config(Method::POST, path, Some(&record)).await;
            assert_eq!(answer.status, status, "{}: {answer:?}", node.name());
        }
    };
    check(503).await;
    let _registry = fixture.serve(json!({})).await;
    check(404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_pulls_what_the_node_cannot() {
    let fixture = Fixture::start(&[("native", true)]).await;
    // On loopback the engine accepts any certificate, and the node expects plain HTTP.
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("a certificate");
    let file = fixture.path("registry.pem");
    std::fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem()).expect("write a file");
    let (_registry, digest) = fixture
        .push(json!({"tls": {"certificate": file, "key": file}}))
        .await;
    fixture.register("a", &digest).await;
    assert_eq!(fixture.invoke("a").await.result(), "pushed");
    assert!(
        !fixture
            .docker(&["images", "--digests"])
            .await
            .contains(&digest)
    );
}
