//! Images outlast the node that received them, and pass between the runtimes.

use super::{Fixture, WAIT_MAX, import};

async fn images_outlast_their_node(survivor: (&str, bool), receiver: (&str, bool)) {
    let fixture = Fixture::start(&[survivor, receiver]).await;
    let receiver = fixture.sandbox.node(1);
    let (id, archive) = fixture.archive("imported").await;
    let answer = import(&receiver, &archive, &fixture.image).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    receiver.term();
    receiver.exited(WAIT_MAX).await;

    fixture.register("imported", &id).await;
    assert_eq!(fixture.invoke("imported").await.result(), "imported");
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
