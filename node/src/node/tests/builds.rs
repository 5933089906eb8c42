//! Build steps through the config API, with a scripted runtime.

use std::time::Duration;

use protocol::build::{BuiltStep, StepEvent, own_architecture};
use protocol::package::Digest;
use providers::fake::{CommandScript, FakeProvider};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use store::Store;
use support::testing::until;

use super::cluster::{Client, Cluster, NODE_MEMORY_MB};
use super::link::LinkState;

/// The SHA-256 of an empty tar archive, which is 1,024 zeros.
const BASE: &str = "5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef";

/// The lines of a finished response.
#[derive(Debug, Default)]
struct Transcript {
    output: Vec<u8>,
    notes: String,
    heartbeats: usize,
    built: Option<BuiltStep>,
    error: String,
}

impl Transcript {
    async fn read(response: Response) -> Self {
        let status = response.status();
        let text = response.text().await.unwrap();
        assert_eq!(status, 200, "{text}");
        let mut transcript = Self::default();
        for line in text.lines() {
            match (!line.is_empty()).then(|| serde_json::from_str(line).unwrap()) {
                Some(StepEvent::Output(bytes)) => transcript.output.extend_from_slice(&bytes),
                Some(StepEvent::Note(note)) => transcript.notes += &note,
                Some(StepEvent::Built(built)) => transcript.built = Some(built),
                Some(StepEvent::Error(error)) => transcript.error = error,
                None => transcript.heartbeats += 1,
            }
        }
        transcript
    }

    /// The layer, and whether it was cached.
    #[track_caller]
    fn result(&self) -> (Digest, bool) {
        let built = self.built.as_ref();
        let built = built.unwrap_or_else(|| panic!("{}: {}", self.notes, self.error));
        (built.layer, built.is_cached)
    }
}

async fn send(client: &Client, space: &str, mut step: Value) -> Response {
    let upload = client.config(Method::PUT, &format!("spaces/{space}/blobs/{BASE}"));
    let uploaded = upload.body(vec![0_u8; 1024]).send().await.unwrap();
    assert!(uploaded.status().is_success(), "{uploaded:?}");
    let defaults =
        json!({"layers": [BASE], "architecture": own_architecture(), "command": ["make"]});
    for (field, value) in defaults.as_object().unwrap() {
        if step[field].is_null() {
            step[field] = value.clone();
        }
    }
    let request = client.config(Method::POST, &format!("spaces/{space}/images/build"));
    request.json(&step).send().await.unwrap()
}

async fn build(client: &Client, space: &str, step: Value) -> Transcript {
    Transcript::read(send(client, space, step).await).await
}

fn set_duration(runtime: &FakeProvider, seconds: u64) {
    runtime.set_command(CommandScript {
        delay: Duration::from_secs(seconds),
        ..CommandScript::default()
    });
}

