//! Images outlast the node that received them and their registry, and pass between the runtimes.

use cluster_tests::api::send;
use cluster_tests::{Node, Record};
use protocol::image::format_digest;
use protocol::package::Digest;
use reqwest::Method;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{Fixture, WAIT_MAX, import};

/// Sends an image to the space `default`, as `hearth up` does, and returns its digest.
async fn send_image(fixture: &Fixture, node: &Node, name: &str) -> String {
    let layer = std::fs::read(fixture.path("shell.tar")).expect("tar wrote it");
    let digest = |content: &[u8]| Digest(Sha256::digest(content).into());
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": {"Env": ["VERSION=sent"], "Labels": {"test": name}},
        "rootfs": {"type": "layers", "diff_ids": [format_digest(digest(&layer))]},
    });
    let config = config.to_string().into_bytes();
    let id = format_digest(digest(&config));
    for blob in [layer, config] {
        let url = node.config_url(&format!("/v1/spaces/default/blobs/{}", digest(&blob)));
        let answer = send(node.request(Method::PUT, &url).body(blob)).await;
        let answer = answer.expect("the node answers");
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    let path = format!("/v1/spaces/default/images?name={name}");
    let body = json!({"digest": id});
    let answer = node.config(Method::PUT, &path, Some(&body)).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    id
}

async fn images_outlast_their_node(survivor: (&str, bool), receiver: (&str, bool)) {
    let fixture = Fixture::start(&[survivor, receiver]).await;
    let receiver = fixture.sandbox.node(1);
    let (id, archive) = fixture.archive("imported").await;
    let answer = import(&receiver, &archive, &fixture.image).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let name = format!("{}-sent", fixture.image);
    let sent = send_image(&fixture, &receiver, &name).await;
    receiver.term();
    receiver.exited(WAIT_MAX).await;

    fixture.register("imported", &id).await;
    assert_eq!(fixture.invoke("imported").await.result(), "imported");
    let record = Record::shell("sent", &name, "printf $VERSION");
    fixture.sandbox.register(&record).await;
    assert_eq!(fixture.invoke("sent").await.result(), "sent");

    // The runtime has the image now. The name is that of a registry which is down.
    let provider = json!({"image": format!("{name}@{sent}")});
    let record = json!({"functionId": "f", "type": "container", "provider": provider});
    let survivor = fixture.sandbox.node(0);
    let path = "/v1/spaces/other/functions";
    let answer = survivor.config(Method::POST, path, Some(&record)).await;
    assert_eq!(answer.status, 503, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn native_runtime_runs_the_images_of_a_lost_engine() {
    Box::pin(images_outlast_their_node(
        ("native", false),
        ("engine", true),
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_engine_runs_the_images_of_a_lost_native_runtime() {
    Box::pin(images_outlast_their_node(
        ("engine", true),
        ("native", false),
    ))
    .await;
}

/// The first node pulls an image. The others start it after the registry has stopped.
async fn pulled_image_outlasts_its_registry(nodes: &[(&str, bool)]) {
    let fixture = Fixture::start(nodes).await;
    let (registry, _) = fixture.push(json!({})).await;
    let places: Vec<String> = (0..nodes.len()).map(|at| format!("n{at}")).collect();
    for place in &places {
        let record = Record::shell(place, &fixture.image, "printf $VERSION");
        let record = record.on_nodes_with("place", place);
        fixture.sandbox.register(&record).await;
    }
    assert_eq!(fixture.invoke("n0").await.result(), "pushed");
    drop(registry);

    for (at, place) in places.iter().enumerate().skip(1) {
        let node = fixture.sandbox.node(at);
        let answer = node.invoke(place, json!({})).await;
        assert_eq!(answer.result(), "pushed");
        assert_eq!(answer.node.as_deref(), Some(node.name()));
        assert_eq!(node.metric("hearth_image_pulls_total", "").await, 0.0);
    }
    let node = fixture.sandbox.node(0);
    let stored = node.config(Method::GET, "/v1/images", None).await;
    assert_eq!(stored.json()["images"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn both_runtimes_run_what_the_native_runtime_pulled() {
    let nodes = [("native", false), ("native", false), ("engine", true)];
    Box::pin(pulled_image_outlasts_its_registry(&nodes)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_native_runtime_runs_what_an_engine_pulled() {
    let nodes = [("engine", true), ("native", false)];
    Box::pin(pulled_image_outlasts_its_registry(&nodes)).await;
}
