//! Images outlast the node that received them, and pass between the runtimes.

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
    let (path, body) = (
        format!("/v1/spaces/default/images?name={name}"),
        json!({"digest": id}),
    );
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
    let (survivor, path) = (fixture.sandbox.node(0), "/v1/spaces/other/functions");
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
async fn engine_runs_the_images_of_a_lost_native_runtime() {
    Box::pin(images_outlast_their_node(
        ("engine", true),
        ("native", false),
    ))
    .await;
}