async fn wait_for_steps(runtime: &FakeProvider, count: u32) {
    until("the number of steps is right", || {
        runtime.counts().starting == count
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn step_runs_on_a_peer_and_is_cached_for_its_space_on_every_node() {
    let mut cluster = Cluster::start().await;
    let [first, second] = [0, 1].map(|node| cluster.client(node));
    let support = async || {
        first
            .admin(Method::GET, "spaces/shop/images/build", None)
            .await
            .unwrap()
    };
    assert_eq!(
        support().await,
        json!({"available": false, "reason": "no node uses the native runtime"})
    );
    let error = build(&first, "shop", json!({})).await.error;
    assert!(
        error.contains("node n1: it does not use the native runtime"),
        "{error}"
    );

    let runtime = cluster.enable_builds(1);
    assert_eq!(support().await, json!({"available": true}));
    let output: Vec<u8> = (0..=u8::MAX).cycle().take(200_000).collect();
    runtime.set_command(CommandScript {
        output: output.clone().into(),
        ..CommandScript::default()
    });
    let step = |secret: &str| json!({"secrets": {"pip": secret}, "directories": ["/app"]});
    let fresh = build(&first, "shop", step("first-password")).await;
    let (layer, is_cached) = fresh.result();
    assert!(!is_cached && fresh.output == output, "{}", fresh.notes);
    let ran = runtime.take_build_steps().remove(0);
    assert_eq!(ran.secrets[0].1.expose(), b"first-password");
    assert_eq!(ran.limits.memory_mb, NODE_MEMORY_MB);

    for client in [&first, &second] {
        let cached = build(client, "shop", step("second-password")).await;
        assert_eq!(cached.result(), (layer, true));
        assert_eq!(cached.built.unwrap().directories["/app"][0].path, "app");
    }
    assert!(runtime.take_build_steps().is_empty());
    assert!(!build(&first, "blog", step("")).await.result().1);
    let foreign = build(&first, "blog", json!({"layers": [layer]})).await;
    assert!(foreign.error.contains("has no blob"), "{foreign:?}");

    let mut uncached = step("");
    uncached["noCache"] = true.into();
    let (newer, is_cached) = build(&first, "shop", uncached).await.result();
    assert!(!is_cached && newer != layer);
    assert_eq!(
        build(&second, "shop", step("")).await.result(),
        (newer, true)
    );

    for entry in cluster.records().list("").await.unwrap().entries {
        let value = String::from_utf8_lossy(&entry.value);
        assert!(!value.contains("-password"), "{}", entry.key);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failed_or_cancelled_step_is_not_cached() {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
    cluster.settings_mut(1).builds.timeout = Duration::from_secs(25);
    cluster.start_node(0).await;
    cluster.start_node(1).await;
    let runtime = cluster.enable_builds(1);
    for client in [0, 1].map(|node| cluster.client(node)) {
        runtime.set_command(CommandScript {
            code: 3,
            ..CommandScript::default()
        });
        assert_eq!(
            build(&client, "shop", json!({})).await.error,
            "the step exited with code 3"
        );

        set_duration(&runtime, 60);
        let response = send(&client, "shop", json!({})).await;
        wait_for_steps(&runtime, 1).await;
        let began = tokio::time::Instant::now();
        drop(response);
        wait_for_steps(&runtime, 0).await;
        assert!(
            began.elapsed() < Duration::from_secs(5),
            "{:?}",
            began.elapsed()
        );
    }
    let client = cluster.client(0);
    let silent = build(&client, "shop", json!({})).await;
    assert!(
        silent.error.ends_with("(builds.timeout)") && silent.heartbeats >= 2,
        "{silent:?}"
    );
    let foreign = build(&client, "shop", json!({"architecture": "mips"})).await;
    assert!(
        foreign.error.contains("the image is for mips"),
        "{foreign:?}"
    );
    assert_eq!(
        send(&client, "shop", json!({"workdir": "app"}))
            .await
            .status(),
        400
    );
    assert_eq!(cluster.records().count("build-steps/").await.unwrap(), 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn steps_wait_for_their_turn_within_limits() {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
    cluster.settings_mut(0).builds.wait_timeout = Duration::from_secs(15);
    cluster.start_node(0).await;
    let runtime = cluster.enable_builds(0);
    let client = cluster.client(0);
    set_duration(&runtime, 5);
    let first = send(&client, "shop", json!({})).await;
    wait_for_steps(&runtime, 1).await;
    let identical = build(&client, "shop", json!({})).await;
    let (layer, _) = Transcript::read(first).await.result();
    assert_eq!(identical.result(), (layer, true));
    assert!(
        identical.notes.contains("waiting for capacity"),
        "{identical:?}"
    );

    set_duration(&runtime, 80);
    let mut open = Vec::new();
    for number in 0..8 {
        open.push(send(&client, "shop", json!({"command": [number.to_string()]})).await);
    }
    assert_eq!(send(&client, "shop", json!({})).await.status(), 429);
    let error = build(&client, "blog", json!({})).await.error;
    assert!(error.contains("(builds.wait_timeout)"), "{error}");
    assert_eq!(runtime.counts().starting, 1);

    // A node that stops tells its clients why.
    let (_, stopped) = tokio::join!(cluster.stop(), Transcript::read(open.remove(0)));
    assert!(
        stopped.error.contains("is stopping") || stopped.error.contains("is draining"),
        "{stopped:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn step_starts_again_if_a_function_needs_its_memory_or_its_node_is_drained() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(0);
    let runtime = cluster.enable_builds(0);
    set_duration(&runtime, 15);
    let response = send(&client, "shop", json!({})).await;
    wait_for_steps(&runtime, 1).await;
    assert!(client.try_take_memory(0, "blog", 768).await.unwrap());
    let preempted = Transcript::read(response).await;
    assert!(!preempted.result().1);
    assert!(
        preempted.notes.contains("a function needs its memory"),
        "{preempted:?}"
    );

    let response = send(&client, "shop", json!({"noCache": true})).await;
    wait_for_steps(&runtime, 1).await;
    cluster.enable_builds(1);
    client.set_drained(0, true).await.unwrap();
    let moved = Transcript::read(response).await;
    assert!(!moved.result().1);
    assert!(
        moved.notes.contains("node n0: it is draining")
            && moved.notes.contains("running on node n1"),
        "{moved:?}"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn step_that_is_interrupted_three_times_fails() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(0);
    let runtime = cluster.enable_builds(0);
    set_duration(&runtime, 600);
    let response = send(&client, "shop", json!({})).await;
    for _ in 0..3 {
        wait_for_steps(&runtime, 1).await;
        assert!(
            client
                .try_take_memory(0, "blog", NODE_MEMORY_MB)
                .await
                .unwrap()
        );
    }
    let error = Transcript::read(response).await.error;
    assert!(error.contains("interrupted repeatedly"), "{error}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_fails_is_not_tried_again_while_another_is_busy() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(0);
    let busy = cluster.enable_builds(1);
    set_duration(&busy, 10);
    let other = send(&client, "blog", json!({})).await;
    wait_for_steps(&busy, 1).await;
    let failing = cluster.enable_builds(0);
    failing.fail_next_start(providers::Error::node_fault("the disk is full"));
    let moved = build(&client, "shop", json!({})).await;
    assert!(
        !moved.result().1 && moved.notes.contains("the disk is full"),
        "{moved:?}"
    );
    assert_eq!(failing.take_build_steps().len(), 1);
    drop(other);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn step_ends_on_both_sides_of_a_partition() {
    let mut cluster = Cluster::new(NODE_MEMORY_MB, true);
    cluster.start_node(0).await;
    cluster.start_node(1).await;
    let runtime = cluster.enable_builds(1);
    set_duration(&runtime, 600);
    let response = send(&cluster.client(0), "shop", json!({})).await;
    wait_for_steps(&runtime, 1).await;
    cluster.lose(1, LinkState::Silent).await;
    let lost = Transcript::read(response).await;
    assert!(
        lost.notes.contains("interrupted on node n1") && lost.built.is_none(),
        "{lost:?}"
    );
    wait_for_steps(&runtime, 0).await;
    cluster.stop().await;
}
