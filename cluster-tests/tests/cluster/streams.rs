//! Streamed responses, forwarded from the node where the function is warm to a client of another node.

#![expect(
    clippy::unwrap_used,
    reason = "the lint exempts only test functions, not helpers"
)]

use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::{Node, Record, Sandbox, until};
use reqwest::{Method, Response};
use serde_json::json;

/// The timeout of every wait.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A function that is warm on one node, and a client of another one.
struct Scene {
    sandbox: Sandbox,
    home: Node,
    entry: Node,
    signs: PathBuf,
}

impl Scene {
    async fn start() -> Self {
        let sandbox = Sandbox::processes(2).await;
        let signs = sandbox.dir().join("signs");
        std::fs::create_dir(&signs).unwrap();
        let record = Record::command("events", [env!("CARGO_BIN_EXE_stream")])
            .env("SIGNS", signs.to_str().unwrap())
            .event_format("raw")
            .max(1)
            .timeout_ms(60_000);
        let (_, home) = sandbox.register_warm(&record, json!({})).await;
        let entry = sandbox.others(home.name()).remove(0);
        let subscription =
            json!({"event": "http", "method": "GET", "path": "/events", "functionId": "events"});
        let path = "/v1/spaces/default/subscriptions";
        let answer = entry.config(Method::POST, path, Some(&subscription)).await;
        assert_eq!(answer.status, 201, "{answer:?}");
        Self {
            sandbox,
            home,
            entry,
            signs,
        }
    }

    /// Requests events through the node that does not run the function.
    async fn listen(&self) -> Response {
        let url = self.entry.events_url("/events");
        let request = self.entry.request(Method::GET, &url).send();
        let response = within(request).await.unwrap();
        assert_eq!(response.status(), 200, "{response:?}");
        let header = |name: &str| response.headers()[name].to_str().unwrap();
        assert_eq!(header("content-type"), "text/event-stream");
        assert_eq!(header("x-hearth-route"), "forwarded");
        assert_eq!(header("x-hearth-node"), self.home.name());
        response
    }

    async fn sign(&self, name: &str) {
        let sign = self.signs.join(name);
        until(&format!("{name} is there"), WAIT_MAX, || async {
            sign.exists()
        })
        .await;
    }

    async fn nothing_in_flight(&self) {
        for node in self.sandbox.nodes().into_iter().filter(Node::is_running) {
            let what = format!("nothing is in flight on {}", node.name());
            until(&what, WAIT_MAX, || async { node.in_flight().await == 0 }).await;
        }
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, future)
        .await
        .expect("no timeout")
}

/// The next piece of a response, or `None` at a clean end.
async fn piece(response: &mut Response) -> Option<String> {
    let piece = within(response.chunk()).await.expect("the stream goes on");
    piece.map(|piece| String::from_utf8(piece.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn streamed_event_arrives_immediately_and_disconnect_ends_run() {
    let scene = Scene::start().await;
    let mut response = scene.listen().await;
    assert_eq!(piece(&mut response).await.unwrap(), "data: 1\n\n");
    until("its slot is in use", WAIT_MAX, || async {
        scene.home.in_flight().await == 1
    })
    .await;
    drop(response);
    scene.sign("left").await;
    scene.nothing_in_flight().await;

    // The slot is free again, and a completed response ends cleanly.
    let mut response = scene.listen().await;
    assert_eq!(piece(&mut response).await.unwrap(), "data: 1\n\n");
    std::fs::write(scene.signs.join("go"), "").unwrap();
    assert_eq!(piece(&mut response).await.unwrap(), "data: 2\n\n");
    assert_eq!(piece(&mut response).await, None);
    scene.nothing_in_flight().await;
    let finished = scene.entry.metric("hearth_streams_total", "finished").await;
    let left = scene.entry.metric("hearth_streams_total", "left").await;
    assert_eq!((finished, left), (1.0, 1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_is_cut_off_when_its_node_is_killed() {
    let scene = Scene::start().await;
    let mut response = scene.listen().await;
    assert_eq!(piece(&mut response).await.unwrap(), "data: 1\n\n");
    scene.home.kill9();
    let cut = within(response.chunk()).await;
    assert!(
        cut.is_err(),
        "the response ended as if it were complete: {cut:?}"
    );
    scene.nothing_in_flight().await;
    let cut = scene.entry.metric("hearth_streams_total", "cut").await;
    assert_eq!(cut, 1.0);
    let log = scene.entry.log();
    let reports = log.lines().filter(|line| line.contains("was cut short"));
    let reports: Vec<_> = reports.collect();
    assert_eq!(reports.len(), 1, "{reports:?}");
    let home = format!("node={}", scene.home.name());
    for text in ["function=events", "code=interrupted", home.as_str()] {
        assert!(reports[0].contains(text), "{text} is not in {reports:?}");
    }
}
