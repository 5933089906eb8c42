//! Uploads and WebSockets through a domain, from a client of one node to a function that only runs on another.

#![expect(
    clippy::unwrap_used,
    reason = "the lint exempts only test functions, not helpers"
)]

use std::time::Duration;

use cluster_tests::process::{peak_bytes, resident_bytes};
use cluster_tests::{Node, NodeOptions, Record, Sandbox, until};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The timeout of every wait.
const WAIT_MAX: Duration = Duration::from_secs(30);
const HOST: &str = "shop.example.com";
const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

struct Scene {
    sandbox: Sandbox,
    entry: Node,
    record: Record,
}

impl Scene {
    async fn start(settings: &[(&str, &str)]) -> Self {
        let home = NodeOptions {
            env: vec![("HEARTH_NODE__LABELS__PLACE".into(), "home".into())],
            ..NodeOptions::default()
        };
        let mut builder = Sandbox::builder().nodes(1).node(home);
        for (name, value) in settings {
            builder = builder.env(name, value);
        }
        let sandbox = builder.start().await;
        let record = Record::command("web", [env!("CARGO_BIN_EXE_web")])
            .event_format("raw")
            .on_nodes_with("place", "home")
            .concurrency(10_000)
            .max(1);
        sandbox.register(&record).await;
        let entry = sandbox.node(0);
        let domain = json!({"name": HOST, "functionId": "web", "debugHeaders": true});
        let path = "/v1/spaces/default/domains";
        let answer = entry.config(Method::POST, path, Some(&domain)).await;
        assert_eq!(answer.status, 201, "{answer:?}");
        Self {
            sandbox,
            entry,
            record,
        }
    }

    /// Sends the head of a request, and reads the first head of its response.
    async fn send(&self, method: &str, fields: &str) -> (TcpStream, String) {
        let address = self.entry.events_address();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("{method} / HTTP/1.1\r\nhost: {HOST}\r\n{fields}\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let head = read_until(&mut stream, "\r\n\r\n").await;
        (stream, head)
    }

    async fn upload(&self, mebibytes: u64) {
        let bytes = mebibytes * MIB;
        let fields = format!("expect: 100-continue\r\ncontent-length: {bytes}\r\n");
        let (mut stream, head) = self.send("PUT", &fields).await;
        assert!(head.starts_with("HTTP/1.1 100 "), "{head}");
        let piece = vec![7; 1024 * 1024];
        for _ in 0..mebibytes {
            within(stream.write_all(&piece)).await.unwrap();
        }
        let head = read_until(&mut stream, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        assert!(head.contains("x-hearth-route: forwarded"), "{head}");
        read_until(&mut stream, &bytes.to_string()).await;
    }

    async fn websocket(&self) -> TcpStream {
        let fields = "connection: Upgrade\r\nupgrade: websocket\r\n";
        let (mut stream, head) = self.send("GET", fields).await;
        for line in [
            "HTTP/1.1 101 ",
            "connection: upgrade",
            "upgrade: websocket",
            "sec-websocket-accept: a",
            "x-hearth-route: forwarded",
        ] {
            assert!(head.contains(line), "{head}");
        }
        echo(&mut stream).await;
        stream
    }

    /// A figure of each node's memory; the entry node is the first.
    fn memory(&self, measure: fn(i32) -> Option<u64>) -> [u64; 2] {
        [0, 1].map(|place| measure(self.sandbox.node(place).process_id()).unwrap())
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, future)
        .await
        .expect("no timeout")
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut read = String::new();
    while !read.ends_with(end) {
        let byte = within(stream.read_u8()).await;
        assert!(byte.is_ok(), "{byte:?} after {read:?}");
        read.push(char::from(byte.unwrap()));
    }
    read
}

async fn echo(stream: &mut TcpStream) {
    stream.write_all(b"ping").await.unwrap();
    assert_eq!(read_until(stream, "ping").await, "ping");
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_and_websocket_pass_through_a_peer() {
    let scene = Scene::start(&[
        ("HEARTH_LIMITS__IN_FLIGHT_MAX", "1"),
        ("HEARTH_LIMITS__UPLOAD_MAX", "8MiB"),
        ("HEARTH_LIMITS__WEBSOCKET_GRACE", "100ms"),
    ])
    .await;
    // It stays open, and leaves the only permit to the other calls.
    let mut socket = scene.websocket().await;
    scene.upload(8).await;
    let (_, head) = scene.send("GET", "").await;
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    let fields = "expect: 100-continue\r\ncontent-length: 9000000\r\n";
    let (_, head) = scene.send("PUT", fields).await;
    assert!(head.starts_with("HTTP/1.1 413 "), "{head}");
    echo(&mut socket).await;
    assert_eq!(scene.entry.metric("hearth_websockets", "").await, 1.0);

    let changed = scene.record.clone().env("RELEASE", "2");
    scene.entry.update(&scene.sandbox.record(&changed)).await;
    assert_eq!(within(socket.read(&mut [0])).await.unwrap(), 0);
    for node in scene.sandbox.nodes() {
        let what = format!("nothing is in flight on {}", node.name());
        until(&what, WAIT_MAX, || async { node.in_flight().await == 0 }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_closes_when_its_domain_leads_elsewhere_or_is_deleted() {
    let scene = Scene::start(&[("HEARTH_LIMITS__WEBSOCKET_GRACE", "100ms")]).await;
    let other = Record::command("other", [env!("CARGO_BIN_EXE_web")])
        .event_format("raw")
        .on_nodes_with("place", "home");
    scene.sandbox.register(&other).await;
    let path = format!("/v1/spaces/default/domains/{HOST}");
    let moved = json!({"functionId": "other"});
    for (method, body) in [(Method::PUT, Some(&moved)), (Method::DELETE, None)] {
        let mut socket = scene.websocket().await;
        let answer = scene.entry.config(method, &path, body).await;
        assert!(answer.status == 200 || answer.status == 204, "{answer:?}");
        assert_eq!(within(socket.read(&mut [0])).await.unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn visitor_gets_a_share_of_websockets_and_uploads() {
    let scene = Scene::start(&[
        ("HEARTH_LISTEN__TRUSTED_PROXIES", "127.0.0.0/8"),
        ("HEARTH_LIMITS__IN_FLIGHT_MAX", "2"),
        ("HEARTH_LIMITS__WEBSOCKETS_PER_SPACE_MAX", "2"),
    ])
    .await;
    let upgrade = "connection: Upgrade\r\nupgrade: websocket\r\n";
    let upload = "expect: 100-continue\r\ncontent-length: 1000000\r\n";
    let mut held = Vec::new();
    for (address, method, fields, status) in [
        ("192.0.2.1", "GET", upgrade, 101),
        ("192.0.2.1", "GET", upgrade, 429),
        ("192.0.2.1", "PUT", upload, 429),
        ("192.0.2.2", "GET", upgrade, 101),
        ("192.0.2.3", "PUT", upload, 100),
        ("192.0.2.3", "PUT", upload, 429),
    ] {
        let fields = format!("x-forwarded-for: {address}\r\n{fields}");
        let (stream, head) = scene.send(method, &fields).await;
        let expected = format!("HTTP/1.1 {status} ");
        assert!(head.starts_with(&expected), "{fields}{head}");
        held.push(stream);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_counts_once_towards_a_rate_limit_and_is_rejected_before_it_is_stored() {
    let scene = Scene::start(&[]).await;
    let rate = json!({"perSecond": 1, "burst": 1});
    let limited = scene.record.clone().limit("rate", rate);
    scene.entry.update(&scene.sandbox.record(&limited)).await;
    scene.upload(1).await;
    let fields = "expect: 100-continue\r\ncontent-length: 1000000\r\n";
    until(
        "an upload is rejected instead of told to continue",
        WAIT_MAX,
        || async {
            scene.send("PUT", fields).await;
            scene
                .send("PUT", fields)
                .await
                .1
                .starts_with("HTTP/1.1 429 ")
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_that_is_being_collected_survives_the_shutdown_of_its_node() {
    let scene = Scene::start(&[]).await;
    let fields = "expect: 100-continue\r\ncontent-length: 2000000\r\n";
    let (mut stream, _) = scene.send("PUT", fields).await;
    within(stream.write_all(&vec![7; 1_999_999])).await.unwrap();
    let is_stored = || async { scene.entry.metric("hearth_buffer_bytes", "").await > 0.0 };
    until("the body is on disk", WAIT_MAX, is_stored).await;
    scene.entry.term();
    let is_closed = || async {
        TcpStream::connect(scene.entry.events_address())
            .await
            .is_err()
    };
    until("the node accepts no more clients", WAIT_MAX, is_closed).await;
    stream.write_all(&[7]).await.unwrap();
    let head = read_until(&mut stream, "\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    read_until(&mut stream, "2000000").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_upload_of_one_gib_adds_under_20_mib_to_each_node() {
    let scene = Scene::start(&[]).await;
    scene.upload(1).await;
    // The peak afterwards, less the memory before, is at least what the upload added.
    let before = scene.memory(resident_bytes);
    scene.upload(1024).await;
    let peaks = scene.memory(peak_bytes);
    let added = [0, 1].map(|place| peaks[place].saturating_sub(before[place]) / KIB);
    println!("KiB that the upload added to the entry node and to its peer: {added:?}");
    assert!(added.iter().all(|kib| *kib < 20 * KIB), "{added:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_5000_idle_websockets_cost_under_30_kib_each() {
    const COUNT: u64 = 5_000;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    // Each node needs two files for a WebSocket, and its reserve. The nodes and the function inherit the soft limit.
    assert!(hard >= 4 * COUNT, "`ulimit -Hn` is only {hard}");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let scene = Scene::start(&[
        ("HEARTH_LIMITS__WEBSOCKETS_MAX", "6000"),
        ("HEARTH_LIMITS__WEBSOCKETS_PER_SPACE_MAX", "6000"),
        ("HEARTH_LIMITS__CONNECTIONS_MAX", "8000"),
        ("HEARTH_LIMITS__CONNECTIONS_PER_ADDRESS_MAX", "8000"),
        ("HEARTH_CLUSTER__PEER_CONNECTIONS_MAX", "8000"),
    ])
    .await;
    let mut sockets = vec![scene.websocket().await];
    let before = scene.memory(resident_bytes);
    for _ in 0..COUNT {
        sockets.push(scene.websocket().await);
    }
    let after = scene.memory(resident_bytes);
    let each = [0, 1].map(|place| after[place].saturating_sub(before[place]) / COUNT);
    println!("resident bytes of the entry node and of its peer: {before:?}, then {after:?}");
    println!("bytes for each WebSocket on the entry node and on its peer: {each:?}");
    // The figures count only if all were still open.
    for socket in &mut sockets {
        echo(socket).await;
    }
    assert!(
        each.iter().all(|bytes| (1..30 * KIB).contains(bytes)),
        "{each:?}"
    );
}
